// Package ledger tests combinations of features and faults on a real broker. From a seed it draws a
// queue, a consumer's configuration, messages and events. It runs them in a virtual host, ends all
// faults, and then accounts for each message. A seed fixes the scenario but not the timing, so a
// failure can need several runs to appear again.
//
// In some scenarios, other services use the same ladder. Their short-lived queues come and go, or
// they purge, delete or fill a queue. A bystander must get its messages on time nevertheless. At the
// end of each scenario, the levels must be empty.
//
// An operator can scan, stop and replay the waiting messages. Scans and stops run to their end, are
// cancelled, or are killed by cutting all their connections. Only a kill may cause duplicates.
//
// Without flags, TestFaultLedger runs a few fixed seeds. The flags are:
//
//	-seed N       the first seed; defaults to 1 with -seeds
//	-seeds N      the number of seeds; defaults to 1 with -seed
//	-with a,b     adds features to each scenario
//	-without a,b  removes features, to find those that a failure needs
//	-history      logs the whole history of each seed
//	-timing       adds the checks that only hold on an idle machine, such as that of RateLimit
//	-rolling      instead drains and restarts each of three nodes under load, with one seed
//
// With LADDER_HOLDING=on, publishers use the holding queues of RabbitMQ 4.4 from their first message.
//
// The rolling restart takes minutes, so CI runs it only in the stage soak.
package ledger
