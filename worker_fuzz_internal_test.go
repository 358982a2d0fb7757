package ladder

import (
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

// FuzzAnyDelivery takes a delivery through receiving, deciding and republishing. Nothing may panic,
// the delivery must be settled once, and a message that has failed must be stored.
func FuzzAnyDelivery(f *testing.F) {
	ladders := laddersOfEachFormat(f)
	for seed := range 50 {
		f.Add(seededChoices(seed))
	}
	f.Fuzz(func(t *testing.T, choices []byte) { checkAnyDelivery(t, ladders, choices) })
}

// TestAnyDelivery runs the many seeds that would fill the output of FuzzAnyDelivery.
func TestAnyDelivery(t *testing.T) {
	t.Parallel()
	ladders := laddersOfEachFormat(t)
	var seed int
	t.Cleanup(func() { t.Log("the last seed is", seed) })
	for seed = range 3000 {
		checkAnyDelivery(t, ladders, seededChoices(seed))
	}
}

func seededChoices(seed int) []byte {
	var key [32]byte
	copy(key[:], strconv.Itoa(seed))
	choices := make([]byte, 512)
	_, _ = rand.NewChaCha8(key).Read(choices)
	return choices
}

func laddersOfEachFormat(tb testing.TB) (ladders []*Ladder) {
	tb.Helper()
	short := Config{Levels: 3, Unit: time.Millisecond, Slack: 0.5}
	for _, config := range []Config{{}, short, {Format: FormatCelery}, {Format: FormatNServiceBusV2}} {
		l, err := New(config)
		require.NoError(tb, err)
		ladders = append(ladders, l)
	}
	return ladders
}

func checkAnyDelivery(t *testing.T, ladders []*Ladder, choices []byte) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &chooser{rest: choices}
		l := pick(c, ladders...)
		peer := confirm.Peer{
			User:      "guest",
			Version:   pick(c, "4.3.6", "4.0.5"),
			FrameSize: pick(c, defaultFrame, smallestFrame),
		}
		trial := newDeliveryTrial(t, l, peer, chooseConsumer(c), chooseResult(c))
		step := pick(c, trial.handle, pick(c, trial.handle, trial.deferForKey, trial.moveToBack))
		raw := newOddDeliveries(c, l).delivery(peer.FrameSize)
		if receivedSize(&raw) <= peer.FrameSize { // a session would remove the largest headers
			step(raw)
		}
	})
}

func chooseConsumer(c *chooser) ConsumerConfig {
	endless := ExponentialBackoff{MaxAttempts: -1, Max: math.MaxInt64, Jitter: 1}
	return ConsumerConfig{
		MaxAge: pick(c, 0, time.Minute, math.MaxInt64),
		Retry:  pick[RetryPolicy](c, nil, endless, FixedSteps{math.MaxInt64, 0}),
		Key:    pick(c, nil, func(d *Delivery) string { return d.CorrelationId }),
	}
}

// chooseResult returns a result of a handler.
func chooseResult(c *chooser) error {
	err := errors.New("out of stock")
	wait := pick(c, 0, time.Second, math.MaxInt64, math.MinInt64)
	return pick(c, Permanent(err), err, nil, RetryAfter(wait), UnavailableFor(err, wait))
}

// Random bytes would rarely spell a header that the library reads. The code below therefore lets a
// fuzzer's bytes choose among meaningful names and odd values.

// A chooser makes decisions by a fuzzer's bytes. When they are used up, it takes the first choice.
type chooser struct{ rest []byte }

// bytes returns the next n bytes, padded with zeros.
func (c *chooser) bytes(n int) []byte {
	taken := make([]byte, n)
	c.rest = c.rest[copy(taken, c.rest):]
	return taken
}

// below returns a number from 0 to n-1. n must be at most 256.
func (c *chooser) below(n int) int { return int(c.bytes(1)[0]) % n }

func (c *chooser) oneIn(n int) bool { return c.below(n) == n-1 }

func pick[T any](c *chooser, choices ...T) T { return choices[c.below(len(choices))] }

const (
	smallestFrame    = 4096 // AMQP allows no smaller one
	maxOddTableDepth = 2
)

// oddHeaders has the names that the library or RabbitMQ reads, and two that nobody does.
var oddHeaders = []string{
	"own", "x-own", "x-death", "x-death", "CC", "BCC", "x-delivery-count", "x-amqp-1.0-properties",
	"x-stream-filter-value", "eta", nsbDelay, nsbTimeSent, nsbRetriedAt,
	HeaderNotBefore, HeaderAttempt, HeaderDestination, HeaderFirstDue, HeaderExpires, headerExpiryApplies,
	HeaderFailureReason, HeaderFailureQueue, HeaderFailureKey, HeaderFailureFirst, HeaderFailureLast,
	headerFailed, headerUntried, wire.HeaderDeferred, wire.HeaderHandledIn, wire.HeaderOrigin, originalsHeader,
}

// oddDeliveries makes deliveries that amqp091-go could have read, but that anybody has published.
type oddDeliveries struct {
	*chooser
	texts []string
}

func newOddDeliveries(c *chooser, l *Ladder) oddDeliveries {
	address := entry.ExchangeAddress("shop")
	return oddDeliveries{chooser: c, texts: []string{
		"", trialQueue, "mail", "a.b", "0.1", "*", "#", "\xff", strings.Repeat("x", table.MaxShortString),
		"expired", "amqp-1.0", directReplyTo, "0", "9999999999",
		"2026-12-09 22:15:04:123456 Z", "9999-12-31T23:59:59Z", "0001-01-01T00:00:00Z",
		l.delivery, l.levels[0], l.prefix + entry.Infix + "." + trialQueue, entry.OfExchange(l.prefix, "shop").Queue(),
		"other.25x1s.delivery", "other.0x1s.delivery", "other" + wire.ReplayInfix + "x",
		"other.99999999999999999999x1s.delivery", "other.4611686018427387904x1s.level-01",
		address, l.route(0, address).Key, l.route(1, "mail").Key, l.route(3, l.RetryDestination(trialQueue)).Key,
	}}
}

