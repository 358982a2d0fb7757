package main

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// withUptimes returns the flag for a management API that reports a node for each uptime.
func withUptimes(t *testing.T, uptimes ...time.Duration) string {
	t.Helper()
	api, err := url.Parse(brokertest.For(t).Broker.ManagementURL())
	require.NoError(t, err)
	var nodes []management.Node
	for _, uptime := range uptimes {
		nodes = append(nodes, management.Node{Name: uptime.String(), Running: true, Uptime: uptime.Milliseconds()})
	}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: api.Scheme, Host: api.Host})
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	mux := http.NewServeMux()
	mux.Handle("/", proxy)
	mux.HandleFunc("/api/nodes", func(w http.ResponseWriter, _ *http.Request) { assert.NoError(t, json.NewEncoder(w).Encode(nodes)) })
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	api.Scheme, api.Host = "http", server.Listener.Addr().String()
	return "--management-url=" + api.String()
}

func TestARestartBecomesANoteAfterADay(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	flags = slices.Concat(flags, strings.Fields("--levels 8 --unit 1h"))
	succeeding(t, flags)("declare --consumer mailer=reminder")
	l, err := ladder.New(ladder.Config{Levels: 8, Unit: time.Hour})
	require.NoError(t, err)
	// According to its key and its due time, this message was published 100 hours ago.
	route, err := l.Route(200*time.Hour, "reminder")
	require.NoError(t, err)
	require.NoError(t, channel(t, address).PublishWithContext(t.Context(), route.Exchange, route.Key, false, false,
		amqp.Publishing{Headers: amqp.Table{ladder.HeaderNotBefore: time.Now().Add(100 * time.Hour).UnixMilli()}}))
	fixture.WaitForCount(t, address, l.Level(7), 1)

	const note = "broker-restarted: The broker"
	for name, c := range map[string]struct {
		uptimes      []time.Duration
		warns, notes bool
	}{
		"within a day":          {uptimes: []time.Duration{23 * time.Hour}, warns: true},
		"after a day":           {uptimes: []time.Duration{25 * time.Hour}, notes: true},
		"a node came back late": {uptimes: []time.Duration{50 * time.Hour, time.Hour, 49 * time.Hour}, warns: true},
		"a node kept running":   {uptimes: []time.Duration{time.Hour, 200 * time.Hour}},
		"one uptime is unknown": {uptimes: []time.Duration{25 * time.Hour, 0}, notes: true},
		"no uptime is known":    {uptimes: []time.Duration{0}},
	} {
		out := command(t, slices.Concat(flags, []string{withUptimes(t, c.uptimes...), "inspect"})...).out
		assert.Equal(t, c.warns, strings.Contains(out, "WARNING broker-restarted"), "%s: %s", name, out)
		assert.Equal(t, c.notes, strings.Contains(out, note), "%s: %s", name, out)
	}

	flags = append(flags, withUptimes(t, 25*time.Hour))
	do := succeeding(t, flags)
	for _, line := range []string{"status", "status -o json", "inspect"} {
		assert.Regexp(t, "broker-restarted: .*--levels 8 .*realign`", do(line).out, line)
	}
	do("verify --no-warnings")

	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var watched strings.Builder
	out := io.MultiWriter(&watched, &reports{marker: l.String() + " in ", enough: 3, cancel: cancel})
	assert.Zero(t, run(ctx, append(flags, "status", "--watch", "--every=100ms"), streams{strings.NewReader(""), out, io.Discard}))
	assert.Equal(t, 3, strings.Count(watched.String(), note), "only the first report reads messages, but each has the note")

	do("realign")
	assert.NotContains(t, do("status").out, note)
}
