//nolint:thelper // they are tests
package laddertest_test

import (
	"bytes"
	"context"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/laddertest"
)

// A webhooks consumes the queue "work". A message's body is its key. All keys except "healthy" are
// down during the outage, and the message with the ID "bad" always fails.
type webhooks struct {
	ladder.NopObserver

	broker *laddertest.Broker
	start  time.Time
	outage time.Duration
	down   error

	sent, calls, events int
	deliveries          map[string][]time.Duration // by message ID
	handled             map[string][]record        // by key
	log                 bytes.Buffer
	began, ended        []ladder.HoldBackEvent
	queueHolds          int
}

func keyInBody(d *ladder.Delivery) string { return string(d.Body) }

func newWebhooks(b *laddertest.Broker, config ladder.ConsumerConfig, outage time.Duration) *webhooks {
	w := &webhooks{
		broker: b, start: time.Now(), outage: outage, down: ladder.Unavailable(errDown),
		deliveries: map[string][]time.Duration{}, handled: map[string][]record{},
	}
	config.Queue = "work"
	config.Connection = &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&w.log, nil)), Observer: w}
	if config.Key == nil {
		config.Key = w.key
	}
	b.Consume(config, w.handle)
	return w
}

func (w *webhooks) key(d *ladder.Delivery) string {
	w.deliveries[d.MessageId] = append(w.deliveries[d.MessageId], time.Since(w.start))
	return keyInBody(d)
}

func (w *webhooks) handle(_ context.Context, d *ladder.Delivery) error {
	w.calls++
	now, key := time.Since(w.start), keyInBody(d)
	if now < w.outage && key != "healthy" || d.MessageId == "bad" {
		return w.down
	}
	w.handled[key] = append(w.handled[key], record{after: now, attempt: d.Attempt})
	return nil
}

func (w *webhooks) Handled(context.Context, ladder.HandleEvent) { w.events++ }
func (w *webhooks) KeyHoldBegan(e ladder.HoldBackEvent)         { w.began = append(w.began, e) }
func (w *webhooks) KeyHoldEnded(e ladder.HoldBackEvent)         { w.ended = append(w.ended, e) }
func (w *webhooks) HoldBackBegan(ladder.HoldBackEvent)          { w.queueHolds++ }
func (w *webhooks) HoldBackEnded(ladder.HoldBackEvent)          { w.queueHolds++ }

// send enqueues n messages. Their IDs count from 1.
func (w *webhooks) send(key string, n int) {
	for range n {
		w.sent++
		w.broker.Enqueue("work", amqp.Publishing{MessageId: strconv.Itoa(w.sent), Body: []byte(key)})
	}
}

func (w *webhooks) deliveryCount() (n int) {
	for _, times := range w.deliveries {
		n += len(times)
	}
	return n
}

// waits returns the shortest and the longest time between two deliveries of a message, among the
// waits that began within the given period. It skips the second for which a probe yields.
func (w *webhooks) waits(from, to time.Duration) (shortest, longest time.Duration) {
	for _, times := range w.deliveries {
		for i, began := range times[:len(times)-1] {
			if wait := times[i+1] - began; wait > time.Second && began >= from && began < to {
				if longest == 0 {
					shortest = wait
				}
				shortest, longest = min(shortest, wait), max(longest, wait)
			}
		}
	}
	return shortest, longest
}

func runOn(t *testing.T, config ladder.Config, f func(t *testing.T, b *laddertest.Broker)) {
	l, err := ladder.New(config)
	require.NoError(t, err)
	laddertest.Run(t, l, f)
}

// testKeyOutage sends messages when an outage begins, and late ones ten minutes before its end.
func testKeyOutage(t *testing.T, messages, late int, outage time.Duration) {
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{}, outage)
		w.send("ann", messages)
		var healthy []record
		for _, step := range []time.Duration{time.Second, time.Minute, outage - 661*time.Second, 10 * time.Minute, time.Minute, 5 * time.Minute} {
			if time.Since(w.start) == outage-10*time.Minute {
				w.send("ann", late)
			}
			w.send("healthy", 1)
			healthy = append(healthy, record{after: time.Since(w.start), attempt: 1})
			b.Advance(step)
		}
		assert.Equal(t, healthy, w.handled["healthy"], "other keys never wait")
		assert.Empty(t, b.Failed("work"))
		require.Len(t, w.handled["ann"], messages+late, "six minutes after an outage of %v", outage)
		assert.Len(t, w.began, 1)
		failures := w.calls - w.sent
		assert.LessOrEqual(t, failures, 10+int(outage/(30*time.Second)))
		t.Logf("%d messages: %d failing calls, %d deliveries of the first, the last success %v after the recovery",
			messages+late, failures, len(w.deliveries["1"]), w.handled["ann"][messages+late-1].after-outage)
	})
}

