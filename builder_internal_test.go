package ladder

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/wire"
)

// A recordingSender prepares each message as a connection does, and records the result.
type recordingSender struct {
	confirm.Sender
	peer     confirm.Peer
	refusals []error // the answers to the next messages; all later ones are confirmed
	sent     []confirm.Message
}

func (s *recordingSender) Send(_ context.Context, m *confirm.Message) (err error) {
	if err := m.Path.Fit(s.peer); err != nil {
		return err
	}
	if m.Exchange, m.Key, err = m.Path.Route(); err != nil {
		return err
	}
	written := *m
	written.Key, written.Publishing = m.Path.Stamp(m.Key)
	s.sent = append(s.sent, written)
	if len(s.refusals) > 0 {
		err, s.refusals = s.refusals[0], s.refusals[1:]
	}
	return err
}

func (s *recordingSender) last() confirm.Message { return s.sent[len(s.sent)-1] }

// recordedPublisher returns a publisher for a ladder of four levels, which logs in as "me".
func recordedPublisher(t *testing.T, config Config) (*Publisher, *recordingSender) {
	t.Helper()
	config.Levels = 4
	l, err := New(config)
	require.NoError(t, err)
	sender := &recordingSender{peer: confirm.Peer{User: "me", Version: "4.3.6"}}
	connection := &Connection{Logger: slog.New(slog.DiscardHandler)}
	p, err := internals{}.NewPublisher(l, PublisherConfig{Connection: connection}, sender)
	require.NoError(t, err)
	return p, sender
}

// move sends one message as an operator does, and returns it with its results.
func move(t *testing.T, p *Publisher, m wire.Republished) (wire.Republished, error) {
	t.Helper()
	messages := []wire.Republished{m}
	errs := internals{}.Republish(t.Context(), p, nil, messages)
	return messages[0], errs[0]
}

// thirdAttempt returns a retry of a message that first had the routing keys "order" and "audit".
func thirdAttempt() *amqp.Delivery {
	headers := amqp.Table{HeaderDestination: "order", HeaderAttempt: int64(3)}
	origin := wire.Origin{Destination: "order", Routed: true, Exchange: "shop", RoutingKey: "order", CC: []string{"audit"}}
	origin.AddTo(headers)
	return &amqp.Delivery{RoutingKey: "order", Headers: headers}
}

func TestWhichMessagesAskToCarryTheirDestination(t *testing.T) {
	t.Parallel()
	p, _ := recordedPublisher(t, Config{})
	retryOf := func(destination string) *amqp.Delivery {
		return &amqp.Delivery{Headers: amqp.Table{HeaderDestination: destination}}
	}
	retries := p.ladder.RetryDestination("work")
	for name, c := range map[string]struct {
		message wire.Republished
		key     string
	}{
		"moved":                     {wire.Republished{Delivery: new(amqp.Delivery), Destination: "mail"}, "mail"},
		"moved retry":               {wire.Republished{Delivery: retryOf("mail"), Destination: retries}, "mail"},
		"retry with its first keys": {wire.Republished{Delivery: thirdAttempt(), Destination: retries}, ""},
		"too long for a key":        {wire.Republished{Delivery: retryOf(strings.Repeat("x", 256)), Destination: retries}, ""},
		"only a retry destination":  {wire.Republished{Delivery: new(amqp.Delivery), Destination: retries}, ""},
		"for an exchange":           {wire.Republished{Delivery: new(amqp.Delivery), Destination: entry.ExchangeAddress("shop")}, ""},
		"parked":                    {wire.Republished{Delivery: new(amqp.Delivery), Destination: "mail", Target: wire.ToParking}, ""},
	} {
		out := p.builder.rebuildForOperator(t.Context(), c.message)
		assert.Equal(t, c.key, out.destinationKey, name)
		assert.Equal(t, c.key != "", out.WantsBCC, name)
	}
}