// delivery returns a delivery, whose headers can be too large for a frame of the given size.
func (o oddDeliveries) delivery(frameSize int) amqp.Delivery {
	d := amqp.Delivery{
		Exchange:      pick(o.chooser, "", o.text()),
		RoutingKey:    pick(o.chooser, trialQueue, o.text()),
		Redelivered:   o.oneIn(2),
		Headers:       o.headers(0),
		ContentType:   o.text(),
		CorrelationId: o.text(),
		MessageId:     pick(o.chooser, "", o.text()),
		ReplyTo:       o.replyTo(),
		Type:          o.text(),
		UserId:        pick(o.chooser, "", "", o.text()),
		Expiration:    pick(o.chooser, "", "", "0", "315360000000"),
		Timestamp:     pick(o.chooser, time.Time{}, o.time()),
		Priority:      uint8(o.number()),
		Body:          []byte("body"),
	}
	if o.oneIn(8) {
		fillFrame(&d, frameSize-o.below(64))
	}
	return d
}

func (o oddDeliveries) replyTo() string {
	if text := o.text(); text != directReplyTo {
		return text
	}
	return directReplyTo + ".g1h2" // the broker adds the address of the publisher's channel
}

// text returns a short string.
func (o oddDeliveries) text() string {
	if o.oneIn(16) {
		return string(o.bytes(o.below(48)))
	}
	return pick(o.chooser, o.texts...)
}

func (o oddDeliveries) longText() string {
	return strings.Repeat(pick(o.chooser, "y", "\xff"), pick(o.chooser, table.MaxShortString+1, 3000))
}

func (o oddDeliveries) number() int64 {
	if o.oneIn(8) {
		return int64(binary.BigEndian.Uint64(o.bytes(8)))
	}
	now := time.Now()
	return pick(o.chooser, 0, 1, -1, 2, 10, 255, 256, math.MaxInt32, math.MaxInt64, math.MinInt64,
		now.UnixMilli(), now.Add(-time.Hour).UnixMilli(), now.Add(time.Hour).UnixMilli(), now.UnixNano(), time.Time{}.UnixMilli())
}

func (o oddDeliveries) time() time.Time { return time.Unix(o.number(), 0) }

func (o oddDeliveries) decimal() amqp.Decimal {
	return amqp.Decimal{Scale: uint8(o.number()), Value: int32(o.number())}
}

func (o oddDeliveries) keys() []any {
	keys := make([]any, o.below(3))
	for i := range keys {
		keys[i] = o.text()
	}
	return keys
}

func (o oddDeliveries) deaths() []any {
	deaths := make([]any, o.below(4))
	for i := range deaths {
		deaths[i] = amqp.Table{
			"queue":        o.text(),
			"exchange":     o.text(),
			"reason":       o.text(),
			"count":        o.number(),
			"time":         o.time(),
			"routing-keys": o.keys(),
		}
	}
	return deaths
}

func (o oddDeliveries) origin() amqp.Table {
	return amqp.Table{
		"destination": pick(o.chooser, trialQueue, "mail", o.text()),
		"exchange":    o.text(),
		"routing-key": o.text(),
		"cc":          o.keys(),
		"user":        o.text(),
		"proof":       o.text(),
		"priority":    o.number(),
		"deaths":      o.deaths(),
	}
}

func (o oddDeliveries) originals(depth int) amqp.Table {
	originals := amqp.Table{}
	if o.oneIn(32) {
		for i := range table.MaxElements - 1 {
			originals[strconv.Itoa(i)] = nil
		}
	}
	name := pick(o.chooser, "ladder-reply-to", "ladder-type", pick(o.chooser, oddHeaders...))
	originals[name] = o.anyValue(depth)
	return originals
}

func (o oddDeliveries) headers(depth int) amqp.Table {
	headers := amqp.Table{}
	for range o.below(8) {
		name := pick(o.chooser, oddHeaders...)
		if o.oneIn(16) {
			name = o.text()
		}
		headers[name] = o.valueOf(name, depth)
	}
	return headers
}

// valueOf returns a header's value, which usually has the right type.
func (o oddDeliveries) valueOf(name string, depth int) any {
	if o.oneIn(4) {
		return o.anyValue(depth)
	}
	switch name {
	case "x-death":
		return o.deaths()
	case "CC", "BCC":
		return o.keys()
	case wire.HeaderOrigin:
		return o.origin()
	case originalsHeader:
		return o.originals(depth)
	}
	if o.oneIn(2) {
		return o.number()
	}
	return o.text()
}

func (o oddDeliveries) anyValue(depth int) any {
	if depth < maxOddTableDepth && o.oneIn(8) {
		return o.headers(depth + 1)
	}
	value := pick(o.chooser,
		func() any { return nil },
		func() any { return o.text() },
		func() any { return o.longText() },
		func() any { return o.number() },
		func() any { return o.time() },
		func() any { return o.keys() },
		func() any { return o.bytes(o.below(4)) },
		func() any { return float64(o.number()) }, // RabbitMQ delivers no NaN
		func() any { return o.decimal() },
		func() any { return slices.Repeat([]any{o.decimal()}, 20) }, // as text, they can outgrow a frame
	)
	return value()
}
