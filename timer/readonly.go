package timer

import (
	"context"
	"log/slog"
	"reflect"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder/internal/safe"
)

// A connection can turn read-only for two reasons. After a switchover, it still leads to the former
// primary, so its pool must be reset. With a full disk, the whole database is read-only. The pool
// must then keep its connections for the application's reads, because it may get no new ones. To tell
// the two apart, a check opens a new connection and asks whether that one can write.

const (
	// recheckDelay is the pause after a check that has found no writable server.
	recheckDelay = time.Second
	// maxCheckTime is long, because pgx waits two minutes for each silent host by default.
	maxCheckTime = 10 * time.Minute
)

// A checkablePool is a [*pgxpool.Pool], or a user's type that wraps one.
type checkablePool interface {
	Reset()
	Config() *pgxpool.Config
}

func isReadOnly(err error) bool {
	const readOnlyTransaction = "25006"
	return sqlState(err) == readOnlyTransaction
}

// resetPoolIfReadOnly handles the error of a user's call. It waits for the check, so that the next
// call can succeed. The check outlasts ctx, or callers with short deadlines would never finish one.
func resetPoolIfReadOnly(ctx context.Context, db DB, err error) {
	if !isReadOnly(err) {
		return
	}
	if pool, ok := db.(checkablePool); ok && hasRealConfig(ctx, pool) {
		select {
		case <-writeChecks.start(context.WithoutCancel(ctx), pool):
		case <-ctx.Done():
		}
		return
	}
	if pool, ok := db.(interface{ Reset() }); ok {
		pool.Reset()
	}
}

// hasRealConfig reports whether pgx accepts the pool's configuration, which a mock may have made
// up. pgx has no way to ask that: it panics unless it has created the configuration itself.
func hasRealConfig(ctx context.Context, pool checkablePool) bool {
	defer func() { _ = recover() }()
	extra, err := newExtraPool(ctx, pool.Config())
	if err == nil {
		extra.Close()
	}
	return true
}

// writeChecks lets all callers of a pool share one check, even those of different schemas.
var writeChecks writeCheckSet

type writeCheckSet struct {
	current sync.Map // from the result of identify to the result of start
}

// start runs resetIfWritable in the background, unless the pool has a current check. The returned
// channel is closed when the check has ended, or has taken databaseTimeout.
func (c *writeCheckSet) start(ctx context.Context, pool checkablePool) <-chan struct{} {
	key := identify(pool)
	waiting, stopWaiting := context.WithTimeout(ctx, databaseTimeout)
	if other, exists := c.current.LoadOrStore(key, waiting.Done()); exists {
		stopWaiting()
		done, _ := other.(<-chan struct{})
		return done
	}
	go func() {
		defer stopWaiting()
		forget := func() { c.current.Delete(key) }
		var wasReset bool
		// The pool can be a user's wrapper, and a user's call has no logger.
		safe.Do(slog.Default(), "the check of a read-only pool", func() { wasReset = resetIfWritable(ctx, pool) })
		if wasReset {
			forget()
		} else {
			time.AfterFunc(recheckDelay, forget)
		}
	}()
	return waiting.Done()
}

// identify returns a map key for a pool, even if a user's wrapper is not comparable.
func identify(pool checkablePool) any {
	if reflect.ValueOf(pool).Comparable() {
		return pool
	}
	return pool.Config().ConnString()
}

// resetIfWritable resets the pool if a new connection can write, and reports whether it did.
func resetIfWritable(ctx context.Context, pool checkablePool) bool {
	const tooManyConnections = "53300"
	ctx, cancel := context.WithTimeout(ctx, maxCheckTime)
	defer cancel()
	writable, err := newConnectionCanWrite(ctx, pool.Config())
	switch {
	case writable:
		pool.Reset()
	case sqlState(err) == tooManyConnections:
		makeRoom(ctx, pool)
	}
	return writable
}

func newConnectionCanWrite(ctx context.Context, config *pgxpool.Config) (writable bool, err error) {
	extra, err := newExtraPool(ctx, config)
	if err != nil {
		return false, err
	}
	defer extra.Close()
	err = extra.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
		defer cancel()
		return conn.QueryRow(ctx, `SELECT NOT current_setting('transaction_read_only')::bool`).Scan(&writable)
	})
	return writable, err
}

// makeRoom closes one connection of a full pool, so that the next check can connect. Otherwise a
// pool that has all the connections that the server allows would stay read-only.
func makeRoom(ctx context.Context, handle checkablePool) {
	pool, ok := handle.(interface {
		Stat() *pgxpool.Stat
		AcquireFunc(ctx context.Context, f func(*pgxpool.Conn) error) error
	})
	if !ok {
		return
	}
	if stat := pool.Stat(); stat.TotalConns() == stat.MaxConns() {
		_ = pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error { return conn.Conn().Close(ctx) })
	}
}
