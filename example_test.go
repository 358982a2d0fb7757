package ladder_test

import (
	"errors"
	"fmt"
	"math/bits"
	"time"

	"github.com/rabbitladder/ladder"
)

// A delay is written in bits at the front of the routing key. 42 seconds are 32 + 8 + 2, so the
// message waits in three queues, whatever else is on its way.
func Example_bits() {
	l, err := ladder.New(ladder.Config{Levels: 6})
	if err != nil {
		panic(err)
	}
	route, err := l.Route(42*time.Second, "email.delivery")
	if err != nil {
		panic(err)
	}
	fmt.Println("publish to", route.Exchange)
	fmt.Println("with key  ", route.Key)
	for level, wait := range l.Waits(route.Units) {
		fmt.Printf("waits %3v in %s\n", wait, l.Level(level))
	}
	// Output:
	// publish to ladder.6x1s.level-05
	// with key   1.0.1.0.1.0.email.delivery
	// waits 32s in ladder.6x1s.level-05
	// waits  8s in ladder.6x1s.level-03
	// waits  2s in ladder.6x1s.level-01
}

func ExampleNew() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		panic(err)
	}
	fmt.Println(l, "reaches", l.Horizon())

	_, err = ladder.New(ladder.Config{Unit: 1500 * time.Microsecond})
	fmt.Println(errors.Is(err, ladder.ErrInvalidConfig))
	fmt.Println(err)
	// Output:
	// ladder.25x1s reaches 9320h40m31s
	// true
	// ladder: invalid configuration: Unit 1.5ms: must be a whole number of milliseconds, the resolution of a message TTL
}

// Delays of up to 30 days, to the tenth of a second.
func ExampleLevelsFor() {
	const unit = 100 * time.Millisecond
	levels, err := ladder.LevelsFor(unit, 30*24*time.Hour)
	if err != nil {
		panic(err)
	}
	l, err := ladder.New(ladder.Config{Name: "orders", Unit: unit, Levels: levels})
	if err != nil {
		panic(err)
	}
	fmt.Println(l, "reaches", l.Horizon())
	// Output:
	// orders.25x100ms reaches 932h4m3.1s
}

func ExampleLadder_Route() {
	l, err := ladder.New(ladder.Config{Levels: 6})
	if err != nil {
		panic(err)
	}
	for _, delay := range []time.Duration{0, time.Second, 42 * time.Second, time.Minute} {
		route, err := l.Route(delay, "email.delivery")
		if err != nil {
			panic(err)
		}
		fmt.Println(delay, route.Exchange, route.Key, route.Hops())
	}
	// Output:
	// 0s ladder.6x1s.delivery 0.0.0.0.0.0.email.delivery 0
	// 1s ladder.6x1s.level-00 0.0.0.0.0.1.email.delivery 1
	// 42s ladder.6x1s.level-05 1.0.1.0.1.0.email.delivery 3
	// 1m0s ladder.6x1s.level-05 1.1.1.1.0.0.email.delivery 4
}

// What is too long is refused, never cut.
func ExampleDelayTooLongError() {
	l, err := ladder.New(ladder.Config{Levels: 6})
	if err != nil {
		panic(err)
	}
	_, err = l.Route(2*time.Minute, "email.delivery")
	fmt.Println(errors.Is(err, ladder.ErrDelayTooLong))

	if tooLong, ok := errors.AsType[*ladder.DelayTooLongError](err); ok {
		fmt.Println("asked for", tooLong.Delay, "of at most", tooLong.Horizon)
	}
	fmt.Println(err)
	// Output:
	// true
	// asked for 2m0s of at most 1m3s
	// ladder: delay too long: 2m0s is beyond the horizon of 1m3s
}

// Slack of one percent of the delay.
func ExampleConfig_slack() {
	l, err := ladder.New(ladder.Config{Slack: 0.01})
	if err != nil {
		panic(err)
	}
	for _, delay := range []time.Duration{time.Minute, 1023 * time.Second, 24 * time.Hour, 100 * time.Hour} {
		route, err := l.Route(delay, "email.delivery")
		if err != nil {
			panic(err)
		}
		exact, err := l.Units(delay)
		if err != nil {
			panic(err)
		}
		fmt.Printf("%v: %d hops instead of %d, %d s longer\n", delay, route.Hops(), bits.OnesCount64(exact), route.Units-exact)
	}
	// Output:
	// 1m0s: 4 hops instead of 4, 0 s longer
	// 17m3s: 1 hops instead of 10, 1 s longer
	// 24h0m0s: 4 hops instead of 5, 128 s longer
	// 100h0m0s: 3 hops instead of 9, 448 s longer
}

