package middleware_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
)

// A copySite has a handler that sends copies of the message "17", and queues that receive them.
type copySite struct {
	t       *testing.T
	broker  *laddertest.Broker
	handled map[string][]string // the bodies, by queue
}

// A sentCopy says how a handler changes and sends the result of Publishing.
type sentCopy struct {
	body, to string
	exchange string
	delay    time.Duration
	customer string // a header
	id       string // replaces the MessageId
}

func withCopySite(t *testing.T, test func(s *copySite)) {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		test(&copySite{t: t, broker: b, handled: map[string][]string{}})
	})
}

func (s *copySite) record(_ context.Context, d *ladder.Delivery) error {
	s.handled[d.Queue] = append(s.handled[d.Queue], string(d.Body))
	return nil
}

// receive starts a consumer that skips duplicates. It fails each first attempt in front of the
// middleware, so that all messages must keep their identity in a retry.
func (s *copySite) receive(config ladder.ConsumerConfig) {
	once := middleware.Deduplicate(new(laddertest.Claimer), nil)(s.record)
	config.Retry = ladder.FixedSteps{time.Second, time.Second}
	config.Concurrency = 1
	s.broker.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return errTest
		}
		return once(ctx, d)
	})
}

func queueFor(name string, destinations ...string) ladder.ConsumerConfig {
	return ladder.ConsumerConfig{Queue: name, Destinations: destinations}
}

func (s *copySite) send(ctx context.Context, d *ladder.Delivery, c sentCopy) error {
	msg := d.Publishing()
	msg.Body = []byte(c.body)
	if c.customer != "" {
		msg.Headers["customer"] = c.customer
	}
	if c.id != "" {
		msg.MessageId = c.id
	}
	publisher := s.broker.PublisherWith(ladder.PublisherConfig{Exchange: c.exchange})
	return publisher.PublishDelayed(ctx, c.to, c.delay, msg)
}

// sendInCalls calls the handler of the message "17" once for each list of copies.
func (s *copySite) sendInCalls(calls ...[]sentCopy) {
	s.run(func(ctx context.Context, d *ladder.Delivery) error {
		for _, c := range calls[0] {
			assert.NoError(s.t, s.send(ctx, d, c))
		}
		if calls = calls[1:]; len(calls) > 0 {
			return ladder.RetryAfter(time.Minute)
		}
		return nil
	})
}

func (s *copySite) run(handle ladder.Handler) {
	s.broker.Consume(queueFor("orders", "paid"), handle)
	require.NoError(s.t, s.broker.Publisher().Publish(s.t.Context(), "paid", amqp.Publishing{MessageId: "17"}))
	s.broker.Drain()
}

// failed returns the bodies in a failed queue, and checks the advice in their reasons.
func (s *copySite) failed(queue string) (bodies []string) {
	for _, d := range s.broker.Failed(queue) {
		assert.Equal(s.t, 2, d.Attempt, "the error is permanent")
		assert.Contains(s.t, d.Failure.Reason, `msg.MessageId = customer + ":" + d.MessageId`)
		bodies = append(bodies, string(d.Body))
	}
	return bodies
}

// replay sends the failed messages to their queue again. They stay in the failed queue too.
func (s *copySite) replay(queue string) {
	for _, d := range s.broker.Failed(queue) {
		headers := amqp.Table{ladder.HeaderDestination: d.Destination, "ladder.copies": d.Headers["ladder.copies"]}
		s.broker.Enqueue(queue, amqp.Publishing{MessageId: d.MessageId, Headers: headers, Body: d.Body})
	}
	s.broker.Drain()
}

func boundTo(name string, binding ladder.ExchangeBinding) ladder.ConsumerConfig {
	binding.Exchange = "events"
	return ladder.ConsumerConfig{Queue: name, Bindings: []ladder.ExchangeBinding{binding}}
}