func TestKeyIsDownForSixHours(t *testing.T) {
	t.Parallel()
	for moment := range time.Duration(10) {
		for _, messages := range []int{1, 3} {
			testKeyOutage(t, messages, 0, 6*time.Hour+moment*33*time.Second)
		}
	}
}

// Most messages are sent late, because the test would otherwise need 200,000 deliveries.
func TestKeyWithABacklogIsDownForSixHours(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	testKeyOutage(t, 10, 2000, 6*time.Hour)
}

func TestDeferralsGetRarer(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{}, time.Hour)
		w.send("ann", 20)
		b.Drain()
		_, longest := w.waits(0, time.Second)
		assert.LessOrEqual(t, longest, 5*time.Second)
		shortest, _ := w.waits(20*time.Minute, time.Hour)
		assert.Greater(t, shortest, 2*time.Minute)
	})
}

func TestDeferralsOnOtherLadders(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		config  ladder.Config
		longest time.Duration
	}{
		"default":       {ladder.Config{}, 5 * time.Minute},
		"short horizon": {ladder.Config{Levels: 4}, 15 * time.Second},
		"coarse unit":   {ladder.Config{Unit: time.Minute, Levels: 10}, 5 * time.Minute},
		"coarser unit":  {ladder.Config{Unit: 10 * time.Minute, Levels: 10}, 10 * time.Minute},
		"slack":         {ladder.Config{Slack: 0.5}, 5 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runOn(t, c.config, func(t *testing.T, b *laddertest.Broker) {
				w := newWebhooks(b, ladder.ConsumerConfig{}, time.Hour)
				w.send("ann", 10)
				b.Advance(time.Hour + c.longest + time.Minute)
				assert.Len(t, w.handled["ann"], 10)
				assert.Len(t, w.began, 1)
				_, longest := w.waits(0, 2*time.Hour)
				assert.LessOrEqual(t, longest, c.longest)
			})
		})
	}
}

func TestDeferralsLastAsLongAsTheKeyAsks(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{}, time.Second)
		w.down = ladder.UnavailableFor(errDown, 40*time.Minute)
		w.send("ann", 20)
		b.Advance(40*time.Minute - time.Second)
		assert.Equal(t, 1, w.calls)
		assert.Equal(t, 20, w.deliveryCount())
		assert.Empty(t, w.ended, "the key is not idle")
		b.Advance(time.Minute)
		assert.Len(t, w.handled["ann"], 20)
	})
}

func TestDeferralsUseNoAttemptsAndAreNotReported(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Second}}, time.Hour)
		w.send("ann", 20)
		b.Drain()
		attempts := map[int]int{}
		for _, r := range w.handled["ann"] {
			attempts[r.attempt]++
		}
		assert.Equal(t, map[int]int{1: 15, 2: 5}, attempts, "only the five failures before the hold count")
		assert.Len(t, b.Published(), 5)
		assert.Equal(t, w.calls, w.events)

		var lines []string
		for line := range strings.Lines(w.log.String()) {
			if !strings.Contains(line, "handler failed, message will be retried") {
				lines = append(lines, line)
			}
		}
		assert.Equal(t, 5+2, strings.Count(w.log.String(), "\n"))
		require.Len(t, lines, 2)
		assert.Regexp(t, "WARN.*a key is unavailable.*the mail server is down.*key=ann help=.ladder .*status work", lines[0])
		assert.Regexp(t, "INFO.*a key is no longer held back.*key=ann", lines[1])
	})
}

func TestDeferralsUseNoneOfTheRateLimit(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 1}}, time.Hour)
		w.down = ladder.UnavailableFor(errDown, time.Hour)
		for range 3 {
			w.send("ann", 50)
			w.send("healthy", 1)
		}
		b.Drain()
		assert.Equal(t, seconds(1, 2, 3), (&recorder{seen: w.handled["healthy"]}).instants())
		require.Len(t, w.handled["ann"], 150)
		assert.GreaterOrEqual(t, w.handled["ann"][149].after, time.Hour+149*time.Second, "the backlog keeps to the rate")
	})
}

