package ladder

import (
	"cmp"
	"time"

	"github.com/rabbitladder/ladder/internal/gate"
)

// A Rate is a number of messages per period, such as Rate{Messages: 100, Per: time.Hour}. The
// messages are spread evenly: that rate allows one every 36 seconds, and never 100 at once.
type Rate struct {
	// Messages is the number of messages. Zero means no limit.
	Messages int
	// Per is the period, at least a millisecond. Defaults to one second.
	Per time.Duration
}

func (r Rate) withDefaults() Rate {
	r.Per = cmp.Or(r.Per, time.Second)
	return r
}

// validate checks a rate that has its defaults. field is its name in the error.
func (r Rate) validate(field string) error {
	switch {
	case r.Messages < 0:
		return invalidConfig(field+".Messages", r.Messages, "must be positive")
	case r.Per < time.Millisecond:
		return invalidConfig(field+".Per", r.Per, "must be at least 1ms")
	}
	return nil
}

// interval returns the time between two messages, rounded up, or 0 for no limit.
func (r Rate) interval() time.Duration {
	if r.Messages == 0 {
		return 0
	}
	return (r.Per-1)/time.Duration(r.Messages) + 1
}

// A Limit restricts the handlers of one customer key, for all consumers of a queue together; see
// ConsumerConfig.KeyLimit. The zero value sets no limit.
//
// The consumers divide a limit equally, and share no other state. Each can be one call ahead, so in
// any ten seconds a key can start one handler more for each consumer than its Rate allows. A
// consumer that restarts forgets its earlier calls.
type Limit struct {
	// Rate limits how often the key's handlers start, including retries and probes. A consumer
	// remembers each key until its next call is allowed, so a slow rate for very many keys needs
	// memory.
	Rate Rate

	// Concurrency limits the key's running handlers. Each consumer may run its share, rounded down,
	// but at least one. Zero means no limit.
	//
	// A consumer that starts beside others waits three seconds for them to reduce their shares. Their
	// handlers are not interrupted, so calls that take longer can exceed the limit at that moment.
	// So can handlers that keep running after their consumer has lost its connection.
	Concurrency int
}

// limitOf calls ConsumerConfig.KeyLimit, which can be nil, and checks the result.
func limitOf(keyLimit func(string) Limit, key string) (gate.Limit, error) {
	if keyLimit == nil {
		return gate.Limit{}, nil
	}
	limit := keyLimit(key)
	rate := limit.Rate.withDefaults()
	if err := rate.validate("Limit.Rate"); err != nil {
		return gate.Limit{}, err
	}
	if limit.Concurrency < 0 {
		return gate.Limit{}, invalidConfig("Limit.Concurrency", limit.Concurrency, "must be positive")
	}
	return gate.Limit{Interval: rate.interval(), Concurrency: limit.Concurrency}, nil
}
