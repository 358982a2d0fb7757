// Package languages runs the publishers of docs/languages.md. The page has the only copy of their
// code. scripts/ensure-languages installs the runtimes.
package languages

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

const (
	page = "../../../../docs/languages.md"
	// wirePage has the function that publishes to an exchange.
	wirePage = "../../../../docs/reference/wire.md"
)

func newLadder(t *testing.T, config ladder.Config) *ladder.Ladder {
	t.Helper()
	l, err := ladder.New(config)
	require.NoError(t, err)
	return l
}

func TestExampleRoute(t *testing.T) {
	t.Parallel()
	route, err := newLadder(t, ladder.Config{}).Route(42*time.Second, "welcome")
	require.NoError(t, err)
	introduction, _, _ := strings.Cut(read(t, page), "\n## ")
	assert.Regexp(t, `\b42\s+s(econds)?\b`, introduction)
	assert.Contains(t, introduction, "`"+route.Exchange+"`")
	assert.Contains(t, introduction, "`"+route.Key+"`")
}

// A row is a delay and its route. The route is zero if the delay is too long.
type row struct {
	ladder      *ladder.Ladder
	delay       time.Duration
	destination string
	route       ladder.Route
}

// goldenRows returns the golden routes, except two kinds of errors that the page does not check: an
// invalid configuration and an invalid destination. TestBroker shows what happens to the latter.
func goldenRows(t *testing.T) (rows []row) {
	t.Helper()
	for line := range strings.Lines(read(t, "../../../../testdata/routes.golden.tsv")) {
		if line[0] == '#' || strings.Contains(line, "\tladder: invalid ") {
			continue
		}
		fields := strings.Split(line, "\t")
		levels, err := strconv.Atoi(fields[0])
		require.NoError(t, err)
		unit, err := time.ParseDuration(fields[1])
		require.NoError(t, err)
		r := row{ladder: newLadder(t, ladder.Config{Levels: levels, Unit: unit}), destination: fields[3]}
		r.delay, err = time.ParseDuration(fields[2])
		require.NoError(t, err)
		if !strings.HasPrefix(fields[8], "ladder: delay too long") {
			r.route.Exchange, r.route.Key = fields[4], fields[5]
			r.route.Units, err = strconv.ParseUint(fields[6], 10, 64)
			require.NoError(t, err)
		}
		rows = append(rows, r)
	}
	require.NotEmpty(t, rows)
	return rows
}

// computedRows covers two ladders that the golden file lacks: the page's, and one with more than 32
// levels.
func computedRows(t *testing.T) (rows []row) {
	t.Helper()
	for _, config := range []ladder.Config{{}, {Levels: 39, Unit: time.Millisecond}} {
		l := newLadder(t, config)
		unit := l.Config().Unit
		delays := []time.Duration{math.MinInt64, 0, 42 * time.Second, l.Horizon() + 1, unit << 32, unit<<32 + unit, math.MaxInt64}
		for level := range l.Config().Levels + 1 {
			delays = append(delays, unit<<level-unit, unit<<level-1, unit<<level, unit<<level+1)
		}
		for _, delay := range delays {
			route, err := l.Route(delay, "welcome")
			if err != nil {
				require.ErrorIs(t, err, ladder.ErrDelayTooLong)
			}
			rows = append(rows, row{l, delay, "welcome", route})
		}
	}
	return rows
}

// TestRoutes runs each language with a fake channel.
func TestRoutes(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	rows := slices.Concat(goldenRows(t), computedRows(t))
	l := newLadder(t, ladder.Config{})
	for _, lang := range languages {
		t.Run(lang.name, func(t *testing.T) {
			t.Parallel()
			lang.requireInstalled(t)
			var calls []call
			for _, r := range rows {
				calls = append(calls, call{r.ladder, lang.delay(r.delay), r.destination})
			}
			for _, delay := range lang.invalid {
				calls = append(calls, call{l, delay, "welcome"})
			}
			calls = append(calls, call{l, lang.delay(0), "refused"})

			start := time.Now()
			answers := lang.publish(t, calls)
			end := time.Now()

			ids := map[string]bool{"": true}
			for i, a := range answers[:len(answers)-1] {
				name := fmt.Sprintf("%s, delay %s, to %.20s", calls[i].ladder, calls[i].delay, calls[i].destination)
				if i >= len(rows) || rows[i].route.Exchange == "" {
					require.Empty(t, a.sent, "%s must not be published", name)
					require.Contains(t, a.outcome, "delay", name)
					continue
				}
				r := rows[i]
				require.Equal(t, "ok", a.outcome, name)
				require.Len(t, a.sent, 6, name)
				id, header := a.sent[3], a.sent[4]
				require.Equal(t, []string{r.route.Exchange, r.route.Key, "2", id, header, "hello"}, a.sent, name)
				require.False(t, ids[id], "%s has the ID %q, which is empty or was used", name, id)
				ids[id] = true
				due, err := strconv.ParseInt(header, 10, 64)
				require.NoError(t, err, name)
				wait := time.Duration(r.route.Units) * r.ladder.Config().Unit
				require.WithinRange(t, time.UnixMilli(due).Add(-wait), start.Truncate(time.Millisecond), end, name)
			}
			refused := answers[len(answers)-1]
			assert.NotEmpty(t, refused.sent)
			assert.NotEqual(t, "ok", refused.outcome, "a nack must be an error")
		})
	}
}