func TestLaterCopiesForOneQueueFail(t *testing.T) {
	t.Parallel()
	office := queueFor("office", "invoice", "ship")
	twoKeys := []sentCopy{{body: "a", exchange: "events", to: "order.invoice"}, {body: "b", exchange: "events", to: "order.ship"}}
	for name, c := range map[string]struct {
		queue         ladder.ConsumerConfig
		copies        []sentCopy
		first, others string
	}{
		"with other bodies": {office, []sentCopy{{body: "a", to: "ship"}, {body: "b", to: "ship"}, {body: "c", to: "ship"}}, "a", "[b c]"},
		"with other headers": {
			office, []sentCopy{{body: "a", to: "ship", customer: "acme"}, {body: "a", to: "ship", customer: "globex"}}, "a", "[a]",
		},
		"with other delays":           {office, []sentCopy{{body: "a", to: "ship"}, {body: "a", to: "ship", delay: time.Hour}}, "a", "[a]"},
		"before the first":            {office, []sentCopy{{body: "a", to: "ship", delay: time.Hour}, {body: "b", to: "ship"}}, "a", "[b]"},
		"with one derived ID":         {office, []sentCopy{{body: "a", to: "ship", id: "x:17"}, {body: "b", to: "ship", id: "x:17"}}, "a", "[b]"},
		"for two destinations":        {office, []sentCopy{{body: "a", to: "invoice"}, {body: "b", to: "ship"}}, "a", "[b]"},
		"but not a repeat of a first": {office, []sentCopy{{body: "a", to: "invoice"}, {body: "b", to: "ship"}, {body: "a", to: "invoice"}}, "a", "[b]"},
		"through a topic exchange":    {boundTo("office", ladder.ExchangeBinding{Kind: "topic", Key: "order.*"}), twoKeys, "a", "[b]"},
		"through a fanout exchange":   {boundTo("office", ladder.ExchangeBinding{Kind: "fanout"}), twoKeys, "a", "[b]"},
		"through a headers exchange": {
			boundTo("office", ladder.ExchangeBinding{Kind: "headers", Arguments: map[string]any{"customer": "acme"}}),
			[]sentCopy{{body: "a", exchange: "events", customer: "acme"}, {body: "b", exchange: "events", customer: "acme"}},
			"a", "[b]",
		},
		"with other headers for one key": {
			boundTo("office", ladder.ExchangeBinding{Kind: "direct", Key: "ship"}),
			[]sentCopy{{body: "a", exchange: "events", to: "ship", customer: "acme"}, {body: "b", exchange: "events", to: "ship", customer: "globex"}},
			"a", "[b]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withCopySite(t, func(s *copySite) {
				s.receive(c.queue)
				s.sendInCalls(c.copies)
				assert.Equal(t, []string{c.first}, s.handled["office"])
				assert.Equal(t, c.others, fmt.Sprint(s.failed("office")))
			})
		})
	}
}

