package binder

import (
	"context"

	"github.com/rabbitladder/ladder/internal/session"
)

// This file isolates a queue, and ends that. An isolated queue's splitter lacks the bindings for
// undelayed messages, so one bind or unbind switches a key.

// Isolate isolates the queue, whose binding keys are given. Keys that do not pass through the
// queue's splitter are moved there first.
func (b *Binder) Isolate(ctx context.Context, on *session.Session, keys []string) error {
	if err := b.bindAll(ctx, on, building); err != nil {
		return err
	}
	if refusal := b.current().refusal; refusal != nil {
		return refusal
	}
	if err := b.bindToSplitter(ctx, on, keys); err != nil {
		return err
	}
	if err := b.queue.Names.Isolated().Set(ctx, on); err != nil {
		return err
	}
	b.expectIsolated()
	return b.bindToSplitter(ctx, on, keys)
}

// EndIsolation lets the undelayed messages of the keys go straight to the queue again.
func (b *Binder) EndIsolation(ctx context.Context, on *session.Session, keys []string) error {
	b.expectIsolated()
	if err := b.bindToSplitter(ctx, on, keys); err != nil { // a user who is refused must not clear the mark
		return err
	}
	if err := b.queue.Names.Isolated().Clear(ctx, on); err != nil {
		return err
	}
	b.update(func(s *state) { *s = state{} }) // its facts are those of the isolated queue
	return b.bindToSplitter(ctx, on, keys)
}

// bindToSplitter gives keys the route that the mark asks for. Unlike a consumer, it returns an
// error if the broker refuses the splitter.
func (b *Binder) bindToSplitter(ctx context.Context, on *session.Session, keys []string) error {
	if err := b.bindKeys(ctx, on, keys, building); err != nil {
		return err
	}
	return b.current().refusal
}
