package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/shelltest"
	"github.com/rabbitladder/ladder/ops"
)

// at returns the flags of a small ladder in a new virtual host.
func at(t *testing.T) (flags []string, address string) {
	t.Helper()
	broker := brokertest.For(t).Broker
	address = broker.VHost(t)
	return []string{"--levels", "5", "--unit", "100ms", "--url", address, "--management-url", broker.ManagementURL(), patient}, address
}

func channel(tb testing.TB, address string) *amqp.Channel {
	tb.Helper()
	conn, err := amqp.Dial(address)
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(tb, err)
	return ch
}

// silentAddress returns an address at which connections wait to be accepted.
func silentAddress(t *testing.T) string {
	t.Helper()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = silent.Close() })
	return silent.Addr().String()
}

func exchangesAt(t *testing.T, address string) []string {
	t.Helper()
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	all, err := brokertest.For(t).Broker.Exchanges(t.Context(), uri.Vhost)
	require.NoError(t, err)
	return all
}

// An eventsHost is a virtual host with the topic exchange "shop.events", and a queue that gets all
// of its messages. Commands use a ladder of two levels.
type eventsHost struct {
	t                *testing.T
	broker           *brokertest.Broker
	ch               *amqp.Channel
	vhost, url, user string
}

func newEventsHost(t *testing.T) eventsHost {
	t.Helper()
	_, address := at(t)
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	h := eventsHost{t: t, broker: brokertest.For(t).Broker, ch: channel(t, address), vhost: uri.Vhost, url: address}
	_, err = h.ch.QueueDeclare("subscriber", true, false, false, false, nil)
	require.NoError(t, err)
	h.addExchange("shop.events")
	return h
}

func (h eventsHost) addExchange(name string) {
	h.t.Helper()
	require.NoError(h.t, h.ch.ExchangeDeclare(name, "topic", true, false, false, false, nil))
	require.NoError(h.t, h.ch.QueueBind("subscriber", "#", name, false, nil))
}

// run runs the words of line, followed by the arguments. The standard input is "input".
func (h eventsHost) run(line string, arguments ...string) ran {
	h.t.Helper()
	flags := []string{"--levels", "2", "--unit", "100ms", "--url", h.url, "--management-url", h.broker.ManagementURL(), patient}
	return commandWith(h.t, "input", slices.Concat(flags, strings.Fields(line), arguments)...)
}

func (h eventsHost) do(line string, arguments ...string) ran {
	h.t.Helper()
	r := h.run(line, arguments...)
	require.Equal(h.t, exitOK, r.code, r.out+r.err)
	return r
}

// as returns h with a new user, who has the permissions that the given command prints.
func (h eventsHost) as(line string, arguments ...string) eventsHost {
	h.t.Helper()
	var p ops.Permissions
	require.NoError(h.t, json.Unmarshal([]byte(h.do("-o json "+line, arguments...).out), &p))
	h.user = rand.Text()
	require.NoError(h.t, h.broker.AddUser(h.t.Context(), h.user, "secret", h.vhost, p.Configure, p.Write, p.Read))
	h.t.Cleanup(func() { assert.NoError(h.t, h.broker.DeleteUser(context.Background(), h.user)) })
	h.url = h.broker.UserURL(h.user, "secret", h.vhost)
	return h
}

// suggestion returns the arguments of the command that a failed command has suggested.
func (h eventsHost) suggestion(r ran) []string {
	h.t.Helper()
	found := regexp.MustCompile("try `ladder (.*)`").FindStringSubmatch(r.err)
	require.NotNil(h.t, found, r.err)
	return shelltest.Words(h.t, found[1])
}

func (h eventsHost) expect(key, body string) {
	h.t.Helper()
	eventually(h.t, func() bool {
		d, found, err := h.ch.Get("subscriber", true)
		require.NoError(h.t, err)
		if found {
			assert.Equal(h.t, []string{key, body}, []string{d.RoutingKey, string(d.Body)})
		}
		return found
	})
}

// callDefinitions exports or imports the definitions of the virtual host, and returns the answer.
func (h eventsHost) callDefinitions(method, body string) string {
	h.t.Helper()
	address := h.broker.ManagementURL() + "/api/definitions/" + h.vhost
	request, err := http.NewRequestWithContext(h.t.Context(), method, address, strings.NewReader(body))
	require.NoError(h.t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	require.NoError(h.t, err)
	defer func() { _ = response.Body.Close() }()
	answer, err := io.ReadAll(response.Body)
	require.NoError(h.t, err)
	require.Less(h.t, response.StatusCode, 300, string(answer))
	return string(answer)
}

// objects returns the names of all exchanges and queues.
func (h eventsHost) objects() string {
	h.t.Helper()
	queues, err := h.broker.Queues(h.t.Context(), h.vhost)
	require.NoError(h.t, err)
	return strings.Join(append(queues, exchangesAt(h.t, h.url)...), "\n")
}

func fileForExchanges(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ladder.json")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}
