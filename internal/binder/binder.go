// Package binder binds a consumer's queue to a ladder, and keeps it bound.
//
// An entry queue sits in front of the consumer's queue. While the consumer's queue is full or down,
// messages wait in the entry queue instead of blocking the ladder. Retries pass through the entry
// queue. Other messages do so only if the consumer's queue is "isolated". The broker stores this
// setting as a marker: an exchange whose existence means yes.
//
// A short-lived queue that is not isolated gets its messages through the shared entry queue.
package binder

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/stagger"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// A Ladder is the part of *ladder.Ladder that a Binder uses.
type Ladder interface {
	String() string
	DeliveryExchange() string
	BindingKey(destination string) (string, error)
	RetryDestination(queue string) string
	Bind(ctx context.Context, ch *amqp.Channel, queue string, destinations ...string) error
	Unbind(ctx context.Context, ch *amqp.Channel, queue string, destinations ...string) error
}

// Entries declares the entry queues of one consumer's queue.
type Entries struct {
	// Declare declares the queue's own entry queue.
	Declare func(context.Context, *session.Session) error
	// Shared returns the requests that bind destinations through the shared entry queue, and the
	// destinations that cannot take that way.
	Shared func(destinations []string) (requests []session.Request, others []string)
}

// A Binder manages the bindings of one queue. Queues are not isolated by default, because
// Ladder.Bind and other libraries bind a queue directly. If the entry queue were bound too, each
// message would arrive twice.
type Binder struct {
	ladder           Ladder
	queue            string
	group            *Group
	names            entry.Names
	entryDestination string // routes retries through the entry queue
	logger           *slog.Logger
	hints            suggest.Program
	entries          *Entries // nil if the ladder has no entry queues

	entryExists         atomic.Bool
	entryRefused        atomic.Bool // the broker has refused the entry queue; ForgetRefusal clears this
	entryDeferred       atomic.Bool // the entry queue is not declared until the first retry
	entryAvoided        atomic.Bool // retries must bypass the entry queue
	isolated            atomic.Bool // the last known state; only a guess while isolatedKnown is false
	isolatedKnown       atomic.Bool
	shortLived          atomic.Bool
	usesShared          atomic.Bool // the route passes through the shared entry queue
	bindFailed          atomic.Bool // unlike bindErr, this includes temporary errors
	sharedRefused       atomic.Bool // like entryRefused, for the shared entry queue
	warnDirectOnce      sync.Once
	warnNoEntryOnce     sync.Once
	warnNotIsolatedOnce sync.Once

	checkInterval, renewInterval time.Duration
	renewal                      Renewal

	lifetime context.Context
	stop     context.CancelFunc

	mu      sync.Mutex // guards bindErr
	bindErr error
}

// New returns the Binder of a queue. entries is nil if the ladder has no entry queues.
func New(l Ladder, queue string, group *Group, entries *Entries, hints suggest.Program, logger *slog.Logger) *Binder {
	names := entry.Of(l.String(), queue)
	lifetime, stop := context.WithCancel(context.Background())
	return &Binder{
		ladder:           l,
		queue:            queue,
		group:            group,
		names:            names,
		entryDestination: names.Address(),
		entries:          entries,
		logger:           logger,
		hints:            hints,
		checkInterval:    defaultCheckInterval,
		renewInterval:    defaultRenewInterval,
		renewal:          make(Renewal, 1),
		lifetime:         lifetime,
		stop:             stop,
	}
}

// Lifetime returns a context that ends with Stop. A session runs its setups in the background, so
// those that bind the queue must do so [session.OnBehalfOf] this context.
func (b *Binder) Lifetime() context.Context { return b.lifetime }

// Stop ends the Lifetime. Call it when the consumer has finished its messages.
func (b *Binder) Stop() { b.stop() }

// EntryDestination returns the destination that routes retries through the entry queue.
func (b *Binder) EntryDestination() string { return b.entryDestination }

// HasEntry reports whether the entry queue existed at the last check.
func (b *Binder) HasEntry() bool { return b.entryExists.Load() }

// DeclareEntry declares the entry queue, but binds none of the consumer's destinations. It must be
// called only if the ladder has entry queues.
func (b *Binder) DeclareEntry(ctx context.Context, on *session.Session) error {
	return b.entries.Declare(ctx, on)
}

func (b *Binder) ladderHasEntries() bool { return b.entries != nil }

