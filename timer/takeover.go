package timer

import "context"

// Other relays take over the work of a relay that is frozen or cut off. They get its committed
// claims when the leases end (lease.go). They get the rows of its open transaction only when the
// server has ended that transaction. The settings in this file make the server end it. They are TCP
// timeouts, because a statement_timeout would also end the claims of a slow but healthy line.

// dropSilentRelaySQL is an expression that makes the server close the connection if the relay is
// silent for 20 seconds. The settings end with the transaction, because users share the pool.
//
// In two cases, the server counts as active while it waits for the relay:
//
//   - It sends the rows of a claim, and commits only afterwards. tcp_user_timeout ends that wait.
//   - It has run the first statements of a batch, and the others never arrive. It then has nothing
//     to send, so tcp_user_timeout needs the keepalive probes.
const dropSilentRelaySQL = `concat(set_config('tcp_user_timeout', '20s', true),
    set_config('tcp_keepalives_idle', '10s', true), set_config('tcp_keepalives_interval', '5s', true))`

// checkTCPTimeouts finds out whether to use dropSilentRelaySQL, because a server that does not run
// on Linux would log an unsupported setting at each call.
//
// A setting without an effect reads as 0. It also does so on a Unix socket, although a later
// connection can use TCP. Only the server's version tells these cases apart.
func (p *relayPool) checkTCPTimeouts(ctx context.Context) error {
	supported, err := p.confirms(ctx, `SELECT set_config('tcp_user_timeout', '20s', true) <> '0'`)
	if err == nil && !supported && !p.refused.settings.Load() {
		supported, err = p.confirms(ctx, `SELECT version() LIKE '%linux%'`)
	}
	if err == nil {
		p.refused.tcpTimeouts.Store(!supported)
	}
	return err
}

// beginSQL starts a transaction of several round trips, between which a relay can also freeze.
func (p *relayPool) beginSQL() string {
	const begin = `BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '10s'`
	if p.refused.tcpTimeouts.Load() {
		return begin
	}
	return begin + `; SELECT ` + dropSilentRelaySQL
}
