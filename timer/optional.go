package timer

import (
	"context"
	"sync/atomic"
)

// An administrator can revoke PostgreSQL's own functions and catalogs. A statement that names a
// revoked one fails as a whole, even in a branch that it does not take. So a relay tests each
// optional one in a separate statement, and leaves out those that the server refuses.

// refusedFeatures lists the optional features that a relay must leave out. The zero value has none.
type refusedFeatures struct {
	settings      atomic.Bool // set_config, for forceIndexScanSQL and dropSilentRelaySQL
	tcpTimeouts   atomic.Bool // dropSilentRelaySQL
	transactionID atomic.Bool // renewSlowClaimSQL
	estimate      atomic.Bool // pendingSQL
}

// isRefused reports whether the user lacks a permission, or the server lacks a function.
func isRefused(err error) bool {
	const (
		insufficientPrivilege = "42501"
		undefinedFunction     = "42883"
	)
	state := sqlState(err)
	return state == insufficientPrivilege || state == undefinedFunction
}

// checkOptionalFeatures updates r.pool.lacks, and logs each feature that has become unavailable.
func (r *Relay) checkOptionalFeatures(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	features := []struct {
		isRefused         *atomic.Bool
		name, query, loss string
	}{
		{
			isRefused: &r.pool.refused.settings,
			name:      "set_config",
			query:     `SELECT set_config('jit', 'off', true) IS NOT NULL`,
			loss:      "a backlog can be slow, and timers stay locked for longer if this relay dies",
		},
		{
			isRefused: &r.pool.refused.transactionID,
			name:      "pg_current_xact_id_if_assigned",
			query:     `SELECT concat(pg_current_xact_id_if_assigned()) IS NOT NULL`,
			loss:      "messages may be sent again if the connection to the database is slow",
		},
		{
			isRefused: &r.pool.refused.estimate,
			name:      "pg_class",
			query:     `SELECT count(reltuples) = 0 FROM pg_class WHERE oid = 0`,
			loss:      "the number of pending timers is reported as 0",
		},
	}
	for _, feature := range features {
		allowed, err := r.pool.confirms(ctx, feature.query)
		if err != nil {
			return err
		}
		wasRefused := feature.isRefused.Swap(!allowed)
		if !allowed && !wasRefused {
			r.logger.WarnContext(ctx, "timer relay: the database refuses "+feature.name+", so "+feature.loss)
		}
	}
	return r.pool.checkTCPTimeouts(ctx)
}

// confirms runs a query that returns one Boolean. It returns false if the server refuses the query.
func (p *relayPool) confirms(ctx context.Context, query string) (result bool, err error) {
	err = p.QueryRow(ctx, query).Scan(&result)
	if isRefused(err) {
		return false, nil
	}
	return result, err
}