// The handler is called twice, and reverses the order.
func TestCopiesForDifferentQueuesTakeEffectOnce(t *testing.T) {
	t.Parallel()
	forCustomer := func(name string) ladder.ExchangeBinding {
		return ladder.ExchangeBinding{Kind: "headers", Arguments: map[string]any{"customer": name}}
	}
	for name, c := range map[string]struct {
		east, west ladder.ConsumerConfig
		copies     []sentCopy
	}{
		"by destination": {
			queueFor("east", "invoice", "refund"), queueFor("west", "ship", "return"),
			[]sentCopy{{body: "a", to: "invoice"}, {body: "b", to: "ship"}},
		},
		"by routing key": {
			boundTo("east", ladder.ExchangeBinding{Kind: "topic", Key: "*.invoice"}), boundTo("west", ladder.ExchangeBinding{Key: "#.ship"}),
			[]sentCopy{{body: "a", exchange: "events", to: "order.invoice"}, {body: "b", exchange: "events", to: "order.ship"}},
		},
		"by an empty routing key": {
			boundTo("east", ladder.ExchangeBinding{Key: "invoice"}), boundTo("west", ladder.ExchangeBinding{}),
			[]sentCopy{{body: "a", exchange: "events", to: "invoice"}, {body: "b", exchange: "events"}},
		},
		"by header": {
			boundTo("east", forCustomer("acme")), boundTo("west", forCustomer("globex")),
			[]sentCopy{{body: "a", exchange: "events", customer: "acme"}, {body: "b", exchange: "events", customer: "globex"}},
		},
		"by a destination and a routing key of one name": {
			queueFor("east", "ship"), boundTo("west", ladder.ExchangeBinding{Kind: "fanout"}),
			[]sentCopy{{body: "a", to: "ship"}, {body: "b", exchange: "events", to: "ship"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withCopySite(t, func(s *copySite) {
				s.receive(c.east)
				s.receive(c.west)
				s.sendInCalls(c.copies, []sentCopy{c.copies[1], c.copies[0]})
				assert.Equal(t, map[string][]string{"east": {"a"}, "west": {"b"}}, s.handled)
				assert.Empty(t, slices.Concat(s.failed("east"), s.failed("west")))
			})
		})
	}
}

func TestCopiesThatNeedNoFailure(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		calls [][]sentCopy
		want  []string
	}{
		"one that a second call changes": {[][]sentCopy{{{body: "a", to: "ship"}}, {{body: "b", to: "ship"}}}, []string{"a"}},
		"the same one twice":             {[][]sentCopy{{{body: "a", to: "ship"}, {body: "a", to: "ship"}}}, []string{"a"}},
		"with their own IDs": {
			[][]sentCopy{{{body: "a", to: "ship", id: "a:17"}, {body: "b", to: "ship", id: "b:17"}, {body: "c", to: "invoice"}}},
			[]string{"a", "b", "c"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withCopySite(t, func(s *copySite) {
				s.receive(queueFor("office", "invoice", "ship"))
				s.sendInCalls(c.calls...)
				assert.ElementsMatch(t, c.want, s.handled["office"])
				assert.Empty(t, s.failed("office"))
			})
		})
	}
}

func TestCopyReplacesOneThatWasNotPublished(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		s.receive(queueFor("office", "invoice", "ship"))
		closed := s.broker.PublisherWith(ladder.PublisherConfig{})
		require.NoError(t, closed.Close(s.t.Context()))
		s.run(func(ctx context.Context, d *ladder.Delivery) error {
			assert.Error(t, s.send(ctx, d, sentCopy{body: "too late", to: "ship", delay: 100_000 * time.Hour}))
			assert.Error(t, closed.Publish(ctx, "ship", d.Publishing()))
			assert.Error(t, closed.Publish(ctx, "invoice", d.Publishing()))
			return s.send(ctx, d, sentCopy{body: "a", to: "ship"})
		})
		assert.Equal(t, []string{"a"}, s.handled["office"])
	})
}

func TestCopiesNeedNotHaveTheHandlersContext(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		s.receive(queueFor("office", "ship"))
		other := s.t.Context()
		s.run(func(_ context.Context, d *ladder.Delivery) error {
			return errors.Join(s.send(other, d, sentCopy{body: "a", to: "ship"}), s.send(other, d, sentCopy{body: "b", to: "ship"}))
		})
		assert.Equal(t, []string{"b"}, s.failed("office"))
	})
}

func TestCopiesWithoutTheirHeaderAreDuplicates(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		s.receive(queueFor("office", "ship", "order.ship"))
		s.run(func(ctx context.Context, d *ladder.Delivery) error {
			msg := d.Publishing()
			delete(msg.Headers, "ladder.copies")
			batch := []ladder.Message{{Destination: "ship", Publishing: msg}, {Destination: "order.ship", Publishing: msg}}
			return s.broker.Publisher().PublishBatch(ctx, batch)
		})
		assert.Len(t, s.handled["office"], 1)
		assert.Empty(t, s.failed("office"))
	})
}

