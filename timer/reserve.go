package timer

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// maxReserveConns limits the connections of a reserve. A single connection keeps 60 relays less
	// than a second late beside a backlog, but a relay that waits for a lock on its tables would
	// then stop all other relays.
	maxReserveConns = 4
	// refusalPause is how long an extra pool is out of use after it has failed to connect.
	refusalPause = time.Second
)

// A reserve has the connections that all relays of a pool use while that pool is full. It has one
// for each running relay, up to maxReserveConns, and any relay can use any of them. It connects
// only when the pool is full, because permanent connections would be taken from programs that are
// at the server's limit.
//
// Each connection has an extra pool of its own, because a pgxpool.Pool cannot change its size.
type reserve struct {
	shared  *pgxpool.Pool
	free    chan *pgxpool.Pool     // the extra pools that are not in use
	refusal atomic.Pointer[string] // why an extra pool could not connect; nil after a success

	relays int // guarded by reserves.mu

	mu     sync.Mutex
	extras []*pgxpool.Pool
}

// reserves has the reserve of each pool that has running relays. The variable is global, because
// the relays of different Timers have nothing in common but their pool.
var reserves = reserveSet{byPool: map[*pgxpool.Pool]*reserve{}}

type reserveSet struct {
	mu     sync.Mutex
	byPool map[*pgxpool.Pool]*reserve
}

// join returns the reserve of a pool, which the caller must later pass to leave.
func (s *reserveSet) join(ctx context.Context, shared *pgxpool.Pool) (*reserve, error) {
	// The extra pool can outlast the relay that adds it.
	extra, err := newExtraPool(context.WithoutCancel(ctx), shared.Config())
	if err != nil {
		return nil, err
	}
	r, relays := s.count(shared, 1)
	if relays <= maxReserveConns {
		r.grow(extra)
	} else {
		extra.Close()
	}
	return r, nil
}

// leave closes an extra pool if the remaining relays cannot use them all.
func (s *reserveSet) leave(r *reserve) {
	if _, relays := s.count(r.shared, -1); relays < maxReserveConns {
		r.shrink()
	}
}

// count changes the number of a pool's relays. It returns their reserve, and the new number.
func (s *reserveSet) count(shared *pgxpool.Pool, change int) (_ *reserve, relays int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.byPool[shared]
	if r == nil {
		r = &reserve{shared: shared, free: make(chan *pgxpool.Pool, maxReserveConns)}
		s.byPool[shared] = r
	}
	r.relays += change
	if r.relays == 0 {
		delete(s.byPool, shared)
	}
	return r, r.relays
}

func (r *reserve) grow(extra *pgxpool.Pool) {
	r.mu.Lock()
	r.extras = append(r.extras, extra)
	r.mu.Unlock()
	r.free <- extra
}

// shrink closes the next free extra pool. It waits for no statement of the remaining relays, because
// they are fewer than the extra pools, and each holds one at most.
func (r *reserve) shrink() {
	extra := <-r.free
	r.mu.Lock()
	r.extras = slices.DeleteFunc(r.extras, func(other *pgxpool.Pool) bool { return other == extra })
	r.mu.Unlock()
	extra.Close()
}

// acquire waits for a free extra pool, and returns its connection. Callers are served in order.
func (r *reserve) acquire(ctx context.Context) (*relayConn, error) {
	var extra *pgxpool.Pool
	select {
	case extra = <-r.free:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	putBack := func() { r.free <- extra }
	conn, err := extra.Acquire(ctx)
	switch {
	case err == nil:
		r.refusal.Store(nil)
		return &relayConn{Conn: conn, afterRelease: []func(){putBack}}, nil
	case ctx.Err() == nil:
		// Keep only the error's text. If Relay.Run saw the SQLSTATE, it could treat the failure as
		// permanent, and stop.
		r.refusal.Store(new(err.Error()))
		// If the server has room for only some connections, the relays use those during the pause.
		time.AfterFunc(refusalPause, putBack)
	default:
		putBack()
	}
	return nil, err
}

// isOpen reports whether the reserve has a connection.
func (r *reserve) isOpen() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.extras, func(extra *pgxpool.Pool) bool { return extra.Stat().TotalConns() > 0 })
}

// reset is like [pgxpool.Pool.Reset].
func (r *reserve) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, extra := range r.extras {
		extra.Reset()
	}
}
