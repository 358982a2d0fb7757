package compat

import "testing"

// withRoutes is the first release with routes of short-lived queues, and with the keys of failures.
const withRoutes = "53fe8101"

// storedWithRoutes is like storedLater, for the parts in testdata/stored/later/keys/routes.
var storedWithRoutes = map[string][]string{
	"routes": {
		`the destination leads to mailer-routes`,
		`received "first" for welcome-routes`, `received "last" for welcome-routes`, `parked "unbound"`, `parked "deleted"`,
	},
	"failures": {
		`"plain" is found by its key: true`, `the key of "plain" finds that "plain" is failed`,
		`"empty" is found by its key: true`, `the key of "empty" finds that "empty" is failed`,
		`"shortened" is found by its key: true`, `the key of "shortened" finds that "shortened" is failed`,
		`"retried" is found by its key: true`, `the key of "retried" finds that "retried" is retried`,
	},
}

func TestDataOfRoutesAndFailureKeysSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withRoutes, storedWithRoutes)
}
