package timer

// rowKeys names rows of the outbox table, with one array for each column of its primary key.
type rowKeys struct{ destinations, keys, ids []string }

const (
	// joinRowKeysSQL joins the outbox table with the arrays of rowKeys.
	joinRowKeysSQL = `unnest($1::text[], $2::text[], $3::text[]) AS given (d, k, id) WHERE ` + hasRowKeySQL

	// hasRowKeySQL is true for the outbox row with the primary key (d, k, id). It needs
	// forceIndexScanSQL. With a plain join, PostgreSQL could still read a whole index, including the
	// dead rows. A ctid misses a row that is updated meanwhile, so the relay must hold the lease.
	hasRowKeySQL = `ctid = (SELECT ctid FROM ladder.outbox WHERE destination = d AND key = k AND message_id = id::uuid)`
)

func (r *rowKeys) add(destination, key, id string) {
	r.destinations, r.keys, r.ids = append(r.destinations, destination), append(r.keys, key), append(r.ids, id)
}
