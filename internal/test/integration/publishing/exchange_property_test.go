package publishing_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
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
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

var (
	firstExchangeSeed = flag.Uint64("seed", 0, "the first seed of TestExchangeRoutesLikeADirectPublish")
	exchangeSeeds     = flag.Uint64("seeds", 5, "the number of seeds of TestExchangeRoutesLikeADirectPublish")
)

// TestExchangeRoutesLikeADirectPublish draws exchanges, bindings and messages. It publishes each
// message both through the ladder and directly, and compares the deliveries.
func TestExchangeRoutesLikeADirectPublish(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(testing.TB, string){"levels": brokertest.UseLevels, "holding": brokertest.UseHolding} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.MustLadder(t, fixture.WithHolding(ladder.Config{Unit: 10 * time.Millisecond, Levels: 6})), brokertest.VHost(t)
			use(t, url)
			var observed fixture.Outcomes
			connection := fixture.Patient(url)
			connection.Observer = &observed
			fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: connection}) // keeps it open
			for i := range *exchangeSeeds {
				seed := *firstExchangeSeed + i
				t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
					r := routingTrial{exchangeSite: newExchangeSite(t, l, url), random: rand.New(rand.NewPCG(seed, 0))}
					r.drawTopology(seed)
					r.run(fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: connection, Exchange: r.exchanges[0]}))
				})
			}
			events, _ := observed.Seen()
			assert.Equal(t, name == "holding", slices.ContainsFunc(events, func(e ladder.PublishEvent) bool { return e.Held }))
		})
	}
}

// A routingTrial is the run of one seed.
type routingTrial struct {
	exchangeSite
	random                  *rand.Rand
	exchanges, queues, keys []string // messages are published to the first exchange
}

func (r *routingTrial) oneOf(choices ...string) string { return choices[r.random.IntN(len(choices))] }

func (r *routingTrial) drawKey() string {
	words := make([]string, 1+r.random.IntN(1+r.random.IntN(r.ladder.Config().Levels+1)))
	for i := range words {
		words[i] = r.oneOf("order", "order", "events", "shop", "", "0", "1", "01", "#", "größe", "注文", "a b")
	}
	key := strings.Join(words, ".")
	switch r.random.IntN(20) {
	case 0, 1:
		return key + strings.Repeat("x", 255-len(key))
	case 2:
		return key + ".*"
	}
	return key
}

// drawPattern returns a binding key for a topic exchange. It avoids the documented patterns that
// also match the ladder's key, except for "#".
func (r *routingTrial) drawPattern() string {
	for {
		words := strings.Split(r.oneOf(r.keys...), ".")
		for i, word := range words {
			words[i] = r.oneOf(word, word, "*", "#")
		}
		pattern := strings.Join(words, ".")
		hasLiteral := slices.ContainsFunc(words, func(word string) bool { return !slices.Contains([]string{"#", "*", "0", "1"}, word) })
		tooShort := !slices.Contains(words, "#") && len(words) <= r.ladder.Config().Levels
		valid := len(pattern) <= 255 && strings.Count(pattern, "#") <= 2 // RabbitMQ 4.3 refuses more
		if valid && (pattern == "#" || hasLiteral || tooShort) {
			return pattern
		}
	}
}

func (r *routingTrial) drawHeaders() amqp.Table {
	return amqp.Table{"region": r.oneOf("north", "south"), r.oneOf("size", "weight"): r.random.Int32N(2)}
}

// drawTopology declares exchanges and queues. Bindings and alternate exchanges can form cycles.
func (r *routingTrial) drawTopology(seed uint64) {
	r.keys = []string{"", "0", "order.0", "order.0.shop", "order.1.shop"}
	for range 12 {
		r.keys = append(r.keys, r.drawKey())
	}
	for i := range 4 {
		r.exchanges = append(r.exchanges, fmt.Sprintf(r.oneOf("events-%d-%d", "shop.events.%d.%d", "%d.%d.order", "a:b..%d_%d."), seed, i))
		r.queues = append(r.queues, fmt.Sprintf("queue-%d-%d", seed, i))
		_, err := r.ch.QueueDeclare(r.queues[i], true, false, false, false, nil)
		require.NoError(r.t, err)
	}
	all := []string{"topic", "direct", "fanout", "headers", "topic"}
	kinds := []string{all[seed%uint64(len(all))], r.oneOf(all...), r.oneOf(all...), r.oneOf(all...)}
	for i, exchange := range r.exchanges {
		var arguments amqp.Table
		if r.random.IntN(2) == 0 {
			arguments = amqp.Table{"alternate-exchange": r.oneOf(r.exchanges[1:]...)}
		}
		r.t.Logf("%s exchange %s %v", kinds[i], exchange, arguments)
		require.NoError(r.t, r.ch.ExchangeDeclare(exchange, kinds[i], true, false, false, false, arguments))
	}
	for range 14 {
		i := max(0, r.random.IntN(len(kinds)+2)-2) // half of the bindings belong to the first exchange
		r.drawBinding(r.exchanges[i], kinds[i])
	}
}