func TestWhereAnOperatorsMessageGoes(t *testing.T) {
	t.Parallel()
	const prefix = "ladder.4x1s."
	shop := entry.ExchangeAddress("shop")
	for name, c := range map[string]struct {
		message       wire.Republished
		exchange, key string
		cc, bcc       []any
	}{
		"ladder, without the operator's slack": {
			message:  wire.Republished{Destination: "work"},
			exchange: prefix + "level-02", key: "0.1.1.1.work", bcc: []any{"order", "audit"},
		},
		"ladder, with a margin": {
			message:  wire.Republished{Destination: "work", Margin: 2 * time.Second},
			exchange: prefix + "level-03", key: "1.0.0.1.work", bcc: []any{"order", "audit"},
		},
		"ladder, with a margin beyond the horizon": {
			message:  wire.Republished{Destination: "work", Margin: time.Hour},
			exchange: prefix + "level-03", key: "1.1.1.1.work", bcc: []any{"order", "audit"},
		},
		"ladder, for an exchange": {
			message:  wire.Republished{Destination: shop},
			exchange: prefix + "level-02", key: "order", cc: []any{"0.1.1.1." + shop},
		},
		"parking": {
			message:  wire.Republished{Target: wire.ToParking, Destination: "work"},
			exchange: prefix + "level-00", key: "work",
		},
		"parking, for an exchange": {
			message:  wire.Republished{Target: wire.ToParking, Destination: shop},
			exchange: prefix + "level-00", key: "order", cc: []any{shop},
		},
		"stopped": {
			message:  wire.Republished{Target: wire.ToStopped, Destination: "work"},
			exchange: prefix + "stopped", key: "0.0.0.0.work",
		},
		"stopped, for an exchange": {
			message:  wire.Republished{Target: wire.ToStopped, Destination: shop},
			exchange: prefix + "stopped", key: "order", cc: []any{"0.0.0.0." + shop},
		},
		"queue whose name is no valid destination": {
			message: wire.Republished{Target: wire.ToQueue, Destination: "order", Queue: "jobs.#"},
			key:     "jobs.#",
		},
		"queue, through a replay exchange": {
			message:  wire.Republished{Target: wire.ToQueue, Destination: "order", Queue: "jobs", Exchange: "replay"},
			exchange: "replay", key: "order", bcc: []any{"audit"},
		},
		"queue, without the ladder's headers": {
			message: wire.Republished{Target: wire.ToQueue, Queue: "jobs", Exchange: "replay", Bare: true},
			key:     "jobs",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, sender := recordedPublisher(t, Config{Slack: 1})
			m := c.message
			m.Delivery, m.Received = thirdAttempt(), thirdAttempt()
			m.NotBefore = time.Now().Add(7 * time.Second)
			m, err := move(t, p, m)
			require.NoError(t, err, name)

			sent := sender.last()
			headers := sent.Publishing.Headers
			assert.Equal(t, c.exchange, m.SentTo, name)
			assert.Equal(t, c.key, sent.Key, name)
			assert.ElementsMatch(t, c.cc, headers["CC"], name)
			assert.ElementsMatch(t, c.bcc, headers["BCC"], name)
			assert.Equal(t, !m.Bare, headers[HeaderNotBefore] == m.NotBefore.UnixMilli(), name)
			assert.Equal(t, m.Target != wire.ToQueue, headers[HeaderAttempt] == int64(3), "%s: only a replay starts afresh", name)
			assert.Equal(t, m.Target == wire.ToStopped, sent.NackIsFinal, name)
			assert.Equal(t, p.builder.setup, sent.Setup, "%s: a user's exchange need not exist", name)
			assert.Zero(t, sent.Publishing.Timestamp, name)
			assert.Empty(t, wire.PublishedID(&amqp.Delivery{MessageId: sent.Publishing.MessageId}), "%s: the ID is a placeholder", name)
		})
	}
}

