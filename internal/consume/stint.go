package consume

import (
	"context"
	"fmt"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
)

// A stint lasts from the declaration of the queue to the next failure or change of a pause. It has
// one subscription, unless the gate needs others.
type stint struct {
	on     *session.Session
	facts  declare.Facts
	paused bool
	first  *subscription // nil if the queue is paused, or the gate has no turn soon
}

func (st *stint) close() {
	if st.first != nil {
		st.first.close()
	}
}

// within returns the result of a call to the broker, or an error if ctx ends first. It then passes
// a later result to discard.
func within[T any](ctx context.Context, call func() (*T, error), discard func(*T)) (*T, error) {
	if ctx.Err() != nil {
		return nil, fmt.Errorf("%w: %w", session.ErrNotConnected, ctx.Err())
	}
	type result struct {
		value *T
		err   error
	}
	done := make(chan result, 1)
	go func() {
		value, err := call()
		done <- result{value, err}
	}()
	select {
	case r := <-done:
		return r.value, r.err
	case <-ctx.Done():
		go func() {
			if r := <-done; r.err == nil {
				discard(r.value)
			}
		}()
		return nil, fmt.Errorf("%w: %w", session.ErrNotConnected, ctx.Err())
	}
}

// start begins a stint when the session has time for it.
func (c *Subscriber) start(ctx context.Context, on *session.Session) (*stint, error) {
	st, err := within(ctx, func() (*stint, error) {
		done, err := on.Admit(ctx)
		if err != nil {
			return nil, err
		}
		defer done()
		return c.begin(ctx, on)
	}, (*stint).close)
	return st, c.awaited(err)
}

// begin declares and binds what the consumer needs, and subscribes to its queue.
func (c *Subscriber) begin(ctx context.Context, on *session.Session) (st *stint, err error) {
	setup, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.config.SetupTimeout)
	defer cancel()
	facts, err := c.config.Declare(setup, on)
	if err != nil {
		return nil, err
	}
	st = &stint{on: on, facts: facts}
	state := c.config.Gate.State()
	if state.Pace > 0 && !c.WasReady() {
		if err := c.roster.check(setup, on); err != nil {
			return nil, err
		}
	}
	if !st.facts.Temporary {
		if st.paused, err = c.startsPaused(setup, on); st.paused || err != nil || state.Wait > lead && !c.mustStay(st) {
			return st, err
		}
	}
	st.first, err = c.open(ctx, setup, st)
	return st, err
}

// subscribe returns a further subscription of a stint.
func (c *Subscriber) subscribe(ctx context.Context, st *stint) (*subscription, error) {
	s, err := within(ctx, func() (*subscription, error) {
		setup, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.config.SetupTimeout)
		defer cancel()
		return c.open(ctx, setup, st)
	}, (*subscription).close)
	return s, c.awaited(err)
}

// open returns a subscription that suits the gate. setup limits the calls to the broker.
func (c *Subscriber) open(ctx, setup context.Context, st *stint) (*subscription, error) {
	s := newSubscription(st.facts, st.on.Version())
	s.kept = c.mustStay(st)
	s.ordered = s.singleActive || s.takesTurns && c.config.Concurrency == 1
	c.size(s)
	if c.config.RespectsMarks() {
		s.tag = entry.ConsumerTag
	}
	if err := st.on.Call(setup, func() error { return s.open(ctx, st.on, &c.config) }); err != nil {
		return nil, session.Explain(err)
	}
	return s, nil
}

// mustStay reports whether the broker could delete the queue while it has no consumer. A passive
// consumer cannot see that. It assumes so for a classic queue, because only those can be auto-delete.
func (c *Subscriber) mustStay(st *stint) bool {
	return st.facts.Temporary || c.config.Passive && st.facts.Classic
}

// work goes through a stint, but starts no handler before start is closed. It returns the last
// subscription, if there is one. If staying ends before ctx, the error can be errDue.
func (c *Subscriber) work(ctx, staying context.Context, st *stint, start <-chan struct{}) (*subscription, error) {
	lasting, end := context.WithCancel(ctx)
	defer end()
	if !c.config.Passive {
		go c.config.KeepBound(lasting, st.on)
	}
	switch {
	case !await.Signal(ctx, start):
		return st.first, nil
	case st.paused:
		return nil, c.rest(ctx, staying, st.on)
	case c.config.Gate.State().Pace > 0:
		go c.roster.keep(lasting, st.on)
	}
	return c.serve(ctx, staying, st)
}
