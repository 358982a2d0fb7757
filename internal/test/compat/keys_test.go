package compat

import "testing"

// withKeys is the first release with consumers' keys, and with messages for users' exchanges.
const withKeys = "f6127e9c"

// storedWithKeys is like storedLater, for the parts in testdata/stored/later/keys.
var storedWithKeys = map[string][]string{
	"exchange": {
		`connected to [events]`, `listed "parked" for events with invoice.parked`,
		`received "parked" from events with invoice.parked, attempt 1`,
		`received "waiting" from events with invoice.waiting, attempt 1`,
		`received "retried" from events with invoice.retried, attempt 2`,
		`another subscriber has "parked"`, `another subscriber has "waiting"`, `another subscriber has "retried"`,
	},
	"keys": {
		`1 consumer holds the key for 20m0s, because of no quota`, `0 queues are held, 0 skipped, 0 dropped`,
		`"refused" is retried, attempt 1`,
		`"replayed" is failed, attempt 1`, `"replayed" is replayed, attempt 0`, `"replayed" is deferred, attempt 1`,
		`"refused" has attempt 2, waited for its key: false`,
		`"replayed" has attempt 1, waited for its key: true`,
		`"untried" has attempt 1, waited for its key: true`,
	},
}

func TestDataOfKeysAndExchangesSurvivesUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withKeys, storedWithKeys)
}