func TestOperatorsMessageWithoutADueTimeIsDueNow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, sender := recordedPublisher(t, Config{})
		_, err := move(t, p, wire.Republished{Delivery: thirdAttempt(), Destination: "work"})
		require.NoError(t, err)
		assert.Equal(t, time.Now().UnixMilli(), sender.last().Publishing.Headers[HeaderNotBefore])
	})
}

func TestKeyThatLooksLikeADelayIsNotParked(t *testing.T) {
	t.Parallel()
	p, _ := recordedPublisher(t, Config{})
	const key = "a.b.c.1"
	for _, destination := range []string{key, entry.ExchangeAddress("shop")} {
		_, err := move(t, p, wire.Republished{Delivery: &amqp.Delivery{RoutingKey: key}, Target: wire.ToParking, Destination: destination})
		assert.ErrorContains(t, err, "would take word 4 for a bit", destination)
	}
}

func TestInvalidMessageIsNamedAndNotSent(t *testing.T) {
	t.Parallel()
	p, sender := recordedPublisher(t, Config{})
	ctx := t.Context()
	msg := amqp.Publishing{MessageId: "m"}
	for rule, err := range map[string]error{
		"WithSlack -1s":        p.Publish(ctx, "work", msg, WithSlack(-time.Second)),
		"At is in the year 0":  p.PublishAt(ctx, "work", time.Time{}, msg),
		"At is in the year -4": p.PublishAt(ctx, "work", time.Time{}.AddDate(-5, 0, 0), msg),
		"both Delay 1s and At": p.PublishBatch(ctx, []Message{{Destination: "work", Delay: time.Second, At: time.Now(), Publishing: msg}}),
		`UserId "other"`:       p.Publish(ctx, "work", amqp.Publishing{MessageId: "m", UserId: "other"}),
	} {
		var failed *PublishError
		require.ErrorAs(t, err, &failed, rule)
		assert.ErrorIs(t, err, ErrInvalidMessage, rule)
		assert.ErrorContains(t, err, rule)
		assert.Equal(t, "work", failed.Destination, rule)
		assert.Equal(t, "m", failed.MessageID, rule)
	}
	assert.Empty(t, sender.sent)
}

func TestOptionsChangeTheRemainingDelay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, _ := recordedPublisher(t, Config{})
		for key, opts := range map[string][]PublishOption{
			"0.1.1.0.work": nil,
			"0.1.1.1.work": {internals{}.WholeDelay()},
			"1.0.0.0.work": {WithSlack(2 * time.Second)},
		} {
			out := p.builder.build(t.Context(), Message{Destination: "work", Delay: 7 * time.Second}, opts)
			time.Sleep(time.Second)
			write(t, out, 1)
			assert.Equal(t, key, out.Key)
		}
	})
}

func TestTimerChoosesAnExchangeForEachMessage(t *testing.T) {
	t.Parallel()
	p, _ := recordedPublisher(t, Config{})
	build := func(exchange string) *outgoing {
		split := internals{}.SplitDestinations(func(string) (string, string) { return exchange, "order" })
		return p.builder.build(t.Context(), Message{Destination: "stored"}, []PublishOption{split})
	}
	out := build("shop")
	write(t, out, 1)
	assert.Equal(t, "0.0.0.0."+entry.ExchangeAddress("shop"), out.Key)
	assert.Equal(t, p.builder.setupFor("shop"), out.Setup)
	assert.ErrorIs(t, build(strings.Repeat("e", 128)).validationErr, ErrInvalidDestination)
}

