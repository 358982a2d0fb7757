package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
)

func TestReasonsLeaveOutTheValuesThatTheirRowShows(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("call the shop: ", 5)
	all := overview.GroupSet{}
	for i := range 6 {
		for _, reason := range []string{
			fmt.Sprintf("customer c%d: cannot unmarshal string into int64", i%2),
			long + "https://acme.example/in: " + long + "EOF",
		} {
			all.Add(overview.FailedMessage(&ladder.Delivery{Failure: &ladder.Failure{Reason: reason}}))
		}
	}
	reasons := overview.Reasons(nil, time.Time{}, map[string][]overview.Group{"hooks.failed": all.Sorted()}, nil)
	show := func(out io.Writer) { require.NoError(t, printReasons(out, reasons, false, true)) }

	var piped strings.Builder
	show(&piped)
	assert.Contains(t, piped.String(), "\n  c0 (3), c1 (3)\n")
	assert.NotContains(t, piped.String(), "(6)")

	onTerminal := printOnTerminal(t, show)
	assert.NotContains(t, onTerminal, "int64 (6)")
	assert.Contains(t, onTerminal, "\n  acme.example (6)\n", "the shortened reason lacks the host")
}
