package binder

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
)

// This file finds out which route a queue has. AMQP shows no bindings, but it shows exchanges.

// A guess says whether a mark is expected to be set.
type guess struct {
	mark entry.Mark
	set  *bool
}

// readFacts returns the facts about the queue, with fresh marks.
func (b *Binder) readFacts(ctx context.Context, on session.Caller) (route.Facts, error) {
	s := b.current()
	facts := s.facts
	relevant := facts.Relevant()
	if s.renewed && s.route.HasSplitter() && !facts.Marks.Presence {
		relevant.Presence = false // each check is a write, and no program takes the shared route beside a splitter
	}
	facts.Marks.Splitter = facts.Marks.Splitter || s.route.HasSplitter()
	var guesses []guess
	if relevant.Splitter {
		guesses = append(guesses, guess{entry.Mark(b.queue.Names.Splitter()), &facts.Marks.Splitter})
	}
	if relevant.Presence {
		guesses = append(guesses, guess{entry.Mark(b.queue.Names.Presence()), &facts.Marks.Presence})
	}
	guesses = append(guesses, guess{b.queue.Names.Isolated(), &facts.Marks.Isolated})
	if err := readMarks(ctx, on, guesses); err != nil {
		return facts, err
	}
	b.update(func(s *state) { s.facts.Marks = facts.Marks })
	if facts.Marks.Isolated && facts.Refused.Entry {
		err := b.checkEntryExists(ctx, on) // the mark can precede or outlast that queue
		if err != nil && !session.Refused(err) {
			return facts, err
		}
		facts.Marks.Isolated = err == nil
	}
	return facts, nil
}

// readMarks corrects the guesses. It takes one round trip, and one more for each wrong guess but the
// last. The guess stays for a mark that the user may not check.
func readMarks(ctx context.Context, on session.Caller, guesses []guess) error {
	if len(guesses) == 0 {
		return nil
	}
	var requests []session.Request
	for _, g := range guesses {
		requests = append(requests, g.mark.Is(*g.set))
	}
	err := on.Pipeline(ctx, requests...)
	if !session.ChannelRefused(err) {
		return declare.WrapError("look for exchange "+string(guesses[0].mark), err)
	}
	if wrong := slices.IndexFunc(guesses, func(g guess) bool { return g.mark.Refuses(err, *g.set) }); wrong >= 0 {
		*guesses[wrong].set = !*guesses[wrong].set
		return readMarks(ctx, on, guesses[wrong+1:])
	}
	for _, g := range guesses {
		switch set, err := g.mark.Exists(ctx, on, *g.set); {
		case err == nil:
			*g.set = set
		case !errors.Is(err, session.ErrAccessRefused):
			return err
		}
	}
	return nil
}

// expectIsolated makes the next check guess that the queue is isolated.
func (b *Binder) expectIsolated() { b.update(func(s *state) { s.facts.Marks.Isolated = true }) }

// isolateIfNew isolates a permanent queue that has no entry queue yet, if `ladder isolate --all` has
// been run. If the entry queue exists, an operator may have ended the isolation on purpose.
func (b *Binder) isolateIfNew(ctx context.Context, on session.Caller) error {
	s := b.current()
	if s.entry != entryUnknown || s.facts.Kind != route.Permanent || s.facts.Refused.Entry {
		return nil
	}
	all, err := b.config.Group.allIsolated(ctx, on, b.queue.Ladder.Name)
	if all {
		b.expectIsolated()
		if errors.Is(b.checkEntryExists(ctx, on), session.ErrMissing) {
			err = b.queue.Names.Isolated().Set(ctx, on)
		}
	}
	if session.Refused(err) {
		return nil // the entry queue will be refused too, which is reported
	}
	return err
}

// A markState remembers whether a mark was set at the last check. Each check must guess, and the
// broker logs an error for a wrong guess. Concurrent checks therefore wait for the first check, and
// use its result as their guess.
type markState struct {
	begun   atomic.Bool
	checked chan struct{} // closed when the first check has ended
	exists  atomic.Bool
}

// allIsolated reports whether the ladder has the mark of `ladder isolate --all`.
func (g *Group) allIsolated(ctx context.Context, on session.Caller, ladder string) (bool, error) {
	mark := g.markStateOf(ladder)
	if mark.begun.Swap(true) {
		<-mark.checked
	} else {
		defer close(mark.checked)
	}
	all, err := entry.AllIsolated(ladder).Exists(ctx, on, mark.exists.Load())
	if err == nil {
		mark.exists.Store(all)
	}
	return all, err
}

func (g *Group) markStateOf(ladder string) *markState {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.marks == nil {
		g.marks = map[string]*markState{}
	}
	if g.marks[ladder] == nil {
		g.marks[ladder] = &markState{checked: make(chan struct{})}
	}
	return g.marks[ladder]
}
