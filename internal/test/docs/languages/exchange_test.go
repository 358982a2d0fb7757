package languages

import (
	"bufio"
	"math/bits"
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func installedPython(t *testing.T) language {
	t.Helper()
	testserver.Slow(t)
	python := languages[slices.IndexFunc(languages, func(lang language) bool { return lang.name == "python" })]
	python.requireInstalled(t)
	return python
}

func TestUnchangedPikaConsumersGetDelayedMessages(t *testing.T) {
	t.Parallel()
	python := installedPython(t)
	url := brokertest.VHost(t)
	brokertest.UseLevels(t, url) // which keep the order of equal delays
	cmd := exec.CommandContext(fixture.Unhurried(t), python.run[0], "testdata/subscribers.py", url, "order.*", "*.reminder", "#")
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // after a failure
	lines := bufio.NewScanner(stdout)
	require.True(t, lines.Scan(), "the consumers did not get ready")

	const delay = 3 * time.Second
	l := newLadder(t, ladder.Config{Levels: 4})
	events := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Exchange: "events"})
	ctx, start := testwait.Context(t), time.Now()
	for i, key := range []string{"order.created", "order.reminder", "cart.reminder", "order.expired", "user.1.deleted"} {
		require.NoError(t, events.PublishDelayed(ctx, key, delay, amqp.Publishing{Body: []byte(strconv.Itoa(i))}))
	}
	require.NoError(t, events.PublishDelayed(ctx, "order.reminder", delay, amqp.Publishing{Body: []byte("end")}, fixture.Internals.WholeDelay()))
	fixture.ClosePublisher(t, events)
	t.Logf("the publisher was closed %v before the first message was due", delay-time.Since(start))

	var got []string
	for lines.Scan() {
		assert.GreaterOrEqual(t, time.Since(start), delay, brokertest.LostOrEarly)
		got = append(got, lines.Text())
	}
	assert.ElementsMatch(t, []string{
		"order.* order.created 0", "order.* order.reminder 1", "order.* order.expired 3",
		"*.reminder order.reminder 1", "*.reminder cart.reminder 2",
		"# order.created 0", "# order.reminder 1", "# cart.reminder 2", "# order.expired 3", "# user.1.deleted 4",
	}, got, brokertest.LostOrEarly)
	require.NoError(t, cmd.Wait())
}

// The page's function must accept the same keys and delays as a Publisher, and deliver each once.
func TestPythonPublishesToAnExchange(t *testing.T) {
	t.Parallel()
	python := installedPython(t)
	python.driver, python.run = "exchange.py", []string{python.run[0], "-X", "utf8", "exchange.py"}
	const unit = 50 * time.Millisecond
	url, l := brokertest.VHost(t), newLadder(t, ladder.Config{Unit: unit, Levels: 4})
	ch, writer := fixture.Declare(t, l, url), writerURL(t, url)
	// As SECURITY.md says, the writer gets through although the exchange is closed to it.
	const internal = true
	require.NoError(t, ch.ExchangeDeclare("shop.events", "topic", true, false, internal, false, nil))
	uri, err := amqp.ParseURI(writer)
	require.NoError(t, err)
	require.NoError(t, brokertest.For(t).Broker.PermitTopics(testwait.Context(t), uri.Username, uri.Vhost, "shop.events", "^none$", "^none$"))
	_, err = ch.QueueDeclare("all", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("all", "#", "shop.events", false, nil))
	deliveries, err := ch.Consume("all", "", true, false, false, false, nil)
	require.NoError(t, err)

	python.publish(t, []call{{l, python.delay(unit), "not.connected"}}, writer)
	fixture.WaitForCount(t, url, l.ParkingQueue(), 1)

	// The first publisher only declares. The second one's messages go nowhere.
	fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Exchange: "shop.events"})
	oracle := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Exchange: "amq.fanout"})
	var calls []call
	accepted := map[string]time.Duration{} // by the call's number, which the driver sends as the body
	for _, key := range []string{"", "é", "1", "a.0", "a.b.1", "a.b.c.0", "0.a.1", "a.10.01", "a..1", "a.#", "a.*", "a*", "a.b.c.d", "a.b.c.d.e"} {
		for _, delay := range []time.Duration{-unit, 1, unit + 1, 3 * unit, 4 * unit, 7 * unit, 8 * unit, 15 * unit, 16 * unit} {
			if oracle.PublishDelayed(testwait.Context(t), key, delay, amqp.Publishing{}) == nil {
				accepted[strconv.Itoa(len(calls))] = delay
			}
			calls = append(calls, call{l, python.delay(delay), key})
		}
	}
	require.NotEmpty(t, accepted)
	for i, a := range python.publish(t, calls, writer) {
		_, ok := accepted[strconv.Itoa(i)]
		require.Equal(t, ok, a.outcome == "ok", "%v: %s", calls[i], a.outcome)
	}
	for len(accepted) > 0 {
		d := fixture.Receive(t, deliveries)
		require.Contains(t, accepted, string(d.Body), "a duplicate")
		i, _ := strconv.Atoi(string(d.Body))
		route, err := l.Route(accepted[string(d.Body)], "ladder-exchange~shop~events")
		require.NoError(t, err)
		assert.Equal(t, calls[i].destination, d.RoutingKey)
		assert.Equal(t, []any{route.Key}, d.Headers["CC"])
		assert.Len(t, d.Headers["x-death"], bits.OnesCount64(route.Units)+1, brokertest.LostOrEarly)
		assert.Equal(t, amqp.Persistent, d.DeliveryMode)
		assert.NotZero(t, l.ParseDelivery(d).NotBefore)
		delete(accepted, string(d.Body))
	}
}
