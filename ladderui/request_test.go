package ladderui_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParametersAreReadRightOrNamed(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule(destination, "waits")
	for _, no := range []string{"0", "false", "No", "off"} {
		contains(t, s.get("timers?unsendable="+no), "waits")
	}
	contains(t, s.get("timers?unsendable=true"), "There are no unsendable timers")
	contains(t, s.get("timers?search=wa&search=x"), `the address has "search" more than once`, "waits")
	contains(t, s.get("explain?period=month"), `period "month": must be 10m, hour, day or week`)
	contains(t, s.get("explain?page=two"), `page "two": must be a number`)
	contains(t, s.get("explain?delay=-9223372036854775808ns"), "292 years")
	require.NotContains(t, s.get("timers?period=today&zone=UTC&zone=UTC"), "must be")
}
