package timer

import (
	"context"
	"time"
)

// A claim gives a relay a lease on rows of the outbox table: until their retry_at, no relay claims
// them again. A relay renews the leases of messages that wait for a slow broker or database.
const (
	// leaseSQL must not exceed 30 seconds, or resetRetryTimesSQL would end the lease. The subquery
	// gives the rows of a group the same time. A renewal covers many claims, so it varies that by group.
	leaseSQL = `(SELECT clock_timestamp() + interval '30 s')`

	renewInterval  = 5 * time.Second
	renewLeasesSQL = `UPDATE ladder.outbox SET retry_at = ` + leaseSQL + ` - (due - date_trunc('second', due)) FROM ` + joinRowKeysSQL + ` AND isfinite(retry_at)`

	// renewSlowClaimSQL follows a claim in its transaction. PostgreSQL commits only when it has sent
	// all rows, so on a slow line the leases could otherwise be over by then.
	renewSlowClaimSQL = `UPDATE ladder.outbox SET retry_at = ` + leaseSQL + `
WHERE (SELECT clock_timestamp() > now() + interval '1 s') AND retry_at >= now() + interval '30 s' AND xmin = pg_current_xact_id_if_assigned()::xid`
)

// rowKeys names rows of the outbox table, with one array for each column of its primary key.
type rowKeys struct{ destinations, keys, ids []string }

// joinRowKeysSQL avoids IN, whose cached plan takes quadratic time if the table was empty before.
const joinRowKeysSQL = `unnest($1::text[], $2::text[], $3::text[]) AS given (d, k, id) WHERE destination = d AND key = k AND message_id = id::uuid`

func (r *rowKeys) add(destination, key, id string) {
	r.destinations, r.keys, r.ids = append(r.destinations, destination), append(r.keys, key), append(r.ids, id)
}

// renewLeases must not run while outcomes are recorded, or it could overwrite their retry times.
func (d *dispatcher) renewLeases(ctx context.Context) {
	var all rowKeys
	for key := range d.leases.Range {
		held, _ := key.(*rowKeys)
		all = rowKeys{append(all.destinations, held.destinations...), append(all.keys, held.keys...), append(all.ids, held.ids...)}
	}
	if len(all.ids) > 0 {
		d.execWithRetry(ctx, renewLeasesSQL, all.destinations, all.keys, all.ids)
	}
}
