package timer

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/semaphore"
)

const (
	// reserveDelay is how long a relay waits before opening an extra connection if the pool is
	// full.
	reserveDelay       = 100 * time.Millisecond
	reserveIdleTimeout = time.Minute
)

// A relayPool runs a relay's statements on the pool that is shared with the application. While that
// pool is full, the relay also uses a reserve connection, so slow handlers cannot delay timers.
type relayPool struct {
	shared  *pgxpool.Pool
	reserve *reserve
	// turn limits the relay to one reserve connection at a time. A relay with a backlog or a locked
	// table therefore leaves the other connections to the other relays.
	turn    *semaphore.Weighted
	refused refusedFeatures
}

func newRelayPool(r *reserve) *relayPool {
	return &relayPool{
		shared:  r.shared,
		reserve: r,
		turn:    semaphore.NewWeighted(1),
	}
}

// newExtraPool returns a pool for one connection, with the application's hooks and tracers. It does
// not connect yet.
func newExtraPool(ctx context.Context, shared *pgxpool.Config) (*pgxpool.Pool, error) {
	config := shared.Copy()
	if o := config.New2Options; o != nil { // NewWithConfig would panic
		o.MaxConns = 1
		o.MinConns = new(int32)
		o.MinIdleConns = new(int32)
		o.MaxConnIdleTime = new(reserveIdleTimeout)
		return pgxpool.New2(ctx, config.ConnString(), *o)
	}
	config.MaxConns = 1
	config.MinConns = 0
	config.MinIdleConns = 0
	config.MaxConnIdleTime = reserveIdleTimeout
	return pgxpool.NewWithConfig(ctx, config)
}

// A relayConn is a connection of the shared pool or the reserve.
type relayConn struct {
	*pgxpool.Conn
	afterRelease []func()
}

// Release is like [pgxpool.Conn.Release], so a second call does nothing.
func (c *relayConn) Release() {
	c.Conn.Release()
	for _, f := range c.afterRelease {
		f()
	}
	c.afterRelease = nil
}

// acquire returns a connection of the shared pool or the reserve, whichever is free first. The
// caller must not wait for another connection, or for the broker, before it releases this one.
func (p *relayPool) acquire(ctx context.Context) (*relayConn, error) {
	waiting, stop := context.WithCancel(ctx)
	var reserveConn *relayConn
	var fullErr error
	done := make(chan struct{})
	go func() {
		defer close(done)
		reserveConn, fullErr = p.acquireReserve(waiting)
		stop()
	}()
	conn, err := p.shared.Acquire(waiting)
	stop()
	<-done
	switch {
	case reserveConn != nil && err == nil:
		reserveConn.Release()
	case reserveConn != nil:
		return reserveConn, nil
	case err != nil && fullErr != nil:
		return nil, fmt.Errorf("%w: %w", fullErr, withoutPassword(err))
	case err != nil:
		return nil, withoutPassword(err)
	}
	return &relayConn{Conn: conn}, nil
}

// acquireReserve waits until the shared pool is full and a reserve connection is free, and returns
// that connection. If ctx ends first, the connection is nil. fullErr then says why the reserve was
// unavailable, or is nil if the reserve was never needed.
func (p *relayPool) acquireReserve(ctx context.Context) (_ *relayConn, fullErr error) {
	wait := reserveDelay
	if p.reserve.isOpen() {
		wait = 0
	}
	for {
		select {
		case <-ctx.Done():
			return nil, fullErr
		case <-time.After(wait):
		}
		wait = reserveDelay
		stat := p.shared.Stat()
		if stat.AcquiredConns() < stat.MaxConns() {
			continue
		}
		conn, err := p.acquireInTurn(ctx)
		if err == nil {
			return conn, nil
		}
		fullErr = fullPoolError(stat, p.reserve.refusal.Load())
	}
}

// acquireInTurn waits until the relay has no other reserve connection, and then acquires one.
func (p *relayPool) acquireInTurn(ctx context.Context) (*relayConn, error) {
	if err := p.turn.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	endTurn := func() { p.turn.Release(1) }
	conn, err := p.reserve.acquire(ctx)
	if err != nil {
		endTurn()
		return nil, err
	}
	conn.afterRelease = append(conn.afterRelease, endTurn)
	return conn, nil
}

func fullPoolError(stat *pgxpool.Stat, refusal *string) error {
	state := "is busy or does not answer"
	if refusal != nil {
		state = "was refused (" + *refusal + ")"
	}
	return fmt.Errorf("ladder: the pool is full (MaxConns %d), and the relay's reserve connection %s", stat.MaxConns(), state)
}

// Exec is like [pgxpool.Pool.Exec].
func (p *relayPool) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	conn, err := p.acquire(ctx)
	if err != nil {
		return pgconn.CommandTag{}, err
	}
	defer conn.Release()
	return conn.Exec(ctx, sql, args...)
}

// QueryRow is like [pgxpool.Pool.QueryRow], but the statement runs when the row is scanned.
func (p *relayPool) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	return scanFunc(func(results ...any) error {
		conn, err := p.acquire(ctx)
		if err != nil {
			return err
		}
		defer conn.Release()
		return conn.QueryRow(ctx, sql, args...).Scan(results...)
	})
}

type scanFunc func(results ...any) error

func (f scanFunc) Scan(results ...any) error { return f(results...) }

// BeginTx starts a transaction whose connection is released only by Rollback. Call BeginTx through
// [pgx.BeginTxFunc], which always calls Rollback, even after Commit.
func (p *relayPool) BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error) {
	conn, err := p.acquire(ctx)
	if err != nil {
		return nil, err
	}
	tx, err := conn.BeginTx(ctx, options)
	if err != nil {
		conn.Release()
		return nil, err
	}
	return pooledTx{tx, conn}, nil
}

type pooledTx struct {
	pgx.Tx
	conn *relayConn
}

func (tx pooledTx) Rollback(ctx context.Context) error {
	defer tx.conn.Release()
	return tx.Tx.Rollback(ctx)
}