// The topology is plain data, for tools that declare it in another way.
func ExampleLadder_Topology() {
	l, err := ladder.New(ladder.Config{Levels: 2, QueueType: ladder.Classic})
	if err != nil {
		panic(err)
	}
	topology := l.Topology()
	for _, queue := range topology.Queues {
		if ttl, ok := queue.Arguments["x-message-ttl"]; ok {
			fmt.Printf("%s waits %v ms, then %v\n", queue.Name, ttl, queue.Arguments["x-dead-letter-exchange"])
		}
	}
	for _, binding := range topology.Bindings {
		fmt.Printf("%s -> %s %s %q\n", binding.Source, binding.Target, binding.Destination, binding.Key)
	}
	// Output:
	// ladder.2x1s.level-00 waits 1000 ms, then ladder.2x1s.delivery
	// ladder.2x1s.level-01 waits 2000 ms, then ladder.2x1s.level-00
	// ladder.2x1s.unroutable -> queue ladder.2x1s.parking ""
	// ladder.2x1s.level-00 -> queue ladder.2x1s.level-00 "*.1.#"
	// ladder.2x1s.level-00 -> exchange ladder.2x1s.delivery "*.0.#"
	// ladder.2x1s.level-01 -> queue ladder.2x1s.level-01 "1.#"
	// ladder.2x1s.level-01 -> queue ladder.2x1s.level-00 "0.1.#"
	// ladder.2x1s.level-01 -> exchange ladder.2x1s.delivery "0.0.#"
}

// The zero value waits like this, with a fifth more or less by chance, which is off here.
func ExampleExponentialBackoff() {
	policy := ladder.ExponentialBackoff{Jitter: -1}
	for attempt := 1; ; attempt++ {
		delay, retry := policy.Next(attempt, errors.New("the handler's error"))
		if !retry {
			fmt.Printf("attempt %d was the last\n", attempt)
			return
		}
		fmt.Printf("%v ", delay)
	}
	// Output:
	// 1s 2s 4s 8s 16s 32s 1m4s 2m8s 4m16s attempt 10 was the last
}

var errMaintenance = errors.New("down for maintenance")

// A policy waits long for some errors, and has another one decide on the rest.
type policy struct{ ladder.RetryPolicy }

func (p policy) Next(attempt int, err error) (time.Duration, bool) {
	if errors.Is(err, errMaintenance) && attempt < 24 {
		return time.Hour, true
	}
	return p.RetryPolicy.Next(attempt, err)
}

// A policy of your own can look at the error.
func ExampleRetryPolicy() {
	var retry ladder.RetryPolicy = policy{ladder.FixedSteps{time.Second, time.Minute}}
	fmt.Println(retry.Next(1, errMaintenance))
	fmt.Println(retry.Next(2, errors.New("another")))
	fmt.Println(retry.Next(3, errors.New("another")))
	// Output:
	// 1h0m0s true
	// 1m0s true
	// 0s false
}

// The ladder that NServiceBus endpoints share. Billing is the address of one of them.
func ExampleNServiceBusV2() {
	l := ladder.NServiceBusV2()
	route, err := l.Route(42*time.Second, "Billing")
	if err != nil {
		panic(err)
	}
	fmt.Println("publish to", route.Exchange)
	fmt.Println("with key  ", route.Key)
	// Output:
	// publish to nsb.v2.delay-level-05
	// with key   0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.1.0.1.0.1.0.Billing
}

// The ladder of Celery's workers. Their queue is bound by the routing key tasks.high.
func ExampleCelery() {
	l, err := ladder.Celery(ladder.CeleryConfig{})
	if err != nil {
		panic(err)
	}
	key, err := l.BindingKey("tasks.high")
	if err != nil {
		panic(err)
	}
	fmt.Println(l.Level(5), l.DeliveryExchange(), key)
	// Output:
	// celery_delayed_5 celery_delayed_delivery #.tasks.high
}
