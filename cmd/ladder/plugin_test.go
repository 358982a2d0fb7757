package main

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// The tests in this file follow the two ways to leave the delayed message plugin, and read their
// commands from the manual. They use the plugin if the broker of LADDER_AMQP_URL has it. Otherwise
// a queue stands in for it, and dead-letters its expired messages into an ordinary exchange.

const (
	pluginType    = "x-delayed-message"
	pluginStandIn = "stand-in" // a fanout exchange and its queue
	pluginDelay   = 300 * time.Millisecond
)

// A pluginHost is a virtual host in which the queue "orders" is bound to the plugin's exchange.
type pluginHost struct {
	eventsHost
	ladder    *ladder.Ladder
	exchange  string // the plugin's
	hasPlugin bool
	orders    *fixture.Arrivals
	sent      []string // the IDs of all messages
}

func newPluginHost(t *testing.T, exchange string) *pluginHost {
	t.Helper()
	_, address := at(t)
	brokertest.UseLevels(t, address)
	h := &pluginHost{
		t:        t,
		broker:   brokertest.For(t).Broker,
		ch:       channel(t, address),
		vhost:    fixture.VHostOf(t, address),
		url:      address,
		ladder:   fixture.MustLadder(t, ladder.Config{Levels: 2, Unit: 100 * time.Millisecond}),
		exchange: exchange,
	}
	h.hasPlugin = strings.Contains(h.api(http.MethodGet, "/api/overview"), `"`+pluginType+`"`)
	require.NoError(t, h.ch.Confirm(false))
	if h.hasPlugin {
		require.NoError(t, h.ch.ExchangeDeclare(exchange, pluginType, true, false, false, false, amqp.Table{"x-delayed-type": "topic"}))
	} else {
		require.NoError(t, h.ch.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
		require.NoError(t, h.ch.ExchangeDeclare(pluginStandIn, "fanout", true, false, false, false, nil))
		h.subscribe(pluginStandIn, pluginStandIn, amqp.Table{"x-dead-letter-exchange": exchange})
	}
	h.subscribe("orders", exchange, nil)
	h.orders = fixture.Collect(t, channel(t, address), h.ladder, "orders")
	return h
}

func (h *pluginHost) subscribe(queue, exchange string, arguments amqp.Table) {
	h.t.Helper()
	_, err := h.ch.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(h.t, err)
	require.NoError(h.t, h.ch.QueueBind(queue, "order.*", exchange, false, nil))
}

// api calls the management API. The path can have the manual's placeholder and ladder.
func (h *pluginHost) api(method, path string) string {
	h.t.Helper()
	path = strings.NewReplacer("VHOST", url.PathEscape(h.vhost), "ladder.25x1s", h.ladder.String()).Replace(path)
	request, err := http.NewRequestWithContext(h.t.Context(), method, h.broker.ManagementURL()+path, http.NoBody)
	require.NoError(h.t, err)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	require.NoError(h.t, err)
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	require.NoError(h.t, err)
	require.Less(h.t, response.StatusCode, http.StatusMultipleChoices, string(body))
	return string(body)
}

func (h *pluginHost) nextMessage() amqp.Publishing {
	id := strconv.Itoa(len(h.sent))
	h.sent = append(h.sent, id)
	return amqp.Publishing{MessageId: id}
}

// sendOld sends a message through the plugin.
func (h *pluginHost) sendOld(delay time.Duration) {
	h.t.Helper()
	message := h.nextMessage()
	exchange := h.exchange
	if h.hasPlugin {
		message.Headers = amqp.Table{"x-delay": delay.Milliseconds()}
	} else {
		exchange = pluginStandIn
		message.Expiration = strconv.FormatInt(delay.Milliseconds(), 10)
	}
	confirm, err := h.ch.PublishWithDeferredConfirmWithContext(h.t.Context(), exchange, "order.expired", false, false, message)
	require.NoError(h.t, err)
	require.True(h.t, confirm.Wait())
}

// sendNew sends a message through the ladder.
func (h *pluginHost) sendNew(events *ladder.Publisher) {
	h.t.Helper()
	require.NoError(h.t, events.PublishDelayed(fixture.Unhurried(h.t), "order.expired", pluginDelay, h.nextMessage()))
}

func (h *pluginHost) publisher(passive bool) *ladder.Publisher {
	h.t.Helper()
	return fixture.NewPublisher(h.t, h.ladder, ladder.PublisherConfig{Connection: fixture.Patient(h.url), Exchange: "events", Passive: passive})
}

// awaitDrained waits until the plugin has no messages. The path is that of its exchange.
func (h *pluginHost) awaitDrained(path string) {
	h.t.Helper()
	eventually(h.t, func() bool {
		var exchange struct {
			Delayed *int `json:"messages_delayed"`
		}
		require.NoError(h.t, json.Unmarshal([]byte(h.api(http.MethodGet, path)), &exchange))
		if h.hasPlugin {
			return exchange.Delayed != nil && *exchange.Delayed == 0
		}
		// The stand-in's count falls before it has routed the message, so wait for the arrivals.
		return h.orders.Different() == len(h.sent)
	})
}

// requireEachOnce checks that each message has arrived once, with its routing key.
func (h *pluginHost) requireEachOnce(arrivals *fixture.Arrivals) {
	h.t.Helper()
	var ids []string
	for _, a := range arrivals.WaitFor(h.t, len(h.sent)) {
		ids = append(ids, a.MessageId)
		assert.Equal(h.t, "order.expired", a.RoutingKey)
	}
	require.ElementsMatch(h.t, h.sent, ids)
}

// quoted returns the first group of each match in a section of the manual, and requires that there
// are count matches.
func (h *pluginHost) quoted(file, heading, pattern string, count int) (texts []string) {
	h.t.Helper()
	page, err := os.ReadFile("../../docs/" + file)
	require.NoError(h.t, err)
	_, section, _ := strings.Cut(string(page), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	for _, found := range regexp.MustCompile(pattern).FindAllStringSubmatch(section, -1) {
		texts = append(texts, found[1])
	}
	require.Len(h.t, texts, count, pattern)
	return texts
}

// connectAndCheck follows step 3 of the guide, and reports whether the guide's note was printed.
func (h *pluginHost) connectAndCheck() (noted bool) {
	h.t.Helper()
	commands := h.quoted("plugin.md", "The steps", `(?m)^ {7}ladder (.*)`, 2)
	note := h.quoted("plugin.md", "The steps", "`(NOTE: [^`]*)`", 1)[0]
	h.do(commands[0])
	return strings.Contains(h.do(commands[1]).out, note)
}

// shell runs a command of the manual in a directory, with the test's values for the placeholders.
func (h *pluginHost) shell(directory, line string) {
	h.t.Helper()
	management, err := url.Parse(h.broker.ManagementURL())
	require.NoError(h.t, err)
	password, _ := management.User.Password()
	login := management.User.Username() + ":" + password
	management.User = nil
	line = strings.NewReplacer("admin", `"$LOGIN"`, "http://localhost:15672", management.String(), "VHOST", url.PathEscape(h.vhost)).Replace(line)
	ctx, cancel := context.WithTimeout(h.t.Context(), limit)
	defer cancel()
	shell := exec.CommandContext(ctx, "sh", "-c", line)
	shell.Dir = directory
	shell.Env = append(os.Environ(), "LOGIN="+login, "no_proxy=*")
	output, err := shell.CombinedOutput()
	require.NoError(h.t, err, string(output))
}

func TestLeaveThePluginForANewExchange(t *testing.T) {
	t.Parallel()
	h := newPluginHost(t, "delayed")
	h.sendOld(pluginDelay)

	// Steps 1 to 3.
	require.NoError(t, h.ch.ExchangeDeclare("events", "topic", true, false, false, false, nil))
	h.sendOld(pluginDelay)
	h.subscribe("orders", "events", nil)
	h.sendOld(pluginDelay)
	assert.False(t, h.connectAndCheck())

	// Step 4: old and new publishers run side by side.
	events := h.publisher(false)
	for range 20 {
		h.sendOld(pluginDelay)
		h.sendNew(events)
	}
	h.sendOld(time.Second) // it outlasts the last old publisher

	// Steps 5 and 6.
	h.awaitDrained("/api/exchanges/VHOST/delayed")
	h.sendNew(events)
	require.NoError(t, h.ch.ExchangeDelete("delayed", false, false))
	h.sendNew(events)
	h.requireEachOnce(h.orders)
	h.do("verify")
}

func TestLeaveThePluginWithATemporaryQueue(t *testing.T) {
	t.Parallel()
	h := newPluginHost(t, "delayed")
	require.NoError(t, h.ch.ExchangeDeclare("events", "topic", true, false, false, false, nil))
	h.subscribe("orders", "events", nil)
	_, err := h.ch.QueueDeclare("pod", false, true, true, false, nil)
	require.NoError(t, err)
	for _, exchange := range []string{"delayed", "events"} {
		require.NoError(t, h.ch.QueueBind("pod", "order.*", exchange, false, nil))
	}
	pod := fixture.Collect(t, h.ch, h.ladder, "pod")
	assert.NotContains(t, h.do("declare").out+h.do("verify").out, "temporary", "the exchange is not connected yet")
	require.True(t, h.connectAndCheck())

	// This is the forwarding queue of docs/reference/exchanges.md.
	require.NoError(t, h.ch.ExchangeDeclare("events.temporary", "topic", true, false, false, false, nil))
	_, err = h.ch.QueueDeclare("events.forward", true, false, false, false, amqp.Table{
		"x-queue-type":           "quorum",
		"x-message-ttl":          0,
		"x-dead-letter-exchange": "events.temporary",
		"x-dead-letter-strategy": "at-most-once",
	})
	require.NoError(t, err)
	require.NoError(t, h.ch.QueueBind("events.forward", "#", "events", false, nil))
	require.NoError(t, h.ch.QueueBind("pod", "order.*", "events.temporary", false, nil))
	require.NoError(t, h.ch.QueueUnbind("pod", "order.*", "events", nil))
	require.False(t, h.connectAndCheck())

	h.sendOld(pluginDelay)
	h.sendNew(h.publisher(false))
	h.requireEachOnce(h.orders)
	h.requireEachOnce(pod)
}

func TestLeaveThePluginInPlace(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"curl", "jq"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	h := newPluginHost(t, "events")
	quoted := func(pattern string, count int) []string {
		return h.quoted("reference/exchanges.md", "Replace the plugin's exchange in place", pattern, count)
	}
	paths := quoted("`(/api/[^`]*)`", 2)
	curls := quoted(`(?m)^ +(curl .*\n.*)`, 2)
	commands := quoted("`ladder ([^`]*)`", 3)
	declarePassively := func() {
		require.NoError(t, h.ch.ExchangeDeclarePassive("events", pluginType, true, false, false, false, amqp.Table{"x-delayed-type": "topic"}))
	}

	// Steps 1 to 3.
	h.sendOld(time.Second)
	assert.False(t, h.connectAndCheck())
	events := h.publisher(false)
	h.sendNew(events)
	declarePassively()
	h.awaitDrained(paths[0])

	// Step 4. A passive publisher connects nothing, so its message is like one that falls due now.
	fallingDue := h.publisher(true)
	fixture.ClosePublisher(t, events)
	h.api(http.MethodDelete, paths[1])
	h.sendNew(fallingDue)
	eventually(t, func() bool { return fixture.MessagesIn(t, h.ch, h.ladder.ParkingQueue()) > 0 })

	directory := t.TempDir()
	h.shell(directory, curls[0])
	saved, err := os.ReadFile(filepath.Join(directory, "bindings.json"))
	require.NoError(t, err)
	require.Contains(t, string(saved), `"orders"`)
	require.NotContains(t, string(saved), "exchange-link")
	h.shell(directory, curls[1])

	require.NoError(t, h.ch.ExchangeDelete("events", false, false))
	require.NoError(t, h.ch.ExchangeDeclare("events", "topic", true, false, false, false, nil))
	h.shell(directory, curls[1])
	declarePassively()

	h.do(commands[0])
	h.do(commands[1])
	h.sendNew(h.publisher(false))
	h.requireEachOnce(h.orders)
	eventually(t, func() bool { return h.run(commands[2]).code == exitOK })
}