// ForgetRefusal makes Bind try again to declare an entry queue that the broker has refused.
func (b *Binder) ForgetRefusal() {
	b.entryRefused.Store(false)
	b.sharedRefused.Store(false)
}

// IsolateIfNew isolates a queue that does not exist yet, in two cases: the queue will reject
// messages when full, or `ladder isolate --all` has been run. Other queues are left alone, so that
// programs that bind them directly can share them.
//
// Call IsolateIfNew before declaring the queue, so that the queue never exists without its marker.
func (b *Binder) IsolateIfNew(ctx context.Context, on *session.Session, arguments map[string]any) error {
	// Never isolate a queue that expires, because the entry queue's bindings would stay behind.
	if !b.ladderHasEntries() || arguments["x-expires"] != nil {
		return nil
	}
	all, err := b.group.allIsolated(ctx, on, b.names.Ladder)
	if all || RejectsWhenFull(arguments) {
		if !b.isolatedKnown.Load() {
			b.isolated.Store(true) // the next check tests this guess; see markState
		}
		// If the entry queue exists, the consumer's queue has existed before, and an operator may
		// have turned its isolation off on purpose.
		if b.isQueueMissing(ctx, on) && errors.Is(b.CheckEntryExists(ctx, on), session.ErrMissing) {
			err = b.names.Isolated().Set(ctx, on)
		}
	}
	if session.Refused(err) {
		return nil // Bind reports the refusal
	}
	return err
}

// RejectsWhenFull reports whether queue arguments combine a length limit with reject-publish.
func RejectsWhenFull(arguments map[string]any) bool {
	overflow, _ := arguments["x-overflow"].(string)
	limited := arguments["x-max-length"] != nil || arguments["x-max-length-bytes"] != nil
	return limited && strings.HasPrefix(overflow, "reject-publish")
}

func (b *Binder) isQueueMissing(ctx context.Context, on *session.Session) bool {
	if !entry.CanLookFor(b.queue, on.VHost()) {
		return false
	}
	err := on.Pipeline(ctx, declare.QueueExistsRequest(b.queue))
	return errors.Is(session.Explain(err), session.ErrMissing)
}

// CheckEntryExists returns nil if the entry queue exists, judging by the exchange of the same name.
func (b *Binder) CheckEntryExists(ctx context.Context, on *session.Session) error {
	return session.Explain(on.Pipeline(ctx, declare.ExchangeExistsRequest(b.names.Queue())))
}

// UseExistingEntry starts using the entry queue if it exists, for consumers that declare nothing.
func (b *Binder) UseExistingEntry(ctx context.Context, on *session.Session) error {
	if !b.ladderHasEntries() {
		return nil
	}
	return b.recordEntryResult(b.CheckEntryExists(ctx, on))
}

// recordEntryResult stores the result of declaring or checking the entry queue. It returns nil if
// the broker refused, because the consumer also works without an entry queue.
func (b *Binder) recordEntryResult(err error) error {
	if err != nil && !session.Refused(err) {
		return err
	}
	b.entryExists.Store(err == nil)
	if err != nil {
		b.entryRefused.Store(true)
		b.warnNoEntry(err)
	}
	return nil
}

// RetriesUseEntry reports whether retries pass through the entry queue.
func (b *Binder) RetriesUseEntry() bool { return b.entryExists.Load() && !b.entryAvoided.Load() }

// AvoidEntry makes all further retries bypass the entry queue.
func (b *Binder) AvoidEntry(reason error) {
	b.entryAvoided.Store(true)
	b.warnNoEntry(reason)
}

// DetectDuplicateRetry checks whether a retry addressed to the entry queue has reached the
// consumer's queue directly. If so, a wildcard binding has copied the retry. Further retries then
// bypass the entry queue, because the copies would otherwise double with each attempt.
func (b *Binder) DetectDuplicateRetry(exchange, key string) {
	if strings.HasSuffix(key, b.entryDestination) && exchange != b.names.Queue() {
		b.AvoidEntry(errors.New("a binding of the queue with a wildcard doubles them"))
	}
}

func (b *Binder) warnNoEntry(reason error) {
	b.warnNoEntryOnce.Do(func() {
		b.logger.Warn("ladder: retries use no entry queue, and delay others while the queue is full or down",
			b.hints.Attributes(reason, "queue", b.queue, "reason", suggest.WithRemedy(reason))...)
	})
}