func TestPriorityNeverMakesAMessageLate(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		version   string
		queueType QueueType
		allowed   bool
	}{{"3.10.8", Quorum, true}, {"4.0.5", Quorum, false}, {"4.0.5", Classic, true}, {"4.3.6", Quorum, true}} {
		p, sender := recordedPublisher(t, Config{QueueType: c.queueType})
		sender.peer.Version = c.version
		err := p.Publish(t.Context(), "work", amqp.Publishing{Priority: 5})
		assert.Equal(t, !c.allowed, errors.Is(err, ErrInvalidMessage), "%v: a new message is refused", c)

		_, err = move(t, p, wire.Republished{Delivery: &amqp.Delivery{Priority: 5}, Destination: "work"})
		require.NoError(t, err)
		assert.Equal(t, c.allowed, sender.last().Publishing.Priority == 5, "%v: a received message is repaired", c)

		failed := &amqp.Delivery{Priority: 5}
		_, err = move(t, p, wire.Republished{Delivery: failed, Received: failed, Target: wire.ToQueue, Queue: "jobs"})
		require.NoError(t, err)
		assert.EqualValues(t, 5, sender.last().Publishing.Priority, "%v: a replay passes no level", c)
	}
}

// Without the check, such a message would get the route of a shorter delay, and be early.
func TestDelayIsCheckedAgainAfterTheClockWasSetBack(t *testing.T) {
	t.Parallel()
	p, _ := recordedPublisher(t, Config{})
	p.builder.exchange = "shop"
	for key, c := range map[string]struct {
		setBack time.Duration
		err     error
	}{"order": {time.Hour, ErrDelayTooLong}, "order.1": {10 * time.Second, ErrInvalidDestination}} {
		synctest.Test(t, func(t *testing.T) {
			out := p.builder.build(t.Context(), Message{Destination: key, At: time.Now()}, nil)
			write(t, out, 1)
			out.notBefore = out.notBefore.Add(c.setBack)
			_, _, err := out.Route()
			assert.ErrorIs(t, err, c.err, key)
		})
	}
}

type tracingObserver struct{ NopObserver }

func (tracingObserver) Publishing(ctx context.Context, m OutgoingMessage) context.Context {
	m.Headers["trace"] = m.Destination
	return ctx
}

func TestWhoAddsHeadersToWhichMessage(t *testing.T) {
	t.Parallel()
	l, err := New(Config{Format: FormatNServiceBusV2})
	require.NoError(t, err)
	b := &builder{ladder: l, maxBytes: defaultMaxMessageBytes, observer: tracingObserver{}}
	fresh := write(t, b.build(t.Context(), Message{Destination: "work"}, nil), 1)
	assert.Equal(t, "work", fresh.Headers["trace"])
	assert.Contains(t, fresh.Headers, nsbDelay)

	retry := write(t, b.rebuild(t.Context(), new(amqp.Delivery), "work", time.Now(), amqp.Table{}), 1)
	assert.NotContains(t, retry.Headers, "trace")
	assert.Contains(t, retry.Headers, nsbDelay)

	failed := write(t, b.rebuildForQueue(t.Context(), new(amqp.Delivery), "work.failed", nil), 1)
	assert.Empty(t, failed.Headers)
}

func TestReplayDropsOnlyADeadlineThatHasPassedAndOnlyIfAllowed(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		left                 time.Duration
		allowExpired, isKept bool
	}{
		{left: -time.Hour, allowExpired: true},
		{left: 0, allowExpired: true},
		{left: time.Millisecond, allowExpired: true, isKept: true},
		{left: -time.Hour, isKept: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, sender := recordedPublisher(t, Config{})
			deadline := time.Now().Add(c.left).UnixMilli()
			failed := thirdAttempt()
			failed.Headers[HeaderDeadline] = deadline
			failed.Headers[headerExpiryApplies] = false
			m := wire.Republished{Delivery: failed, Received: failed, Target: wire.ToQueue, Queue: "jobs", AllowExpired: c.allowExpired}
			_, err := move(t, p, m)
			require.NoError(t, err)

			headers := sender.last().Publishing.Headers
			assert.Equal(t, c.isKept, headers[HeaderDeadline] == deadline, c)
			assert.NotContains(t, headers, headerExpiryApplies, "consumers must enforce the deadline again")
		})
	}
}
