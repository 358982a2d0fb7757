package timer

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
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
	shared, reserve *pgxpool.Pool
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

// acquire returns a connection of the shared pool or the reserve, whichever is free first.
func (p *relayPool) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	waiting, stop := context.WithCancel(ctx)
	var reserveConn *pgxpool.Conn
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
		return nil, fmt.Errorf("%w: %w", fullErr, err)
	}
	return conn, withoutPassword(err)
}

// acquireReserve waits until the shared pool is full and the reserve connection is free, and
// returns that connection. If ctx ends first, the connection is nil. fullErr then says why the
// reserve was unavailable, or is nil if the reserve was never needed.
func (p *relayPool) acquireReserve(ctx context.Context) (_ *pgxpool.Conn, fullErr error) {
	wait := reserveDelay
	if p.reserve.Stat().TotalConns() > 0 {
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
		conn, err := p.reserve.Acquire(ctx)
		switch {
		case err == nil:
			return conn, nil
		case ctx.Err() == nil:
			// Include only the error's text. If the error were wrapped, Relay.Run could see the
			// SQLSTATE, treat the failure as permanent, and stop.
			fullErr = fullPoolError(stat, "was refused ("+err.Error()+")")
			wait = time.Second
		case fullErr == nil:
			fullErr = fullPoolError(stat, "is busy or does not answer")
		}
	}
}

func fullPoolError(stat *pgxpool.Stat, reserve string) error {
	return fmt.Errorf("ladder: the pool is full (MaxConns %d), and the relay's reserve connection %s", stat.MaxConns(), reserve)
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
	conn *pgxpool.Conn
}

func (tx pooledTx) Rollback(ctx context.Context) error {
	defer tx.conn.Release()
	return tx.Tx.Rollback(ctx)
}
