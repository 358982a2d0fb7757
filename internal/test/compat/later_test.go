package compat

import "testing"

// withLaterFeatures is the first release with the journal, timed pauses, the header ladder.origin,
// intervals, and spans that continue after a change.
const withLaterFeatures = "9874131"

// storedLater has the parts in testdata/stored/later, with the lines that they print for whole data.
var storedLater = map[string][]string{
	"journal": {
		`"retried" is retried, attempt 1, reason "busy"`, `"retried" waits`, `"retried" is succeeded, attempt 2, reason ""`,
		`"postponed" is postponed, attempt 1, reason "no quota"`, `"postponed" waits`, `"postponed" still waits`,
		`"replayed" is failed, attempt 1, reason "gone"`, `"replayed" is replayed, attempt 0, reason "maintenance"`,
		`"replayed" is succeeded, attempt 1, reason ""`,
		`"dropped" is failed, attempt 1, reason "gone"`, `"dropped" is dropped, attempt 0, reason "spam"`,
		`drop of 1 by anna`, `replay of 1 by anna`, `0 skipped, 0 dropped`,
	},
	"pause": {`for 20m0s by anna, because of maintenance`, `received "paused", during the pause: false`},
	"origin": {
		`received "retried" from amq.topic with order.created, attempt 2, priority 3, user: true`, `"retried" keeps the keys [audit]`,
		`received "failed" from amq.topic with order.created, attempt 1, priority 3, user: true`, `"failed" keeps the keys [audit]`,
		`received "expired" from amq.topic with order.expired, attempt 2, priority 0, user: false`,
		`"expired" has expired in inbox with [inbox], count 1, time: true`,
	},
	"schedules": {
		`listed "bill": @every 2w from 2100-02-01 09:00 in Europe/Berlin, third run 2100-03-01 08:00 UTC`,
		`received "sent" of bill, due 2020-01-04, from 2020-01-04 09:00 CET until 2100-01-04 09:00 CET`,
		`received "changed" of bill, due 2020-02-01, from 2020-01-04 09:00 CET until 2100-02-01 09:00 CET`,
	},
}

func TestDataOfLaterFeaturesSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withLaterFeatures, storedLater)
}