func TestDifferentCopiesFailBehindAQueueThatSkipsNoDuplicates(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		s.broker.Consume(queueFor("relay", "remind"), func(ctx context.Context, d *ladder.Delivery) error {
			return s.send(ctx, d, sentCopy{body: string(d.Body), to: "mail"})
		})
		s.receive(queueFor("mailer", "mail"))
		s.sendInCalls([]sentCopy{{body: "a", to: "remind"}, {body: "b", to: "remind"}})
		assert.Empty(t, s.failed("relay"))
		assert.Equal(t, []string{"a"}, s.handled["mailer"])
		assert.Equal(t, []string{"b"}, s.failed("mailer"))
	})
}

func TestCopiesThatHaveSharedAQueueCanPartAgain(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		s.broker.Consume(queueFor("office", "invoice", "ship"), func(ctx context.Context, d *ladder.Delivery) error {
			return s.send(ctx, d, sentCopy{body: string(d.Body), to: d.Destination + ".done"})
		})
		s.receive(queueFor("east", "invoice.done"))
		s.receive(queueFor("west", "ship.done"))
		s.sendInCalls([]sentCopy{{body: "a", to: "invoice"}, {body: "b", to: "ship"}})
		assert.Equal(t, map[string][]string{"east": {"a"}, "west": {"b"}}, s.handled)
	})
}

func TestDifferentCopiesForTheirOwnQueueFail(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		once := middleware.Deduplicate(new(laddertest.Claimer), nil)
		s.run(once(func(ctx context.Context, d *ladder.Delivery) error {
			if len(d.Body) > 0 {
				return s.record(ctx, d)
			}
			assert.NoError(t, s.send(ctx, d, sentCopy{body: "a", to: "paid"}))
			return s.send(ctx, d, sentCopy{body: "b", to: "paid"})
		}))
		assert.Equal(t, []string{"a"}, s.handled["orders"])
		assert.Len(t, s.broker.Failed("orders"), 1)
	})
}

// The handler is called twice, so each later copy is twice in the failed queue.
func TestFailedCopiesTakeEffectOnceAfterAReplay(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		s.receive(queueFor("office", "invoice", "ship"))
		sent := []sentCopy{{body: "a", to: "ship"}, {body: "b", to: "ship"}, {body: "b", to: "ship", delay: time.Hour}, {body: "c", to: "invoice"}}
		s.sendInCalls(sent, sent)
		require.Len(t, s.broker.Failed("office"), 6)
		s.replay("office")
		assert.ElementsMatch(t, []string{"a", "b", "b", "c"}, s.handled["office"])
		assert.Len(t, s.broker.Failed("office"), 6)
	})
}

func TestReplayedCopyIsNotSkippedInTheNextQueue(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		once := middleware.Deduplicate(new(laddertest.Claimer), nil)
		s.broker.Consume(queueFor("office", "invoice", "ship"), once(func(ctx context.Context, d *ladder.Delivery) error {
			return s.send(ctx, d, sentCopy{body: string(d.Body), to: "mail"})
		}))
		s.receive(queueFor("mailer", "mail"))
		s.sendInCalls([]sentCopy{{body: "a", to: "invoice"}, {body: "b", to: "ship"}})
		s.replay("office")
		assert.Equal(t, []string{"b"}, s.failed("mailer"))
		s.replay("mailer")
		assert.Equal(t, []string{"a", "b"}, s.handled["mailer"])
	})
}

// A handler may derive an ID from all of a copy.
func TestEachCallGetsTheSameCopy(t *testing.T) {
	t.Parallel()
	withCopySite(t, func(s *copySite) {
		var made []amqp.Publishing
		s.broker.Consume(queueFor("repeats", "repeated"), func(_ context.Context, d *ladder.Delivery) error {
			made = append(made, d.Publishing())
			return nil
		})
		s.broker.LoseAcks(1)
		require.NoError(t, s.broker.Publisher().Publish(s.t.Context(), "repeated", amqp.Publishing{}))
		s.broker.Drain()
		require.Len(t, made, 2)
		assert.Equal(t, made[0], made[1])
	})
}