// DeferEntry postpones declaring a temporary queue's entry queue until the first retry, because the
// entry queue is left behind when the broker deletes the temporary queue. An existing entry queue
// stays in use, because retries may be on their way to it. Call DeferEntry before Bind.
func (b *Binder) DeferEntry(ctx context.Context, on *session.Session, temporary bool) error {
	var err error
	if temporary && b.ladderHasEntries() {
		err = b.CheckEntryExists(ctx, on)
	}
	missing := errors.Is(err, session.ErrMissing)
	if missing {
		b.entryExists.Store(false)
		b.isolated.Store(false)
	}
	b.entryDeferred.Store(missing)
	if session.Refused(err) {
		return nil // Bind reports a lack of permission
	}
	return err
}

// WarnIfNotIsolated warns about a temporary queue that, when full, blocks the whole ladder.
// Consumers do not isolate a temporary queue, because the entry queue would stay bound after the
// queue is gone, and collect undeliverable messages. Call WarnIfNotIsolated after Bind.
func (b *Binder) WarnIfNotIsolated(info declare.QueueInfo) {
	blocksWhenFull := RejectsWhenFull(info.Arguments) && !b.isolated.Load()
	if b.ladderHasEntries() && info.Temporary && blocksWhenFull {
		b.warnNotIsolatedOnce.Do(func() {
			b.logger.Warn("ladder: temporary queue is not isolated, and delays all others while it is full: remove reject-publish, or isolate it",
				"queue", b.queue, suggest.Key, b.hints.Command("isolate", b.queue))
		})
	}
}

// IsDeferred reports whether declaring the entry queue is postponed until the first retry.
func (b *Binder) IsDeferred() bool { return b.entryDeferred.Load() }

// DeclareDeferredEntry declares the entry queue if it was deferred. If that fails, retries go
// directly to the consumer's queue until the next call of Bind.
func (b *Binder) DeclareDeferredEntry(ctx context.Context, connect func(context.Context) (*session.Session, error)) {
	if !b.entryDeferred.Load() {
		return
	}
	if on, err := connect(ctx); err == nil {
		_ = on.SetUpAgain(ctx, entrySetup{b}, time.Now(), nil)
	}
}

// An entrySetup declares a deferred entry queue, once for all retries that are waiting.
type entrySetup struct{ binder *Binder }

// SetUp binds the consumer's queue, and declares the entry queue if that succeeds.
func (s entrySetup) SetUp(ctx context.Context, on *session.Session) error {
	b := s.binder
	defer b.entryDeferred.Store(false)
	ctx = session.OnBehalfOf(ctx, b.lifetime)
	if b.bindEach(ctx, on, b.queue, []string{b.ladder.RetryDestination(b.queue)}) == nil {
		_ = b.bindEntry(ctx, on)
	}
	return nil
}

// Owner implements session.OwnedSetup.
func (s entrySetup) Owner() context.Context { return s.binder.lifetime }

// Needs returns no prerequisite, so that a missing ladder is not declared just for an entry queue.
func (entrySetup) Needs() session.Setup { return nil }

// A Group is the state that the Binders of one Connection share. The zero value is ready for use.
type Group struct {
	renewals stagger.Schedule

	mu      sync.Mutex
	marks   map[string]*markState
	running []*Binder // one element for each running call of KeepBound
}

// A markState remembers whether a marker exchange existed at the last check. Each check must guess
// "exists" or "is missing", and the broker refuses a wrong guess and logs an error. Concurrent
// checks therefore wait for the first check, and use its result as their guess.
type markState struct {
	firstCheck sync.Once
	exists     atomic.Bool
}

// allIsolated reports whether the ladder has the marker exchange of `ladder isolate --all`.
func (g *Group) allIsolated(ctx context.Context, on *session.Session, ladder string) (all bool, err error) {
	mark := g.markStateOf(ladder)
	check := sync.OnceFunc(func() {
		if all, err = entry.AllIsolated(ladder).Exists(ctx, on, mark.exists.Load()); err == nil {
			mark.exists.Store(all)
		}
	})
	mark.firstCheck.Do(check)
	check()
	return all, err
}

func (g *Group) markStateOf(ladder string) *markState {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.marks == nil {
		g.marks = map[string]*markState{}
	}
	if g.marks[ladder] == nil {
		g.marks[ladder] = new(markState)
	}
	return g.marks[ladder]
}