// TestBroker publishes with the real client libraries. Debian 12 has none for C#, and none for
// JavaScript: set NODE_PATH to a directory that contains amqplib.
func TestBroker(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	for _, lang := range languages {
		if lang.name == "csharp" {
			continue
		}
		t.Run(lang.name, func(t *testing.T) {
			t.Parallel()
			lang.requireInstalled(t)
			if lang.name == "js" && exec.CommandContext(testwait.Context(t), "node", "-e", `require("amqplib")`).Run() != nil {
				t.Skip("amqplib is not in NODE_PATH")
			}
			testBroker(t, lang)
		})
	}
}

func testBroker(t *testing.T, lang language) {
	t.Helper()
	url, l := brokertest.VHost(t), newLadder(t, ladder.Config{})
	arrivals := consume(t, l, url, "later", "now")
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // an error here does not matter
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("full", true, false, false, false, amqp.Table{"x-queue-type": "classic", "x-max-length": 0, "x-overflow": "reject-publish"})
	require.NoError(t, err)
	require.NoError(t, l.Bind(t.Context(), ch, "full", "refused"))

	delays := map[string]time.Duration{"later": 2100 * time.Millisecond, "now": -time.Second}
	start := time.Now()
	answers := lang.publish(t, []call{
		{l, lang.delay(delays["later"]), "later"},
		{l, lang.delay(delays["now"]), "now"},
		{l, lang.delay(0), "a.#"},
		{l, lang.delay(0), "refused"},
		{newLadder(t, ladder.Config{Levels: 3}), lang.delay(time.Second), "later"},
		{l, lang.delay(0), strings.Repeat("x", l.MaxDestination()+1)},
	}, writerURL(t, url))
	for _, a := range answers[:3] {
		require.Equal(t, "ok", a.outcome)
	}
	for i, fault := range []string{"a nack", "a ladder that is not declared", "a destination that is too long"} {
		t.Logf("%s: %.120s", fault, answers[3+i].outcome)
		assert.NotEqual(t, "ok", answers[3+i].outcome, "%s must be an error", fault)
	}

	for len(delays) > 0 {
		select {
		case d := <-arrivals:
			require.Contains(t, delays, d.Destination)
			// The header is not too early, and the message does not come before it.
			assert.WithinRange(t, d.NotBefore, start.Add(delays[d.Destination]), start.Add(testwait.Limit))
			assert.GreaterOrEqual(t, d.Lateness, time.Duration(0), brokertest.LostOrEarly+d.Destination)
			assert.Equal(t, "hello", string(d.Body))
			assert.Equal(t, amqp.Persistent, d.DeliveryMode)
			assert.NotEmpty(t, d.MessageId)
			delete(delays, d.Destination)
		case <-testwait.Context(t).Done():
			t.Fatalf("%sstill waiting for %v", brokertest.LostOrEarly, delays)
		}
	}
	parked, found, err := ch.Get(l.ParkingQueue(), true)
	require.NoError(t, err)
	require.True(t, found, brokertest.LostOrEarly+"the message for an invalid destination is not parked")
	assert.True(t, strings.HasSuffix(parked.RoutingKey, ".a.#"), parked.RoutingKey)
}

// writerURL returns the URL of a new user who may only write to the exchanges that the page names.
func writerURL(t *testing.T, url string) string {
	t.Helper()
	uri, err := amqp.ParseURI(url)
	require.NoError(t, err)
	broker, user := brokertest.For(t).Broker, "writer-"+rand.Text()
	require.NoError(t, broker.AddUser(testwait.Context(t), user, "secret", uri.Vhost, "^$", `^ladder\.\w+\.(level-\d\d|delivery)$`, "^$"))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.WithoutCancel(t.Context()), user)) })
	return broker.UserURL(user, "secret", uri.Vhost)
}

// consume runs a consumer until the test ends. It returns when the destinations are bound.
func consume(t *testing.T, l *ladder.Ladder, url string, destinations ...string) <-chan *ladder.Delivery {
	t.Helper()
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{url}}, Queue: "mailer", Destinations: destinations,
	})
	require.NoError(t, err)
	arrivals, ended := make(chan *ladder.Delivery, 16), make(chan error, 1)
	go func() {
		ended <- consumer.Run(t.Context(), func(_ context.Context, d *ladder.Delivery) error {
			arrivals <- d
			return nil
		})
	}()
	t.Cleanup(func() { assert.NoError(t, <-ended) })
	select {
	case <-consumer.Ready():
	case <-testwait.Context(t).Done():
		t.Fatal("the consumer did not get ready")
	}
	return arrivals
}
