package ladder

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/poison"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

const (
	trialQueue      = "orders"
	defaultFrame    = 128 << 10
	directReplyTo   = "amq.rabbitmq.reply-to"
	originalsHeader = "ladder-originals"
)

// fillFrame adds a header, so that the properties and headers of a delivery have the given size.
func fillFrame(d *amqp.Delivery, size int) {
	d.Headers["filler"] = ""
	d.Headers["filler"] = strings.Repeat("f", max(size-receivedSize(d), 0))
}

// receivedSize returns the size of the frame with a delivery's properties and headers.
func receivedSize(d *amqp.Delivery) int {
	msg := wire.PublishingOf(d)
	msg.Headers = d.Headers
	return wire.FrameSize(&msg)
}

// A deliveryTrial is a consumer's worker without a broker, for one delivery.
type deliveryTrial struct {
	t       *testing.T
	worker  consume.Worker
	sender  strictSender
	settled settlementCounter
	handled bool // the handler has returned nil
}

func newDeliveryTrial(t *testing.T, l *Ladder, peer confirm.Peer, config ConsumerConfig, result error) *deliveryTrial {
	t.Helper()
	trial := &deliveryTrial{t: t, sender: strictSender{t: t, peer: peer}}
	config.Queue = trialQueue
	config.Connection = &Connection{Logger: slog.New(panicDetector{t}), Observer: NopObserver{}}
	publisher, err := internals{}.NewPublisher(l, PublisherConfig{Connection: config.Connection}, &trial.sender)
	require.NoError(t, err)
	handler := func(_ context.Context, d *Delivery) error {
		d.Publishing()
		trial.handled = result == nil
		return result
	}
	trial.worker, _, err = internals{}.NewWorker(l, config, handler, publisher)
	require.NoError(t, err)
	t.Cleanup(trial.worker.Gate.Stop)
	return trial
}

// lifetimes returns contexts that end, because a worker would try forever to store a message.
func (r *deliveryTrial) lifetimes() consume.Lifetimes {
	ctx, cancel := context.WithTimeout(r.t.Context(), 5*time.Second)
	r.t.Cleanup(cancel)
	return consume.Lifetimes{Running: ctx, Channel: ctx, Sending: ctx, Handling: ctx}
}

func (r *deliveryTrial) handle(raw amqp.Delivery) {
	raw.Acknowledger = &r.settled
	r.worker.Handle(r.lifetimes().Running, raw)
	r.requireAcknowledged()
}

func (r *deliveryTrial) deferForKey(raw amqp.Delivery) {
	raw.Acknowledger = &r.settled
	r.worker.Receive(&raw, poison.Suspicion{}).Defer(r.lifetimes(), time.Minute, consume.ForKey)
	r.requireAcknowledged()
}

// moveToBack accepts a requeue, because the message has not failed, and is handled later.
func (r *deliveryTrial) moveToBack(raw amqp.Delivery) {
	raw.Acknowledger = &r.settled
	r.worker.Receive(&raw, poison.Suspicion{}).MoveToBack(r.lifetimes())
	if r.settled == (settlementCounter{requeues: 1}) {
		require.Empty(r.t, r.sender.stored)
	} else {
		r.requireAcknowledged()
	}
}

func (r *deliveryTrial) requireAcknowledged() {
	require.Equal(r.t, settlementCounter{acks: 1}, r.settled, "the last refusal: %v", r.sender.refusal)
	if r.handled {
		require.Empty(r.t, r.sender.stored)
	} else {
		require.Len(r.t, r.sender.stored, 1)
	}
}

type settlementCounter struct{ acks, requeues, rejects int }

func (s *settlementCounter) Ack(uint64, bool) error {
	s.acks++
	return nil
}

func (s *settlementCounter) Nack(tag uint64, _, requeue bool) error { return s.Reject(tag, requeue) }

func (s *settlementCounter) Reject(_ uint64, requeue bool) error {
	if requeue {
		s.requeues++
	} else {
		s.rejects++
	}
	return nil
}

// A strictSender fails the test if it gets a message that a broker or a reader would refuse.
type strictSender struct {
	confirm.Sender
	t       *testing.T
	peer    confirm.Peer
	stored  []amqp.Publishing
	refusal error // the last error of Fit or Route
}

func (s *strictSender) Send(_ context.Context, m *confirm.Message) (err error) {
	if err = m.Path.Fit(s.peer); err == nil {
		m.Exchange, m.Key, err = m.Path.Route()
	}
	if err != nil {
		s.refusal = err
		return err
	}
	key, msg := m.Path.Stamp(m.Key)
	s.check(m.Exchange, key, &msg)
	s.stored = append(s.stored, msg)
	return nil
}

func (s *strictSender) check(exchange, key string, msg *amqp.Publishing) {
	shortStrings := []string{
		exchange, key, msg.ContentType, msg.ContentEncoding, msg.CorrelationId, msg.ReplyTo,
		msg.Expiration, msg.MessageId, msg.Type, msg.UserId, msg.AppId,
	}
	bcc, _ := msg.Headers["BCC"].([]any)
	for _, key := range bcc {
		shortStrings = append(shortStrings, fmt.Sprint(key))
	}
	for _, text := range shortStrings {
		require.LessOrEqual(s.t, len(text), table.MaxShortString)
	}
	require.NotEqual(s.t, directReplyTo, msg.ReplyTo, "RabbitMQ accepts it only on a channel that consumes replies")
	require.NoError(s.t, msg.Headers.Validate())
	require.LessOrEqual(s.t, len(msg.Headers), table.MaxElements)
	for name, value := range msg.Headers {
		if _, err := new(table.Copier).Entry(name, value); err != nil {
			require.Fail(s.t, "a header is invalid", err.Error())
		}
	}
	require.LessOrEqual(s.t, wire.FrameSize(msg), s.peer.FrameSize)
}

// A panicDetector is a slog.Handler that fails the test if a line has a stack. The worker recovers
// from panics in callbacks, which would otherwise hide ours in a retry policy or in a Delivery.
type panicDetector struct{ t *testing.T }

func (panicDetector) Enabled(context.Context, slog.Level) bool { return true }
func (d panicDetector) WithAttrs([]slog.Attr) slog.Handler     { return d }
func (d panicDetector) WithGroup(string) slog.Handler          { return d }

func (d panicDetector) Handle(_ context.Context, line slog.Record) error {
	for attribute := range line.Attrs {
		if attribute.Key == "stack" {
			assert.Fail(d.t, "a panic was recovered", "%s\n%s", line.Message, attribute.Value)
		}
	}
	return nil
}
