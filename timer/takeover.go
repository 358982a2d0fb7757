package timer

// Other relays take over the work of a relay that is frozen or cut off. They get its committed
// claims when the leases end (lease.go). They get the rows of its open transaction only when the
// server has ended that transaction. The settings in this file make the server end it.

// dropSilentRelaySQL is an expression that makes the server close the connection if the relay is
// silent for 20 seconds. The settings end with the transaction, because users share the pool.
//
// In two cases, the server counts as active while it waits for the relay:
//
//   - It sends the rows of a claim, and commits only afterwards. tcp_user_timeout ends that wait.
//   - It has run the first statements of a batch, and the others never arrive. It then has nothing
//     to send, so tcp_user_timeout needs the keepalive probes.
//
// A server that does not run on Linux would log an unsupported setting at each call.
const dropSilentRelaySQL = `CASE WHEN version() LIKE '%linux%' THEN concat(set_config('tcp_user_timeout', '20s', true),
    set_config('tcp_keepalives_idle', '10s', true), set_config('tcp_keepalives_interval', '5s', true)) END`

// beginSQL starts a transaction of several round trips, between which a relay can also freeze.
const beginSQL = `BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '10s'; SELECT ` + dropSilentRelaySQL
