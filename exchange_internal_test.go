package ladder

import (
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/wire"
)

func exchangeBuilder(t *testing.T, config Config) *builder {
	t.Helper()
	p := provenPacker(t, config)
	p.exchange = "shop.events"
	return p
}

func TestMessageForAnExchangeOnTheWire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := exchangeBuilder(t, Config{Levels: 4})
		// The first connection uses holding queues, and the second one the levels.
		for generation, bits := range map[uint64]string{1: "0.0.0.1.", 2: "0.1.0.1."} {
			for _, key := range []string{"order.expired", ""} {
				out := p.build(t.Context(), Message{Destination: key, Delay: 5 * time.Second}, nil)
				write(t, out, generation)
				sentKey, msg := out.Stamp(out.Key)
				assert.Equal(t, key, sentKey)
				assert.Equal(t, []any{bits + "ladder-exchange~shop~events"}, msg.Headers["CC"])
				assert.Equal(t, generation == 1, out.isHeld())

				e := out.event(nil)
				assert.Equal(t, []string{"shop.events", key}, []string{e.Exchange, e.Destination})
				assert.EqualValues(t, generation, e.Hops)
			}
		}
	})
}

func TestInvalidExchanges(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		config         Config
		exchange, rule string
	}{
		{Config{QueueType: Classic}, "events", "quorum queues"},
		{Config{Format: FormatCelery}, "events", `in the format "ladder"`},
		{Config{}, strings.Repeat("e", 128), "1 to 127 bytes"},
		{Config{Name: strings.Repeat("n", 128)}, strings.Repeat("e", 100), "1 to 99 bytes"},
		{Config{}, "a~b", `must not contain "~"`},
		{Config{}, "a\nb", "control characters"},
		{Config{}, "a\xff", "UTF-8"},
		{Config{}, "événements", "begin with an ASCII"},
		{Config{}, "..", "one or two dots"},
		{Config{}, "amq.default", "default exchange"},
		{Config{}, "ladder.25x1s.journal", "must not belong to a ladder"},
		{Config{}, "other.8x1s.delivery", "must not belong to a ladder"},
	} {
		l, err := New(c.config)
		require.NoError(t, err)
		_, err = newPublisher(l, PublisherConfig{Exchange: c.exchange}, nil)
		require.ErrorIs(t, err, ErrInvalidConfig)
		require.ErrorContains(t, err, c.rule)
	}
}

func TestKeysForAnExchange(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	p := exchangeBuilder(t, Config{})
	for _, c := range []struct {
		key   string
		delay time.Duration
		rule  string
	}{
		{"", 388 * day, ""},
		{"a..#.10.größe", 388 * day, ""},
		{strings.Repeat("k", 255), day, ""},
		{"user.1.deleted", 97 * day, ""},
		{"user.1.deleted", 98 * day, "would take word 2 for a bit of the delay"},
		{strings.Repeat("k", 256), 0, "at most 255 bytes"},
		{"\xff", 0, "UTF-8"},
		{"order.*", 0, `no word may be "*"`},
		{strings.Repeat("a.", 25), 0, "at most 25 words"},
	} {
		err := p.build(t.Context(), Message{Destination: c.key, Delay: c.delay}, nil).validationErr
		if c.rule == "" {
			require.NoError(t, err)
			continue
		}
		require.ErrorIs(t, err, ErrInvalidDestination)
		require.ErrorContains(t, err, c.rule)
	}
}

// Slack must not lift a message into a level that reads its key. Legacy ladders have a
// chain of exchanges, whose bindings match more keys.
func TestAcceptedKeysMatchNoLevel(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, random := exchangeBuilder(t, Config{Levels: 6, Slack: 1}), rand.New(rand.NewPCG(8, 5))
		l := p.ladder
		matches := func(key string, units uint64) bool {
			for k := 0; units>>k != 0; k++ {
				for _, b := range append(l.directBindings(k), l.chainBindings(k)...) {
					if pattern.Matches(b.Key, key) {
						return true
					}
				}
			}
			return false
		}
		for range 3000 {
			words := make([]string, random.IntN(7))
			for i := range words {
				words[i] = []string{"0", "1", "a", "b", "", "#"}[random.IntN(6)]
			}
			key, units := strings.Join(words, "."), random.Uint64N(64)
			out := p.build(t.Context(), Message{Destination: key, Delay: time.Duration(units) * time.Second}, nil)
			require.Equal(t, matches(key, units), out.validationErr != nil, "key %q, %d units", key, units)
			if out.validationErr == nil {
				write(t, out, 2)
				sent, _, err := l.ParseKey(out.Key)
				require.NoError(t, err)
				require.GreaterOrEqual(t, sent, units)
				require.False(t, matches(key, sent), "key %q, %d units with slack", key, sent)
			}
		}
	})
}

func TestAnExchangesAddressIsNoDestination(t *testing.T) {
	t.Parallel()
	out := provenPacker(t, Config{}).build(t.Context(), Message{Destination: "ladder-exchange~shop~events"}, nil)
	require.ErrorIs(t, out.validationErr, ErrInvalidDestination)
	require.ErrorContains(t, out.validationErr, `Exchange to "shop.events"`)
}

func TestPublisherDropsOnlyItsOwnCC(t *testing.T) {
	t.Parallel()
	p := provenPacker(t, Config{})
	build := func(cc ...any) *outgoing {
		return p.build(t.Context(), Message{Destination: "mail", Publishing: amqp.Publishing{Headers: amqp.Table{"CC": cc}}}, nil)
	}
	assert.NotContains(t, write(t, build("0.1.ladder-exchange~events"), 1).Headers, "CC")
	require.ErrorIs(t, build("0.1.ladder-exchange~events", "audit").validationErr, ErrInvalidMessage)
}

// A routing key must not make the consumer trust headers, or be taken apart like a ladder's key.
func TestDeliveryFromAnExchangeOfAnyLadder(t *testing.T) {
	t.Parallel()
	l := provenPacker(t, Config{Levels: 2}).ladder
	for _, prefix := range []string{"ladder.2x1s", "other.9x1m"} {
		for _, key := range []string{"", "ladder-retry.mail", "0.1.created"} {
			name, cc := prefix+".level-entry-exchange.shop.events", "0.1.ladder-exchange~shop~events"
			death := wire.Death{Queue: name, Exchange: prefix + ".delivery", RoutingKeys: []string{key, cc}}
			headers := amqp.Table{"CC": []any{cc}, "x-death": []any{death.Table()}, HeaderAttempt: int64(7), "own": "kept"}
			d, origin := l.parse(amqp.Delivery{Exchange: name, RoutingKey: key, Headers: headers})
			want, wantOrigin := l.parse(amqp.Delivery{Exchange: "shop.events", RoutingKey: key, Headers: amqp.Table{"own": "kept"}})
			assert.Equal(t, want, d)
			assert.Equal(t, wantOrigin, origin)
			assert.Len(t, headers, 4, "the caller's headers stay as they are")
		}
	}
}
