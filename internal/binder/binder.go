// Package binder binds a queue to a ladder, and keeps it bound. Package route decides which objects
// the queue needs. This package finds the facts for that decision, and sends the steps.
//
// A consumer calls [Binder.Start], [Binder.Finish] and [Binder.KeepBound] on each session. Others
// make a single call, such as [Binder.Bind].
package binder

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/table"
)

// A Ladder is the part of *ladder.Ladder that a Binder uses.
type Ladder interface {
	BindingKey(destination string) (string, error)
	RetryDestination(queue string) string
}

// Config configures a Binder.
type Config struct {
	Ladder       Ladder
	Target       route.Target
	Destinations []string
	Exchanges    []Exchange // the user's exchanges; only Start and KeepBound use them
	HasEntries   bool       // the ladder has entry queues
	Classic      bool       // the levels wait for no confirms, so no queue can stop them
	Passive      bool       // the consumer declares and binds nothing

	Group      *Group // the same for all queues of one Connection; can be nil
	AsMismatch MismatchFunc
	Hints      suggest.Program
	Logger     *slog.Logger

	ErrInvalidConfig error // is wrapped if one of the Exchanges exists, but is unsuitable
}

// A Binder manages the bindings of one queue.
type Binder struct {
	config Config
	queue  route.Target // short for config.Target

	warnDirectOnce  sync.Once
	warnNoEntryOnce sync.Once

	checkInterval, renewInterval, firstRenewal time.Duration
	renewal                                    chan struct{} // see RequestRenewal

	lifetime context.Context
	stop     context.CancelFunc

	exchangesBound      <-chan struct{}
	closeExchangesBound func()

	mu        sync.Mutex
	state     state
	exchanges []exchangeState // one for each of config.Exchanges
}

// A state is what a Binder knows about its queue.
type state struct {
	facts      route.Facts // its marks are the guess for the next check
	route      route.Route // of the destinations that were bound last
	overlap    overlap
	refusal    error // why the broker has last refused a part of the route
	entry      entryState
	avoidEntry bool  // retries must bypass the entry queue
	renewed    bool  // the bindings have been renewed since the start
	bindFailed bool  // unlike bindErr, this includes temporary errors
	bindErr    error // see Err

	leftGuard route.Bind // the broker has not confirmed its removal
}

// New returns the Binder of a queue.
func New(config Config) *Binder {
	if config.Group == nil {
		config.Group = new(Group)
	}
	lifetime, stop := context.WithCancel(context.Background())
	exchangesBound := make(chan struct{})
	if len(config.Exchanges) == 0 {
		close(exchangesBound)
	}
	return &Binder{
		config:        config,
		queue:         config.Target,
		checkInterval: defaultCheckInterval,
		renewInterval: defaultRenewInterval,
		firstRenewal:  defaultFirstRenewal,
		renewal:       make(chan struct{}, 1),
		lifetime:      lifetime,
		stop:          stop,

		exchangesBound:      exchangesBound,
		closeExchangesBound: sync.OnceFunc(func() { close(exchangesBound) }),
		exchanges:           make([]exchangeState, len(config.Exchanges)),
	}
}

func (b *Binder) current() state {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state
}

func (b *Binder) update(change func(*state)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.state)
}

// maxShortExpiry is the longest x-expires of a short-lived queue.
const maxShortExpiry = time.Hour

// KindOf returns the kind of a queue.
//
// A temporary queue that refuses messages when it is full counts as permanent, because a stopped
// ladder is worse than an entry queue that stays behind. The shared entry queue can lose messages,
// so it is only for classic queues that soon go away. At-most-once dead-lettering loses more on the
// way to a quorum queue, and the deletion of a quorum queue rarely strands a message.
func KindOf(info declare.QueueInfo) route.Kind {
	expires, ok := table.Integer(info.Arguments["x-expires"])
	expiresSoon := info.Classic && ok && expires <= maxShortExpiry.Milliseconds()
	permanent := !info.Temporary && !info.Ephemeral
	switch {
	case permanent || declare.RejectsWhenFull(info.Arguments):
		return route.Permanent
	case info.Ephemeral || expiresSoon:
		return route.ShortLived
	}
	return route.Temporary
}

// forgetRefusals makes the next binding try again to declare the objects that the broker has
// refused.
func (b *Binder) forgetRefusals() {
	b.update(func(s *state) {
		s.facts.Refused = route.Refusals{}
		s.refusal = nil
	})
}