func (r *routingTrial) drawBinding(exchange, kind string) {
	key, arguments := r.oneOf(r.keys...), amqp.Table{}
	switch kind {
	case "topic":
		key = r.drawPattern()
	case "headers":
		arguments = r.drawHeaders()
		arguments["x-match"] = r.oneOf("all", "any")
	}
	bind, target := r.ch.QueueBind, r.oneOf(r.queues...)
	if r.random.IntN(4) == 0 {
		bind, target = r.ch.ExchangeBind, r.oneOf(r.exchanges...)
	}
	r.t.Logf("%s -> %s with %q %v", exchange, target, key, arguments)
	require.NoError(r.t, bind(target, key, exchange, false, arguments))
}

// longestDelay applies the rules of PublisherConfig.Exchange. It is negative for a forbidden key.
func (r *routingTrial) longestDelay(key string) time.Duration {
	config, words, longest := r.ladder.Config(), strings.Split(key, "."), r.ladder.Horizon()
	if len(words) > config.Levels || slices.Contains(words, "*") {
		return -1
	}
	for i, word := range words {
		if word == "0" || word == "1" {
			longest = config.Unit<<(config.Levels-1-i) - config.Unit
		}
	}
	return longest
}

// publish draws a message and a way to publish it. Unless the publisher refuses the key, publish
// also sends the message directly. It returns the due time.
func (r *routingTrial) publish(p *ladder.Publisher, id string) time.Time {
	key, msg := r.oneOf(r.keys...), amqp.Publishing{MessageId: id, Type: "delayed", Headers: r.drawHeaders()}
	longest, delay := r.longestDelay(key), time.Duration(r.random.Int64N(int64(r.ladder.Horizon())))
	if r.random.IntN(4) > 0 {
		delay = min(delay, max(longest, 0))
	}
	var opts []ladder.PublishOption
	if r.random.IntN(2) == 0 {
		opts = append(opts, ladder.WithSlack(time.Duration(r.random.Int64N(int64(r.ladder.Horizon())))))
	}
	var err error
	ctx, start := testwait.Context(r.t), time.Now()
	switch r.random.IntN(7) {
	case 0:
		delay, err = 0, p.Publish(ctx, key, msg)
	case 1, 2:
		err = p.PublishAt(ctx, key, start.Add(delay), msg, opts...)
	case 3, 4:
		err = p.PublishDelayed(ctx, key, delay, msg, opts...)
	default:
		err = p.PublishBatch(ctx, []ladder.Message{{Destination: key, Delay: delay, Publishing: msg}}, opts...)
	}
	if delay <= longest || !errors.Is(err, ladder.ErrInvalidDestination) {
		require.NoError(r.t, err, "key %q, delay %v", key, delay)
		msg.Type = "direct"
		require.True(r.t, r.publishDirectly(r.exchanges[0], key, msg))
	}
	return start.Add(delay).Truncate(time.Millisecond)
}

func (r *routingTrial) run(p *ladder.Publisher) {
	got, due := r.collect(r.queues...), make([]time.Time, 60)
	for i := range due {
		due[i] = r.publish(p, strconv.Itoa(i))
	}
	want := describeRouted(r.flush(got, r.queues...), "direct")
	complete := testwait.Poll(testwait.Limit, func() bool { return len(describeRouted(got.List(), "delayed")) >= len(want) })
	assert.True(r.t, complete, brokertest.LostOrEarly+"not all have arrived")
	r.awaitStragglers(p)

	all := r.flush(got, r.queues...)
	assert.ElementsMatch(r.t, want, describeRouted(all, "delayed"))
	for _, a := range all {
		if a.Type == "delayed" {
			assert.False(r.t, a.At.Before(due[fixture.NumberOf(a.Delivery)]), brokertest.LostOrEarly+"message %s", a.MessageId)
		}
	}
	assert.Zero(r.t, r.parked())
	r.t.Log(len(want), "deliveries")
}

// awaitStragglers waits for a last message with the longest delay, so that wrong copies of earlier
// messages have time to arrive.
func (r *routingTrial) awaitStragglers(p *ladder.Publisher) {
	queue, headers := r.queues[0]+"-last", amqp.Table{"last": true}
	_, err := r.ch.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(r.t, err)
	require.NoError(r.t, r.ch.QueueBind(queue, "last", r.exchanges[0], false, headers))
	require.NoError(r.t, p.PublishDelayed(testwait.Context(r.t), "last", r.ladder.Horizon(), amqp.Publishing{Headers: headers}))
	r.collect(queue).WaitFor(r.t, 1)
}

// describeRouted returns a line for each arrival that has the given Type property.
func describeRouted(arrivals []fixture.Arrival, messageType string) (lines []string) {
	for _, a := range arrivals {
		if a.Type == messageType {
			lines = append(lines, fmt.Sprintf("message %s from %s with key %q in %s", a.MessageId, a.Exchange, a.RoutingKey, a.From))
		}
	}
	return lines
}
