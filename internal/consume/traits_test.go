package consume

import (
	"math"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/gate"
)

func TestDeliveryLimitOfAQueue(t *testing.T) {
	t.Parallel()
	const never = math.MaxInt64
	limited := func(limit int) declare.QueueInfo {
		return declare.QueueInfo{Arguments: amqp.Table{"x-delivery-limit": int64(limit)}}
	}
	plain := declare.QueueInfo{Arguments: amqp.Table{}}
	for name, c := range map[string]struct {
		info             declare.QueueInfo
		version          string
		reset, nearLimit int64
		requeueIsFree    bool
	}{
		"no default limit":  {plain, "3.10.8", 10, never, false},
		"nacks count":       {plain, "4.0.5", 10, never, false},
		"the default limit": {plain, "4.3.6", 10, 9, true},
		"unknown arguments": {declare.QueueInfo{}, "4.3.6", 10, 1, true},
		"the lowest limit":  {limited(0), "4.3.6", 1, 0, true},
		"a low limit":       {limited(6), "4.3.6", 3, 2, true},
		"a high limit":      {limited(100), "4.3.6", 10, 9, true},
		"a negative limit":  {limited(-1), "4.3.6", 10, 9, true},
		"a classic queue":   {declare.QueueInfo{Classic: true}, "4.0.5", 10, never, true},
	} {
		s := newSubscription(newQueueTraits(c.info, c.version, new(Config)), prefetchPlan{})
		assert.Equal(t, c.reset, s.poison.ResetCount(), name)
		assert.Equal(t, c.nearLimit, s.nearLimitCount, name)
		assert.Equal(t, c.requeueIsFree, s.requeueIsFree(new(amqp.Delivery)), name)
	}
}

func TestDeliveryCountRevealsAQuorumQueueThatSeemsClassic(t *testing.T) {
	t.Parallel()
	info := declare.QueueInfo{Classic: true, Arguments: amqp.Table{declare.SingleActive: true}}
	on := func(version string) *subscription {
		return newSubscription(newQueueTraits(info, version, new(Config)), prefetchPlan{})
	}
	counted := amqp.Table{"x-delivery-count": int64(1)}
	for name, c := range map[string]struct {
		raw    amqp.Delivery
		quorum bool
	}{
		"a first delivery":               {amqp.Delivery{}, false},
		"a classic queue's redelivery":   {amqp.Delivery{Redelivered: true}, false},
		"a count that a publisher wrote": {amqp.Delivery{Headers: counted}, false},
		"a quorum queue's redelivery":    {amqp.Delivery{Redelivered: true, Headers: counted}, true},
	} {
		assert.Equal(t, !c.quorum, on("4.0.5").requeueIsFree(&c.raw), name)
		assert.True(t, on("4.3.6").requeueIsFree(&c.raw), name)
		assert.Equal(t, c.quorum, on("4.3.6").isNearLimit(&job{raw: c.raw}), name)
	}
}

func TestMessageThatMayBePastTheLimitIsNeverRequeued(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		limit, count int64
		needsCopy    bool
	}{
		"a low count":         {limit: 20, count: 9},
		"past the limit":      {limit: 20, count: 21, needsCopy: true},
		"past a low limit":    {limit: 2, count: 3, needsCopy: true},
		"past a hidden limit": {limit: declare.NoDeliveryLimit, count: 11, needsCopy: true},
	} {
		info := declare.QueueInfo{Arguments: amqp.Table{"x-delivery-limit": c.limit}}
		traits := newQueueTraits(info, "4.3.6", new(Config))
		j := &job{raw: amqp.Delivery{Redelivered: true, Headers: amqp.Table{"x-delivery-count": c.count}}}
		assert.Equal(t, c.needsCopy, traits.needsCopy(j), name)
		assert.Equal(t, !c.needsCopy, traits.requeueIsFree(&j.raw), name)
	}
}

