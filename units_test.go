//nolint:thelper // they are tests
package ladder_test

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// A unitLog is the log of a connection.
type unitLog struct{ text strings.Builder }

func (l *unitLog) connection() *ladder.Connection {
	return &ladder.Connection{URLs: []string{"amqp://localhost"}, Logger: slog.New(slog.NewTextHandler(&l.text, nil))}
}

// warned returns the durations in each line that warns of a missing unit.
func (l *unitLog) warned() (durations []string) {
	for line := range strings.Lines(l.text.String()) {
		if strings.Contains(line, "level=WARN") && strings.Contains(line, "may lack its unit") {
			_, named, _ := strings.Cut(line, "durations=")
			durations = append(durations, strings.Trim(named, "\"\n"))
		}
	}
	return durations
}

// rounded returns the attributes of each line that tells of a rounded delay.
func (l *unitLog) rounded() (attributes []string) {
	for _, found := range roundedLine.FindAllStringSubmatch(l.text.String(), -1) {
		attributes = append(attributes, found[1])
	}
	return attributes
}

var roundedLine = regexp.MustCompile(`level=INFO msg="[^"]*Config\.Unit[^"]*another ladder[^"]*" (.*)`)

// This test finds the fields by reflection, so that it also covers a new one.
func TestEachDurationOfAConfigurationNeedsItsUnit(t *testing.T) {
	t.Parallel()
	type configs struct {
		ladder     ladder.Config
		connection *ladder.Connection
		publisher  ladder.PublisherConfig
		consumer   ladder.ConsumerConfig
		backoff    ladder.ExponentialBackoff
	}
	consume := func(l *ladder.Ladder, c *configs) error {
		c.consumer.Connection = c.connection
		c.consumer.Queue = "work"
		c.consumer.Retry = &c.backoff
		_, err := ladder.NewConsumer(l, c.consumer)
		return err
	}
	create := func(_ *ladder.Ladder, c *configs) error {
		_, err := ladder.New(c.ladder)
		return err
	}
	publish := func(l *ladder.Ladder, c *configs) error {
		c.publisher.Connection = c.connection
		_, err := internals.NewPublisher(l, c.publisher, routing{})
		return err
	}
	for _, subject := range []struct {
		prefix string
		of     func(*configs) reflect.Value
		create func(*ladder.Ladder, *configs) error
	}{
		{"", func(c *configs) reflect.Value { return reflect.ValueOf(&c.ladder) }, create},
		{"Connection.", func(c *configs) reflect.Value { return reflect.ValueOf(c.connection) }, consume},
		{"", func(c *configs) reflect.Value { return reflect.ValueOf(&c.publisher) }, publish},
		{"", func(c *configs) reflect.Value { return reflect.ValueOf(&c.consumer) }, consume},
		{"RateLimit.", func(c *configs) reflect.Value { return reflect.ValueOf(&c.consumer.RateLimit) }, consume},
		{"Retry.", func(c *configs) reflect.Value { return reflect.ValueOf(&c.backoff) }, consume},
	} {
		for field := range subject.of(new(configs)).Type().Elem().Fields() {
			if !field.IsExported() || field.Type != reflect.TypeFor[time.Duration]() {
				continue
			}
			name := subject.prefix + field.Name
			createWith := func(d time.Duration) error {
				c := &configs{connection: new(unitLog).connection()}
				c.backoff.Initial = time.Nanosecond // so that any Max is valid
				subject.of(c).Elem().FieldByIndex(field.Index).SetInt(int64(d))
				return subject.create(small(t), c)
			}
			for _, short := range []time.Duration{2, 30, time.Millisecond - 1} {
				err := createWith(short)
				require.ErrorIs(t, err, ladder.ErrInvalidConfig, name)
				require.ErrorContains(t, err, name+" "+short.String())
			}
			assert.Equal(t, slices.Contains(canBeAtOnce, name), createWith(time.Nanosecond) == nil, name)
			assert.Equal(t, name != "Connection.Heartbeat", createWith(time.Millisecond) == nil, name)
		}
	}
}

var canBeAtOnce = []string{"MaxHoldingDelay", "ShutdownTimeout", "LateAfter", "Retry.Initial", "Retry.Max"}

func TestEachStepNeedsItsUnit(t *testing.T) {
	t.Parallel()
	create := func(policy ladder.RetryPolicy) error {
		_, err := ladder.NewConsumer(small(t), ladder.ConsumerConfig{Connection: new(unitLog).connection(), Queue: "work", Retry: policy})
		return err
	}
	require.NoError(t, create(ladder.FixedSteps{0, time.Nanosecond, time.Millisecond}))
	require.ErrorIs(t, create(&ladder.FixedSteps{60}), ladder.ErrInvalidConfig)
	assert.EqualError(t, create(ladder.FixedSteps{time.Second, 600}), ladder.ErrInvalidConfig.Error()+
		": Retry[1] 600ns: must be at least 1ms; a plain number means nanoseconds, so give it a unit, as in 600 * time.Second")
}

