package timer

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// A claim gives a relay a lease on rows of the outbox table: until their retry_at, no relay claims
// them again. A relay renews the leases of messages that wait for a slow broker or database.
const (
	// leaseSQL must not exceed 30 seconds, or resetRetryTimesSQL would end the lease. The subquery
	// gives the rows of a group the same time. A renewal covers many claims, so it varies that by group.
	leaseSQL = `(SELECT clock_timestamp() + interval '30 s')`

	renewInterval = 5 * time.Second

	// renewSlowClaimSQL follows a claim in its transaction. PostgreSQL commits only when it has sent
	// all rows, so on a slow line the leases could otherwise be over by then.
	renewSlowClaimSQL = `UPDATE ladder.outbox SET retry_at = ` + leaseSQL + `
WHERE (SELECT clock_timestamp() > now() + interval '1 s') AND retry_at >= now() + interval '30 s' AND xmin = pg_current_xact_id_if_assigned()::xid`
)

var renewLeasesSQL = `
UPDATE ladder.outbox SET retry_at = ` + leaseSQL + ` - (` + clampSQL("due") + ` - date_trunc('second', ` + clampSQL("due") + `))
FROM ` + joinRowKeysSQL + ` AND isfinite(retry_at)`

// keepLeased makes renewLeases cover the rows until stopRenewing is called.
func (d *dispatcher) keepLeased(rows *rowKeys) (stopRenewing func()) {
	d.leases.Store(rows, nil)
	return func() { d.leases.Delete(rows) }
}

// renewLeases must not run while outcomes are recorded, or it could overwrite their retry times.
func (d *dispatcher) renewLeases(ctx context.Context) {
	var all rowKeys
	for key := range d.leases.Range {
		held, _ := key.(*rowKeys)
		all.addAll(held)
	}
	err := d.changeLeased(ctx, renewLeasesSQL, all)
	if err != nil && ctx.Err() == nil {
		d.logger.WarnContext(ctx, "timer relay: could not renew leases, so messages may be sent again", "messages", len(all.ids), "error", err)
	}
}

// changeLeased locks the rows, and then runs the statement. Its arguments are the three arrays of
// rows, followed by columns. No statement checks which relay has the lease.
func (r *Relay) changeLeased(ctx context.Context, statement string, rows rowKeys, columns ...any) error {
	if len(rows.ids) == 0 {
		return nil
	}
	keys := []any{rows.destinations, rows.keys, rows.ids}
	args := slices.Concat(keys, columns)
	return r.withRetry(ctx, func(ctx context.Context) error {
		return r.pool.withIndexScans(ctx, func(b *pgx.Batch) {
			b.Queue(r.timers.inSchema(lockRowsSQL), keys...)
			b.Queue(r.timers.inSchema(statement), args...)
		})
	})
}