func TestDeferredMessagesBecomeTooOld(t *testing.T) {
	t.Parallel()
	for _, asked := range []time.Duration{0, time.Hour} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			w := newWebhooks(b, ladder.ConsumerConfig{MaxAge: 30 * time.Minute}, time.Hour)
			w.down = ladder.UnavailableFor(errDown, asked)
			w.send("ann", 10)
			b.Enqueue("work", amqp.Publishing{Body: []byte("ann"), Expiration: "600000"})
			b.Drain()
			failedAt := map[time.Duration]int{}
			for _, d := range b.Failed("work") {
				failedAt[d.Failure.Last.Sub(w.start)]++
				assert.Contains(t, d.Failure.Reason, ladder.ErrTooOld.Error())
				assert.NotContains(t, d.Headers, "ladder-deferred")
			}
			assert.Equal(t, map[time.Duration]int{10 * time.Minute: 1, 30 * time.Minute: 10}, failedAt)
		})
	}
}

func TestDeferredMessageEndsWithItsExpiration(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{}, time.Minute)
		w.send("ann", 5)
		b.Enqueue("work", amqp.Publishing{Body: []byte("ann"), Expiration: "1000"})
		b.Drain()
		assert.Len(t, w.handled["ann"], 5)
		require.Len(t, b.Failed("work"), 1)
		assert.Contains(t, b.Failed("work")[0].Failure.Reason, "its publisher's Expiration ended")
	})
}

func TestLostAckOfADeferralDuplicatesTheMessage(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{}, time.Minute)
		w.send("ann", 5)
		b.Advance(0)
		b.LoseAcks(1)
		w.send("ann", 1)
		b.Drain()
		assert.Len(t, w.handled["ann"], 7)
	})
}

func TestPanicInKeyIsAFailedAttempt(t *testing.T) {
	t.Parallel()
	for _, emptyKeys := range []int{0, 5} { // a hold of the empty key must make no difference
		run(t, func(t *testing.T, b *laddertest.Broker) {
			w := newWebhooks(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Minute}, Key: func(d *ladder.Delivery) string {
				if keyInBody(d) == "healthy" {
					panic("no customer")
				}
				return ""
			}}, time.Hour)
			w.send("", emptyKeys)
			w.send("healthy", 1)
			b.Advance(time.Minute)
			failed := b.Failed("work")
			require.Len(t, failed, 1)
			assert.Equal(t, 2, failed[0].Attempt)
			assert.Regexp(t, "ConsumerConfig.Key: .*no customer", failed[0].Failure.Reason)
			assert.Contains(t, w.log.String(), "keys_test.go", "the stack")
			assert.Empty(t, w.handled)
			assert.Empty(t, w.ended)
		})
	}
}

func TestKeyCannotAlterTheMessage(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		alter := func(d *ladder.Delivery) string {
			d.Body[0], d.MessageId, d.Headers["added"], d.Headers["list"].([]any)[0] = 'X', "other", true, "other"
			if d.Failure != nil {
				d.Failure.Reason = "other"
			}
			assert.ErrorIs(t, d.Ack(false), ladder.ErrSettledByRun)
			return "ann"
		}
		var seen []*ladder.Delivery
		b.Consume(ladder.ConsumerConfig{Queue: "work", Key: alter, Retry: ladder.FixedSteps{time.Second}}, func(_ context.Context, d *ladder.Delivery) error {
			seen = append(seen, d)
			return errDown
		})
		b.Enqueue("work", amqp.Publishing{MessageId: "id", Body: []byte("body"), Headers: amqp.Table{"list": []any{"first"}}})
		b.Drain()
		require.Len(t, seen, 2)
		for _, d := range seen {
			assert.Equal(t, []any{"body", "id", nil, []any{"first"}}, []any{string(d.Body), d.MessageId, d.Headers["added"], d.Headers["list"]})
		}
		assert.Equal(t, errDown.Error(), seen[1].Failure.Reason)
	})
}

func TestUnusualKeysAreHeldSeparately(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{}, time.Minute)
		w.down = ladder.UnavailableFor(errDown, time.Minute)
		huge := strings.Repeat("é", 100_000)
		keys := []string{"", huge + "a", huge + "b", "\xff", "\xfe", "\uFFFD", "a\n\x00\x1b[2J"}
		for _, key := range keys {
			w.send(key, 2)
		}
		w.send("healthy", 1)
		b.Drain()
		assert.Equal(t, []record{{attempt: 1}}, w.handled["healthy"])
		assert.Equal(t, w.sent+len(keys), w.calls, "each key fails once")
		require.Len(t, w.began, len(keys))
		for i, e := range w.began {
			assert.Len(t, w.handled[keys[i]], 2)
			assert.True(t, utf8.ValidString(e.Key))
			assert.Less(t, len(e.Key), 300)
		}
	})
}

