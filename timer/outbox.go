package timer

// A row of the outbox table is a timer that has fallen due, and whose confirm is not yet recorded.
// No column names the row's state. The state follows from retry_at:
//
//	state       retry_at     event                                        next state  attempts
//	----------  -----------  -------------------------------------------  ----------  ------------
//	no row                   a relay claims a timer or a schedule         leased      1
//	                         (moveToOutboxSQL, claimRunsSQL)
//
//	leased      the end of   its relay renews the lease                   leased
//	            the lease,   (renewLeasesSQL, renewSlowClaimSQL)
//	            up to 30 s   its relay records a confirm (deleteSentSQL)  no row
//	            ahead        its relay gives it back (recordUnsentSQL)    ready       -1 if over 1
//	                         its relay records a failure (the same)       failed
//	                         its relay gives up on it (the same)          unsendable
//	                         the lease ends, as when its relay has died   ready
//
//	failed      the end of   the backoff ends                             ready
//	            the backoff, a user calls Resend while over 30 s are      ready
//	            up to 4096 s left (resendSQL)
//	            ahead
//
//	ready       now or in    any relay claims it (claimRetriesSQL)        leased      +1
//	            the past     a user deletes it while attempts is 0        no row
//
//	unsendable  -infinity    a user calls Resend (resendSQL), or any      ready       0 if it is 1
//	                         relay starts (resendAllSQL)
//	                         a user deletes it                            no row
//
//	leased or   too far      any relay finds that the database's clock    ready
//	failed      ahead        was set back (resetRetryTimesSQL)
//
// A user deletes a row by cancelling or replacing its timer, or by ending its schedule. All those
// statements use isDeletableSQL.
//
// A relay sets the column "error" when it records a failure or gives up. No statement clears the
// column, so it does not show the state. In the last 30 seconds of its backoff, a failed row
// therefore looks like a leased one, and isBackingOffSQL is false for it.
//
// These values are stored, and two releases share the table during a deployment, so they must keep
// their meanings.

// rowKeys names rows of the outbox table, with one array for each column of its primary key.
type rowKeys struct{ destinations, keys, ids []string }

const (
	// givenRowKeysSQL is a table of the arrays of rowKeys.
	givenRowKeysSQL = `unnest($1::text[], $2::text[], $3::text[]) AS given (d, k, id)`
	// findRowSQL looks up the outbox row with the primary key (d, k, id). It needs
	// forceIndexScanSQL.
	findRowSQL = `SELECT ctid FROM ladder.outbox WHERE destination = d AND key = k AND message_id = id::uuid`

	// lockRowsSQL locks the rows of rowKeys. If another transaction is updating a row, the
	// statement waits, and then locks the row's new version.
	lockRowsSQL = `SELECT count(*) FROM ` + givenRowKeysSQL + `, LATERAL (` + findRowSQL + ` FOR UPDATE) AS locked`

	// joinRowKeysSQL joins the outbox table with the arrays of rowKeys.
	joinRowKeysSQL = givenRowKeysSQL + ` WHERE ` + hasRowKeySQL

	// hasRowKeySQL is true for the outbox row with the primary key (d, k, id). It fetches the row
	// by ctid, because with a plain join, PostgreSQL could read a whole index, including the dead
	// rows.
	//
	// Each partition of a table has the same ctids, so the condition also compares the message's
	// id. That comparison avoids "=", which would allow the plain join again.
	//
	// An update gives a row a new ctid. The condition can therefore miss a row, unless an earlier
	// statement of the transaction has inserted the row, or locked it with lockRowsSQL.
	hasRowKeySQL = `ctid = (` + findRowSQL + `) AND message_id IS NOT DISTINCT FROM id::uuid`
)

func (r *rowKeys) add(destination, key, id string) {
	r.destinations = append(r.destinations, destination)
	r.keys = append(r.keys, key)
	r.ids = append(r.ids, id)
}

func (r *rowKeys) addTimer(c claimedTimer) {
	r.add(c.Destination, c.key, c.Publishing.MessageId)
}

func (r *rowKeys) addAll(other *rowKeys) {
	r.destinations = append(r.destinations, other.destinations...)
	r.keys = append(r.keys, other.keys...)
	r.ids = append(r.ids, other.ids...)
}
