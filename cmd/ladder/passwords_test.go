package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

func offlineDatabase(c *pgx.ConnConfig) *pgx.ConnConfig {
	c.DialFunc, c.LookupFunc = noDial, func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
	return c
}

func TestThePageShowsNoPassword(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: offline(&ladder.Connection{URLs: []string{"amqp://user:p@xsecret/xsecret@127.0.0.1"}})})
	require.NoError(t, err)
	defer o.Close()
	page, err := ladderui.New(ladderui.Config{Operator: o, Authorize: func(*http.Request) bool { return true }, ReadOnly: true})
	require.NoError(t, err)
	answer := httptest.NewRecorder()
	page.ServeHTTP(answer, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", http.NoBody))
	assert.Contains(t, answer.Body.String(), "no such host")
	assert.NotContains(t, answer.Body.String(), "xsecret")
}

func TestMangledURLsShowNoPassword(t *testing.T) { //nolint:paralleltest // it replaces the transport of package http
	usual := http.DefaultTransport
	defer func() { http.DefaultTransport = usual }()
	http.DefaultTransport = &http.Transport{DialContext: noDial}
	l, err := ladder.New(ladder.Config{Levels: 2})
	require.NoError(t, err)
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "ladder.json")
	check := func(name, scheme string, n int, outputs func(context.Context, string, *ladder.Connection) []any) {
		t.Run(name, func(t *testing.T) {
			for _, url := range mangled(scheme, n) {
				synctest.Test(t, func(t *testing.T) {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					var log bytes.Buffer
					all := outputs(ctx, url, offline(&ladder.Connection{URLs: []string{"amqp://127.0.0.1:1"}, Logger: slog.New(slog.NewTextHandler(&log, nil))}))
					synctest.Sleep(time.Hour) // for work in the background
					require.NotContains(t, fmt.Sprint(all, log.String()), secret, "%q", url)
				})
			}
		})
	}

	check("broker", "amqp", 500, func(ctx context.Context, url string, c *ladder.Connection) []any {
		c.URLs = []string{url}
		p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: c})
		if err != nil {
			return []any{err}
		}
		o, err := ops.New(ops.Config{Ladder: l, Connection: c, ManagementURL: "http://127.0.0.1:1"})
		require.NoError(t, err)
		defer o.Close()
		_, inspected := o.Inspect(ctx)
		_, differs := ops.New(ops.Config{Ladder: l, Connection: offline(&ladder.Connection{URLs: []string{url, "amqp://127.0.0.1:1/other"}})})
		return []any{inspected, differs, p.Ping(ctx), p.Healthy(), p.Close(ctx)}
	})
	check("management API", "http", 2000, func(ctx context.Context, url string, _ *ladder.Connection) []any {
		api, err := management.New(management.Config{URL: url})
		if err != nil {
			return []any{err}
		}
		defer api.Close()
		_, err = api.Overview(ctx)
		return []any{api, err}
	})
	usePool := func(ctx context.Context, pool *pgxpool.Pool, c *ladder.Connection) []any {
		defer pool.Close()
		p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: c})
		require.NoError(t, err)
		relay, err := timers.NewRelay(pool, p, timer.RelayConfig{Logger: c.Logger})
		require.NoError(t, err)
		_, err = timers.Status(ctx, pool)
		return []any{err, timers.Migrate(ctx, pool), relay.Run(ctx), p.Close(ctx)}
	}
	check("database of a program", "postgres", 200, func(ctx context.Context, url string, c *ladder.Connection) []any {
		config, err := pgxpool.ParseConfig(url)
		if err != nil {
			return nil // the program's own call
		}
		offlineDatabase(config.ConnConfig)
		pool, err := pgxpool.NewWithConfig(ctx, config)
		require.NoError(t, err)
		return usePool(ctx, pool, c)
	})
	check("database of a program with New2", "postgres", 300, func(ctx context.Context, url string, c *ladder.Connection) []any {
		var options pgxpool.Options
		network := offlineDatabase(new(pgx.ConnConfig))
		options.Connection.DialFunc, options.Connection.LookupFunc = network.DialFunc, network.LookupFunc
		pool, err := pgxpool.New2(ctx, url, options)
		if err != nil {
			return nil // the program's own call
		}
		return usePool(ctx, pool, c)
	})
	check("database of the command", "postgres", 1000, func(ctx context.Context, url string, _ *ladder.Connection) []any {
		flags := ladderFlags{Database: url}
		config, err := flags.databaseConfig()
		if err != nil {
			return []any{err}
		}
		_, err = pgx.ConnectConfig(ctx, offlineDatabase(config))
		return []any{err, flags.timersLocation(config)}
	})
	check("command", "amqp", 25, func(ctx context.Context, url string, _ *ladder.Connection) []any {
		text, err := json.Marshal(map[string]string{"url": url})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(file, text, 0o600))
		return []any{
			offlineCommand(ctx, "--config", file, "inspect"), offlineCommand(ctx, "--url", url, "permissions", "operator", "--user", "me"),
			offlineCommand(ctx, "move", "--to-url", url), offlineCommand(ctx, "inspect", url),
		}
	})
}

func TestAListOfURLsIsRefused(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for _, separator := range []string{",", ";", " ", "\n", "/shop|", "?heartbeat=5,"} {
		c := offline(&ladder.Connection{URLs: []string{"amqp://u:p@a" + separator + "amqps://u:p@b"}})
		_, err := ops.New(ops.Config{Ladder: l, Connection: c})
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		assert.ErrorContains(t, err, "URLs takes a list")
	}
}

func TestTheEndOfAPasswordIsNoVirtualHost(t *testing.T) {
	t.Parallel()
	for _, password := range []string{"k9@Zq.x7/secret", "k9@Zq:77/secret", "k9@localhost/secret"} {
		for _, line := range []string{"alerts", "dashboard", "permissions operator --user me"} {
			out := offlineCommand(t.Context(), append(strings.Fields(line), "--url", "amqp://shop:"+password+"@127.0.0.1")...)
			assert.False(t, strings.Contains(out, "secret"), line) //nolint:testifylint // the output is long
			assert.Contains(t, out[:min(len(out), 500)], "%40", line)
		}
	}
}

func TestUnusualURLsWork(t *testing.T) {
	t.Parallel()
	for url, vhost := range map[string]string{
		"amqp://u:p@a/shop,amqp://u:p@b/shop":        "shop",
		"amqp://me@corp:p@s:s;pwd=$@[::1]:1/a;b:c/d": "a;b:c/d",
		"amqp://u:p@a.example/team%40prod":           "team@prod",
		"amqp://u:amqp%3A%2F%2F@a/b:c%40d":           "b:c@d",
		"amqps://u:p@a?cacertfile=C:/me@corp/ca.pem": "/",
	} {
		assert.Contains(t, offlineCommand(t.Context(), "--url", url, "permissions", "operator", "--user", "me"), "-p '"+vhost+"' ")
	}
	for _, url := range []string{"http://u:p@s@a/prefix/", "http://u:p@a/#/nodes/rabbit@a"} {
		_, err := management.New(management.Config{URL: url})
		require.NoError(t, err, url)
	}
	for _, url := range []string{
		"postgres://me%40corp:p%2F@a:1,[::1]:2/shop?application_name=me@a", "postgres:///shop?host=/cloudsql/a:b:c&password=p@s",
		"host=a_b user=IAM:me@corp password='a b://c@d' dbname='my shop' options='-c search_path=a,b'",
	} {
		_, err := (&ladderFlags{Database: url}).databaseConfig()
		require.NoError(t, err, url)
	}
}