// handleAll consumes 20 messages. The handler returns the result at its first call for each.
func handleAll(t *testing.T, b *laddertest.Broker, config ladder.ConsumerConfig, result error) {
	config.Queue = "work"
	seen := map[string]bool{}
	b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
		if seen[d.MessageId] {
			return nil
		}
		seen[d.MessageId] = true
		return result
	})
	for i := range 20 {
		b.Enqueue("work", amqp.Publishing{MessageId: fmt.Sprint(i)})
	}
	b.Drain()
	assert.Len(t, seen, 20)
}

func TestConsumerWarnsOnceOfMissingUnits(t *testing.T) {
	t.Parallel()
	const least = time.Millisecond
	for name, c := range map[string]struct {
		config ladder.ConsumerConfig
		result error
		want   []string
	}{
		"RetryAfter":     {ladder.ConsumerConfig{}, fmt.Errorf("locked: %w", ladder.RetryAfter(60)), []string{"RetryAfter 60ns"}},
		"UnavailableFor": {ladder.ConsumerConfig{}, ladder.UnavailableFor(errTest, 5), []string{"UnavailableFor 5ns"}},

		"1 ns for none": {ladder.ConsumerConfig{ShutdownTimeout: 1, LateAfter: 1}, nil, nil},
		"zero":          {ladder.ConsumerConfig{Retry: ladder.FixedSteps{0}}, ladder.RetryAfter(0), nil},
		"negative":      {ladder.ConsumerConfig{LateAfter: -1}, ladder.RetryAfter(-1), nil},
		"milliseconds":  {ladder.ConsumerConfig{HandlerTimeout: least}, ladder.RetryAfter(least), nil},
		"jitter":        {ladder.ConsumerConfig{Retry: ladder.ExponentialBackoff{Initial: least, Jitter: 1}}, errTest, nil},
	} {
		laddertest.Run(t, small(t), func(t *testing.T, b *laddertest.Broker) {
			var log unitLog
			c.config.Connection = log.connection()
			handleAll(t, b, c.config, c.result)
			assert.Equal(t, c.want, log.warned(), name)
		})
	}
}

// A Mux chooses the last delay so that it ends an hour after the message was due.
func TestDelayOfAMuxLacksNoUnit(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, small(t), func(t *testing.T, b *laddertest.Broker) {
		var log unitLog
		b.Consume(ladder.ConsumerConfig{Connection: log.connection(), Queue: "work", Destinations: []string{"new"}}, ladder.Mux{}.Handle)
		require.NoError(t, b.Publisher().Publish(t.Context(), "new", amqp.Publishing{}))
		time.Sleep(time.Hour - time.Microsecond)
		b.Drain()
		assert.Contains(t, log.text.String(), "the Mux has no handler for a destination")
		assert.Empty(t, log.warned())
	})
}

func TestPublisherWarnsOnceOfMissingUnits(t *testing.T) {
	t.Parallel()
	single := func(delay time.Duration) func(context.Context, *ladder.Publisher) error {
		return func(ctx context.Context, p *ladder.Publisher) error {
			return p.PublishDelayed(ctx, "work", delay, amqp.Publishing{})
		}
	}
	for name, c := range map[string]struct {
		publish func(context.Context, *ladder.Publisher) error
		want    []string
	}{
		"a delay": {single(300), []string{"delay 300ns"}},
		"a batch": {func(ctx context.Context, p *ladder.Publisher) error {
			return p.PublishBatch(ctx, []ladder.Message{{Destination: "work"}, {Destination: "work", Delay: 5}, {Destination: "work", Delay: 6}})
		}, []string{"delay 5ns"}},

		"no delay":      {single(0), nil},
		"negative":      {single(-300), nil},
		"a millisecond": {single(time.Millisecond), nil},
		"an instant": {func(ctx context.Context, p *ladder.Publisher) error {
			return p.PublishAt(ctx, "work", time.Now().Add(300), amqp.Publishing{})
		}, nil},
		"an instant in a batch": {func(ctx context.Context, p *ladder.Publisher) error {
			return p.PublishBatch(ctx, []ladder.Message{{Destination: "work", At: time.Now().Add(300)}})
		}, nil},
	} {
		laddertest.Run(t, small(t), func(t *testing.T, b *laddertest.Broker) {
			var log unitLog
			p := b.PublisherWith(ladder.PublisherConfig{Connection: log.connection()})
			for range 3 {
				require.NoError(t, c.publish(t.Context(), p))
			}
			assert.Equal(t, c.want, log.warned(), name)
		})
	}
}

