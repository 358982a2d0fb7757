package ladder

import (
	"cmp"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/holding"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/wire"
)

// provenPacker returns a packer whose first connection had a good echo. Unless config has a limit,
// all delays may wait in holding queues.
func provenPacker(t *testing.T, config Config) *builder {
	t.Helper()
	config.MaxHoldingDelay = cmp.Or(config.MaxHoldingDelay, math.MaxInt64)
	l, err := New(config)
	require.NoError(t, err)
	p := &holding.Prober{Decision: holding.NewDecision(l.String(), false, slog.New(slog.DiscardHandler))}
	p.RecordProbe(1, nil)
	return &builder{ladder: l, maxBytes: defaultMaxMessageBytes, prober: p}
}

// write returns a message as a connection would write it now.
func write(t *testing.T, out *outgoing, generation uint64) amqp.Publishing {
	t.Helper()
	require.NoError(t, out.validationErr)
	require.NoError(t, out.Fit(confirm.Peer{Generation: generation}))
	var err error
	out.Exchange, out.Key, err = out.Route()
	require.NoError(t, err)
	out.Attempts++
	_, msg := out.Stamp(out.Key)
	return msg
}

func TestHeldMessageOnTheWire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := provenPacker(t, Config{Levels: 4, Slack: 1})
		now := time.Now().UnixMilli()
		out := p.build(t.Context(), Message{Destination: "123456789", Delay: 1500*time.Millisecond + 1}, nil)
		for _, rest := range []int{1501, 501} {
			msg := write(t, out, 1)
			assert.Equal(t, "ladder.4x1s.hold-6", out.Exchange, "the CRC-32 of this destination is 0xCBF43926")
			assert.Equal(t, "0.0.0.1.123456789", out.Key, "only an undelayed message has a key of zeros")
			e := out.event(nil)
			assert.Equal(t, []any{true, -1, 1}, []any{e.Held, e.Level, e.Hops})
			assert.Equal(t, amqp.Table{"x-opt-delivery-time": now + 1501, "ladder-not-before": now + 1500}, msg.Headers)
			assert.Equal(t, strconv.Itoa(rest), msg.Expiration)
			time.Sleep(time.Second)
		}
	})
}

func TestMaxHoldingDelayDividesDelays(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := provenPacker(t, Config{MaxHoldingDelay: time.Minute, Slack: 1})
		for delay, held := range map[time.Duration]bool{0: false, 2 * time.Second: true, time.Minute: true, time.Minute + 1: false, time.Hour: false} {
			messages := map[string]*outgoing{
				"delay":   p.build(t.Context(), Message{Destination: "work", Delay: delay}, nil),
				"instant": p.build(t.Context(), Message{Destination: "work", At: time.Now().Add(delay)}, nil),
				"retry":   p.rebuild(t.Context(), new(amqp.Delivery), "work", time.Now().Add(delay), amqp.Table{}),
			}
			time.Sleep(time.Second) // the wait for a connection must not change the choice
			for kind, out := range messages {
				write(t, out, 1)
				isNew := kind != "retry"
				assert.Equal(t, held && isNew, out.isHeld(), "%s of %v", kind, delay)
			}
		}
	})
}

// An expiration would make a message leave a level early, and a delivery time late.
func TestOtherRoutesHaveNoExpirationAndNoDeliveryTime(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		delay      time.Duration
		generation uint64
		between    func(*outgoing)
		exchange   string
	}{
		"a new connection":      {time.Minute, 2, func(*outgoing) {}, "level-05"},
		"a trial login":         {time.Minute, 0, func(*outgoing) {}, "level-05"},
		"refused":               {time.Minute, 1, func(out *outgoing) { out.Avoid(ErrNacked) }, "level-05"},
		"due meanwhile":         {time.Minute, 1, func(*outgoing) { time.Sleep(time.Minute) }, "delivery"},
		"longer than ten years": {maxTTL + time.Millisecond, 1, func(*outgoing) {}, "level-28"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				p := provenPacker(t, Config{Levels: 29})
				users := amqp.Publishing{Headers: amqp.Table{"x-opt-delivery-time": time.Now().Add(time.Second)}}
				out := p.build(t.Context(), Message{Destination: "work", Delay: c.delay, Publishing: users}, nil)
				write(t, out, 1)
				c.between(out)
				msg := write(t, out, c.generation)
				assert.Equal(t, "ladder.29x1s."+c.exchange, out.Exchange)
				assert.Empty(t, msg.Expiration)
				assert.NotContains(t, msg.Headers, "x-opt-delivery-time")
			})
		})
	}
}

// TestBCCKeysMatchNoBinding compares with the topology. A match would make a retry early, or
// double it.
func TestBCCKeysMatchNoBinding(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	kept := 0
	for range 3000 {
		l, err := New(Config{Levels: 1 + r.IntN(6)})
		require.NoError(t, err)
		words := make([]string, r.IntN(8))
		for i := range words {
			words[i] = []string{"0", "1", "order", "order", "", "*"}[r.IntN(6)]
		}
		key, way := strings.Join(words, "."), append([]string{l.delivery}, l.levels[:r.IntN(len(l.levels)+1)]...)
		out := &outgoing{ladder: l, original: originalProperties{keys: []string{key}}, Exchange: way[len(way)-1]}
		if len(out.bccKeys()) == 0 {
			continue
		}
		kept++
		bound, err := l.BindingKey("order")
		require.NoError(t, err)
		for _, b := range append(l.Topology().Bindings, Binding{Source: l.delivery, Key: bound}) {
			require.False(t, slices.Contains(way, b.Source) && pattern.Matches(b.Key, key), "%q from %s matches %+v", key, out.Exchange, b)
		}
	}
	assert.Greater(t, kept, 500)
}

// A message on its own channel waits for the confirm of the one before, so such retries are slow.
func TestRetriesShareAChannelOnceTheirPermissionIsProven(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	for name, c := range map[string]struct {
		origin wire.Origin
		user   string
	}{
		"original routing key": {origin: wire.Origin{Routed: true, Exchange: "shop", RoutingKey: "order.created"}},
		"another's UserId":     {user: "sender"},
	} {
		b := &builder{ladder: l, maxBytes: defaultMaxMessageBytes}
		retry := func(result error) (ownChannel bool) {
			headers := amqp.Table{}
			c.origin.AddTo(headers)
			out := b.rebuild(t.Context(), &amqp.Delivery{UserId: c.user}, "work", time.Now().Add(time.Minute), headers)
			write(t, out, 1)
			require.False(t, b.permissions.recordResult(out, result, slog.New(slog.DiscardHandler)))
			return out.Alone
		}
		assert.True(t, retry(ErrNacked), name)
		assert.True(t, retry(nil), "%s: a nack proves nothing", name)
		assert.False(t, retry(nil), name)
	}
}