func TestKeyObserverIsCalledInPairs(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{MaxAge: time.Hour}, time.Minute)
		w.down = ladder.UnavailableFor(errDown, time.Minute)
		w.send("ann", 1)
		b.Enqueue("work", amqp.Publishing{Body: []byte("bob"), Expiration: "1000"}) // leaves no message to probe with
		b.Advance(time.Hour)
		assert.Equal(t, []ladder.HoldBackEvent{{Queue: "work", Key: "ann", Err: w.down}, {Queue: "work", Key: "bob", Err: w.down}}, w.began)
		assert.Equal(t, []ladder.HoldBackEvent{
			{Queue: "work", Key: "ann", Err: w.down, Duration: time.Minute},
			{Queue: "work", Key: "bob", Err: w.down, Duration: 16 * time.Minute},
		}, w.ended)
		assert.Zero(t, w.queueHolds)
	})
}

func TestLoneBadMessageOfAKeyFailsAfterADay(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		newWebhooks(b, ladder.ConsumerConfig{}, 0)
		b.Enqueue("work", amqp.Publishing{MessageId: "bad"})
		b.Advance(24 * time.Hour)
		assert.Empty(t, b.Failed("work"))
		b.Advance(time.Hour)
		assert.Len(t, b.Failed("work"), 1)
	})
}

// The bad message starts the hold, and the others arrive during it. Each of its ten attempts can
// start another hold, but it must not be the only probe, which would be free for a day.
func TestBadMessageDoesNotStarveItsKey(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		config ladder.Config
		asked  time.Duration
	}{
		"default":                {},
		"asks for a minute":      {asked: time.Minute},
		"asks for the most time": {asked: 298 * time.Second},
		"short horizon":          {config: ladder.Config{Levels: 4}, asked: time.Minute},
		"coarse unit":            {config: ladder.Config{Unit: 5 * time.Minute, Levels: 10}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runOn(t, c.config, func(t *testing.T, b *laddertest.Broker) {
				w := newWebhooks(b, ladder.ConsumerConfig{}, 0)
				w.down = ladder.UnavailableFor(errDown, c.asked)
				b.Enqueue("work", amqp.Publishing{MessageId: "bad", Body: []byte("ann")})
				for b.Advance(0); len(w.began) == 0; {
					b.Advance(time.Second)
				}
				w.send("ann", 20)
				b.Advance(3 * time.Hour)
				assert.Len(t, w.handled["ann"], 20)
			})
		})
	}
}

func TestDeferralsOfALargeBacklogAreLimited(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	run(t, func(t *testing.T, b *laddertest.Broker) {
		const keys, each, outage = 100, 130, 20
		w := newWebhooks(b, ladder.ConsumerConfig{}, outage*time.Second)
		for i := range keys {
			w.send(strconv.Itoa(i), each)
		}
		b.Drain()
		perSecond := map[int]int{}
		for _, times := range w.deliveries {
			for _, at := range times {
				perSecond[int(at/time.Second)]++
			}
		}
		deferrals := -5 * keys // the failures before a hold are attempts
		for second := range outage {
			deferrals += perSecond[second]
			assert.LessOrEqual(t, deferrals, 10_000+250*(second+1), "in second %d", second)
		}
		assert.Greater(t, deferrals, 12_000)
		for i := range keys {
			assert.Len(t, w.handled[strconv.Itoa(i)], each)
		}
	})
}

// Operators select a customer's waiting messages by this header.
func TestEachRepublishedMessageHasItsKey(t *testing.T) {
	t.Parallel()
	for name, result := range map[string]error{
		"retried":   errDown,
		"postponed": ladder.RetryAfter(time.Minute),
		"deferred":  ladder.UnavailableFor(errDown, time.Minute),
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			var last *ladder.Delivery
			key := func(d *ladder.Delivery) string {
				if d.MessageId == "2" {
					last = d
				}
				return keyInBody(d)
			}
			w := newWebhooks(b, ladder.ConsumerConfig{Key: key}, time.Millisecond)
			w.down = result
			w.send("acme", 2)
			b.Drain()
			assert.Equal(t, "acme", last.Headers[ladder.HeaderFailureKey], name)
			assert.Equal(t, name == "retried", last.Failure != nil, name)
		})
	}
}
