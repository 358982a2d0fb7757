package ladder

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/seam"
	"github.com/rabbitladder/ladder/internal/session"
)

// A prober decides whether messages wait in holding queues or in the levels. It tests each
// connection with an echo, in the background. The publishers of a ladder on one Connection share it.
type prober struct {
	client *confirm.Client
	setup  ladderSetup
	logger *slog.Logger
	ctx    context.Context // ends with stop
	stop   context.CancelFunc
	users  int // guarded by probers.mu

	// needed makes the next probe declare. Only a message or a new connection sets it, so that an
	// idle program does not restore objects that were removed on purpose.
	needed atomic.Bool

	mu      sync.Mutex
	last    probeResult
	changed chan struct{} // closed and replaced when last changes
	logged  string        // the last line in the log
}

// A probeResult says whether a connection can use the holding queues.
type probeResult struct {
	generation uint64    // of the session, or 0 before the first result
	err        error     // why it cannot
	at         time.Time // has a reading of the monotonic clock
	wall       time.Time // the same instant without one
}

// probeInterval is the time between two probes. After a failure it starts at a second, and doubles.
const probeInterval = 3 * time.Minute

var (
	errOldBroker = errors.New("the broker is older than RabbitMQ 4.4")
	errClockSet  = errors.New("this machine's clock was set")
)

// offersHolding reports whether the ladder and the broker's version allow holding queues.
func (l *Ladder) offersHolding(s *session.Session) bool {
	return l.holding != nil && seam.BrokerHolds(s.Version(), s.VHost(), l.geometry)
}

// probers has the probers of a Connection.
type probers struct {
	mu  sync.Mutex
	all map[proberKey]*prober
}

type proberKey struct {
	ladder  string
	passive bool
}

// join returns the prober for a setup, which runs until its last user has called leave. A call to
// the broker can outlast that, but not the connection.
func (ps *probers) join(client *confirm.Client, setup ladderSetup, logger *slog.Logger) (_ *prober, leave func()) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	key := proberKey{setup.ladder.geometry, setup.passive}
	p := ps.all[key]
	if p == nil {
		p = &prober{client: client, setup: setup, logger: logger, changed: make(chan struct{})}
		p.ctx, p.stop = context.WithCancel(context.Background())
		go p.run()
		if ps.all == nil {
			ps.all = map[proberKey]*prober{}
		}
		ps.all[key] = p
	}
	p.users++
	return p, func() {
		ps.mu.Lock()
		defer ps.mu.Unlock()
		p.users--
		if p.users == 0 {
			p.stop()
			delete(ps.all, key)
		}
	}
}

func (p *prober) run() {
	for p.ctx.Err() == nil {
		s, err := p.client.Session(p.ctx)
		if err != nil {
			return
		}
		p.follow(p.ctx, s)
	}
}

// follow probes a session until it or ctx ends.
func (p *prober) follow(ctx context.Context, s *session.Session) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-s.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	if !p.setup.ladder.offersHolding(s) {
		p.note(s.Generation, errOldBroker)
		<-ctx.Done()
		return
	}
	p.needed.Store(true)
	queue := cut(p.setup.ladder.echoExchange()+"-"+rand.Text(), maxShortString)
	for pause := time.Second; ctx.Err() == nil; {
		err := p.probe(ctx, s, queue)
		if ctx.Err() != nil || s.Closed() {
			break
		}
		p.note(s.Generation, err)
		if last, changed := p.result(); last.err == nil && elapses(ctx, probeInterval, changed) {
			pause = time.Second
			continue
		}
		if last, _ := p.result(); errors.Is(last.err, ErrAccessRefused) {
			pause = probeInterval // the broker logs each refusal
		}
		elapses(ctx, pause, nil)
		pause = min(2*pause, probeInterval)
	}
	<-ctx.Done()
}

// elapses waits for d. It returns false if ctx ends or interrupt is closed before.
func elapses(ctx context.Context, d time.Duration, interrupt <-chan struct{}) bool {
	select {
	case <-time.After(d):
		return true
	case <-interrupt:
	case <-ctx.Done():
	}
	return false
}

// probe returns nil if a session can use the holding queues. It declares them only after a good
// echo, so that they never have a member that ignores the header.
func (p *prober) probe(ctx context.Context, s *session.Session, queue string) error {
	l := p.setup.ladder
	if err := s.SetUp(ctx, p.setup); err != nil {
		return err
	}
	// Earlier versions remove a ladder without its holding queues, which then still take messages.
	err := session.Explain(s.DoAside(ctx, func(ch *amqp.Channel) error {
		return ch.ExchangeDeclarePassive(l.delivery, "topic", true, false, false, false, nil)
	}))
	if errors.Is(err, ErrTopologyMissing) {
		return err
	}
	var before, after Topology
	if p.needed.Load() && !p.setup.passive {
		before, after = l.echoObjects(), l.holdingObjects()
	}
	return s.DoAside(ctx, func(ch *amqp.Channel) error {
		if err := runToEnd(ctx, declareSteps(ch, before)); err != nil {
			return err
		}
		if err := l.sendEcho(ctx, ch, queue); err != nil {
			return err
		}
		return runToEnd(ctx, declareSteps(ch, after))
	})
}

// allows reports whether a message on a connection may use the holding queues.
func (p *prober) allows(generation uint64) bool {
	last, _ := p.result()
	if generation == 0 || last.generation != generation || last.err != nil {
		p.needed.Store(true)
		return false
	}
	if now := time.Now(); (now.Sub(last.wall) - now.Sub(last.at)).Abs() > clockTolerance {
		p.note(generation, errClockSet)
		return false
	}
	return true
}

func (p *prober) result() (last probeResult, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last, p.changed
}

// note stores why a connection cannot use the holding queues, or nil. It logs a change.
func (p *prober) note(generation uint64, err error) {
	switch line := p.store(generation, err); {
	case line == "":
	case err == nil:
		p.logger.Info(line, "ladder", p.setup.ladder.geometry)
	default:
		p.logger.Warn(line, "ladder", p.setup.ladder.geometry, "reason", err)
	}
}

// store returns the line to log, if there is one.
func (p *prober) store(generation uint64, err error) (line string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	inUse := p.last.generation == generation && p.last.err == nil
	if generation < p.last.generation || inUse && errors.Is(err, errSlowEcho) {
		return "" // the levels would add load to a slow broker
	}
	now := time.Now()
	p.last = probeResult{generation: generation, err: err, at: now, wall: now.Round(0)}
	close(p.changed)
	p.changed = make(chan struct{})

	line = "ladder: delays use the levels, not holding queues"
	if err == nil {
		line = "ladder: delays use holding queues"
		p.needed.Store(false)
	}
	if line == p.logged || p.logged == "" && errors.Is(err, errOldBroker) {
		return ""
	}
	p.logged = line
	return line
}

// await waits until the present connection has a result other than a slow echo, and returns it.
func (p *prober) await(ctx context.Context) error {
	for {
		s, err := p.client.Session(ctx)
		if err != nil {
			return err
		}
		last, changed := p.result()
		if last.generation == s.Generation && !errors.Is(last.err, errSlowEcho) {
			return last.err
		}
		select {
		case <-changed:
		case <-s.Done():
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errSlowEcho, ctx.Err())
		}
	}
}
