package compat

import "testing"

// withStopped is the first release with stopped messages.
const withStopped = "338e5657"

// storedWithStopped is like storedLater, for testdata/stored/later/keys/routes/stopped.
var storedWithStopped = map[string][]string{
	"stopped": {
		`listed "retried"`, `received "retried" for welcome, attempt 2, after "busy" in mailer`,
		`listed "hurried"`, `received "hurried" for welcome, attempt 1`,
		`listed "replayed"`, `a level holds "replayed" for welcome, attempt 1`,
		`listed "dropped"`,
	},
}

func TestDataOfStoppedMessagesSurvivesUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withStopped, storedWithStopped)
}