func TestPrefetchSuitsTheQueueAndTheRate(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for name, c := range map[string]struct {
		info         declare.QueueInfo
		passive      bool
		interval     time.Duration
		prefetch     int
		oneShot      bool
		wait, window time.Duration
	}{
		"no rate":                {prefetch: 100, wait: 20 * s, window: 3 * s},
		"a high rate":            {interval: s / 1000, prefetch: 100, wait: 20 * s, window: 3 * s},
		"a low rate":             {interval: s / 5, prefetch: 5, wait: 20 * s, window: 3 * s},
		"rare permits":           {interval: 4 * s, prefetch: 1, oneShot: true, wait: 20 * s, window: 3 * s},
		"a temporary queue":      {info: declare.QueueInfo{Temporary: true}, interval: 4 * s, prefetch: 10, wait: 20 * s, window: 3 * s},
		"a classic queue":        {info: declare.QueueInfo{Classic: true}, interval: s, prefetch: 1, wait: 20 * s, window: 3 * s},
		"passive, classic queue": {info: declare.QueueInfo{Classic: true}, passive: true, interval: s, prefetch: 10, wait: 20 * s, window: 3 * s},
		"passive, quorum queue":  {passive: true, interval: s, prefetch: 1, wait: 20 * s, window: 3 * s},
		"a single active consumer": {
			info:     declare.QueueInfo{Arguments: amqp.Table{declare.SingleActive: true}},
			interval: s / 5, prefetch: 15, wait: 20 * s, window: 15 * s,
		},
		"a short consumer timeout": {
			info:     declare.QueueInfo{Arguments: amqp.Table{declare.SingleActive: true, "x-consumer-timeout": int64(12_000)}},
			interval: s / 5, prefetch: 10, wait: 4 * s, window: 3 * s,
		},
	} {
		g := gate.New(gate.Config{Interval: c.interval, Alone: true})
		subscriber := &Subscriber{config: Config{Gate: g, Prefetch: 100, Concurrency: 10, Passive: c.passive}, maxPermitWait: defaultMaxPermitWait}
		got := subscriber.planPrefetch(newQueueTraits(c.info, "4.3.6", &subscriber.config))
		assert.Equal(t, c.prefetch, got.prefetch, name)
		assert.Equal(t, c.oneShot, got.oneShot, name)
		assert.Equal(t, c.wait, got.maxPermitWait, name)
		assert.Equal(t, c.window, got.maxPrefetchWindow, name)
	}
}

func TestOnlyAKnownOrderIsWorthHigherCounts(t *testing.T) {
	t.Parallel()
	resetCount := func(arguments amqp.Table, config Config) int64 {
		return newQueueTraits(declare.QueueInfo{Arguments: arguments}, "4.3.6", &config).poison.ResetCount()
	}
	singleActive := amqp.Table{declare.SingleActive: true}
	assert.EqualValues(t, 15, resetCount(singleActive, Config{Concurrency: 1}))
	assert.EqualValues(t, 10, resetCount(singleActive, Config{Concurrency: 2}))
	assert.EqualValues(t, 10, resetCount(singleActive, Config{Concurrency: 1, ByKey: true}))
	assert.EqualValues(t, 10, resetCount(nil, Config{Concurrency: 1}), "unknown arguments")
}

func TestOrderIsPreservedIfAQueueMayNeedIt(t *testing.T) {
	t.Parallel()
	preserves := func(arguments amqp.Table, concurrency int) bool {
		return newQueueTraits(declare.QueueInfo{Arguments: arguments}, "4.3.6", &Config{Concurrency: concurrency}).preserveOrder
	}
	assert.True(t, preserves(amqp.Table{declare.SingleActive: true}, 10))
	assert.True(t, preserves(nil, 1), "unknown arguments")
	assert.False(t, preserves(nil, 10), "unknown arguments")
	assert.False(t, preserves(amqp.Table{}, 1))
}