func TestPublisherTellsOnceOfRounding(t *testing.T) {
	t.Parallel()
	const half = time.Second / 2
	for name, c := range map[string]struct {
		config ladder.Config
		delay  time.Duration
		want   []string
	}{
		"a millisecond": {ladder.Config{}, time.Millisecond, []string{`destination=work given="delay 1ms" unit=1s`}},
		"half a unit":   {ladder.Config{}, half, []string{`destination=work given="delay 500ms" unit=1s`}},
		"a long unit":   {ladder.Config{Unit: time.Minute, Levels: 4}, time.Second, []string{`destination=work given="delay 1s" unit=1m0s`}},

		"over half a unit":    {ladder.Config{}, half + 1, nil},
		"under a millisecond": {ladder.Config{}, time.Millisecond - 1, nil},
		"no delay":            {ladder.Config{}, 0, nil},
		"holding queues":      {ladder.Config{MaxHoldingDelay: time.Minute}, half, nil},
	} {
		laddertest.Run(t, mustLadder(t, c.config), func(t *testing.T, b *laddertest.Broker) {
			var log unitLog
			p := b.PublisherWith(ladder.PublisherConfig{Connection: log.connection()})
			require.NoError(t, p.PublishAt(t.Context(), "work", time.Now().Add(c.delay), amqp.Publishing{}))
			assert.Empty(t, log.rounded(), "an instant")
			require.NoError(t, p.PublishBatch(t.Context(), []ladder.Message{{Destination: "work", Delay: c.delay}}))
			assert.Equal(t, c.want, log.rounded(), name)
			require.NoError(t, p.PublishDelayed(t.Context(), "work", c.delay, amqp.Publishing{}))
			assert.Equal(t, c.want, log.rounded(), name)
		})
	}
}

func TestRoundingAndAMissingUnitHaveALineEach(t *testing.T) {
	t.Parallel()
	for _, delays := range [][]time.Duration{{time.Millisecond, 60}, {60, time.Millisecond}} {
		laddertest.Run(t, small(t), func(t *testing.T, b *laddertest.Broker) {
			var log unitLog
			p := b.PublisherWith(ladder.PublisherConfig{Connection: log.connection()})
			for _, delay := range delays {
				require.NoError(t, p.PublishDelayed(t.Context(), "work", delay, amqp.Publishing{}))
			}
			assert.Len(t, log.rounded(), 1)
			assert.Len(t, log.warned(), 1)
		})
	}
}

func TestConsumerTellsOnceOfRounding(t *testing.T) {
	t.Parallel()
	const short = 100 * time.Millisecond
	line := func(name string) []string { return []string{`queue=work given="` + name + ` 100ms" unit=1s`} }
	type ownPolicy struct{ ladder.FixedSteps }
	for name, c := range map[string]struct {
		policy ladder.RetryPolicy
		result error
		want   []string
	}{
		"RetryAfter":           {nil, fmt.Errorf("locked: %w", ladder.RetryAfter(short)), line("RetryAfter")},
		"a backoff":            {ladder.ExponentialBackoff{Initial: short}, ladder.RetryAfter(short), line("Retry.Initial")},
		"pointer to a backoff": {&ladder.ExponentialBackoff{Initial: short}, nil, line("Retry.Initial")},
		"steps":                {ladder.FixedSteps{short, short}, errTest, line("Retry[0]")},
		"pointer to steps":     {&ladder.FixedSteps{short}, nil, line("Retry[0]")},

		"jitter":          {ladder.ExponentialBackoff{Jitter: 1}, errTest, nil},
		"a later step":    {ladder.FixedSteps{time.Second, short}, errTest, nil},
		"one attempt":     {ladder.ExponentialBackoff{Initial: short, MaxAttempts: 1}, nil, nil},
		"a user's policy": {ownPolicy{ladder.FixedSteps{short}}, errTest, nil},
		"UnavailableFor":  {nil, ladder.UnavailableFor(errTest, short), nil},
	} {
		laddertest.Run(t, mustLadder(t, ladder.Config{}), func(t *testing.T, b *laddertest.Broker) {
			var log unitLog
			handleAll(t, b, ladder.ConsumerConfig{Connection: log.connection(), Retry: c.policy}, c.result)
			assert.Equal(t, c.want, log.rounded(), name)
		})
	}
}
