package laddertest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/middleware"
)

var _ middleware.Claimer = (*Claimer)(nil)

// A Claimer is an in-memory [middleware.Claimer], for testing handlers that use
// [middleware.Deduplicate]. A Claimer never forgets a completed idempotency key. Its zero value is
// ready for use, and it is safe for concurrent use. Do not copy it.
type Claimer struct {
	// Lease is how long a claim lasts if the claim is neither completed nor released. Do not change
	// Lease after the first claim. Defaults to no limit.
	Lease time.Duration

	mu        sync.Mutex
	held      map[string]claim
	completed map[string]bool
}

type claim struct {
	holder  string
	expires time.Time // zero without a lease
}

// Claim takes the idempotency key for the holder and returns true, if the key is free. It returns
// false if the key is completed. If the key is already claimed, even by the same holder, the error
// is [middleware.ErrClaimHeld]. If ctx has ended, Claim returns ctx's error.
func (c *Claimer) Claim(ctx context.Context, key, holder string) (first bool, err error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.completed[key] {
		return false, nil
	}
	held, claimed := c.held[key]
	if claimed && (held.expires.IsZero() || time.Now().Before(held.expires)) {
		return false, middleware.ErrClaimHeld
	}
	if c.held == nil {
		c.held = make(map[string]claim)
	}
	var until time.Time
	if c.Lease > 0 {
		until = time.Now().Add(c.Lease)
	}
	c.held[key] = claim{holder, until}
	return true, nil
}

// Complete marks the idempotency key as completed, whether or not the claim is still held. Complete
// fails only if ctx has ended, and then returns ctx's error.
func (c *Claimer) Complete(ctx context.Context, key, _ string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.completed == nil {
		c.completed = make(map[string]bool)
	}
	c.completed[key] = true
	delete(c.held, key)
	return nil
}

// Release frees the idempotency key, unless another holder has claimed it. A completed key stays
// completed. Release fails only if ctx has ended, and then returns ctx's error.
func (c *Claimer) Release(ctx context.Context, key, holder string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.held[key].holder == holder {
		delete(c.held, key)
	}
	return nil
}

// Completed returns the idempotency keys that have been completed, sorted. A key is the queue's
// name, a slash, and the MessageId.
func (c *Claimer) Completed() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.completed))
}
