package main

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestStatusNamesTheLadderOfAPublisherWithAnotherName(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	brokertest.UseLevels(t, address)
	// The flags of a suggested command override these, as they override the environment.
	flags = slices.Concat(flags, strings.Fields("--name shop --levels 1 --unit 1h"))
	do := succeeding(t, flags)
	do("declare --consumer mailer=reminder")
	do("--name unused declare")
	do("--name team declare --consumer billing=invoice")
	do("--name team publish invoice 1h --body x")
	require.NoError(t, channel(t, address).ExchangeDeclare("events", "topic", true, false, false, false, nil))
	do("--name events declare --exchange events")
	do("--name events publish --exchange events paid 1h --body x")
	do("--name ladder --levels 2 publish reminder 0s --body x --declare") // too large for a migration
	do("--name ladder --levels 2 publish reminder 1h --body x --declare")
	do("--name checkout publish reminder 1h --body x --declare")

	var out string
	eventually(t, func() bool {
		out = do("status").out
		return strings.Contains(out, "ladder.2x1h has 1 waiting and 1 parked") && strings.Contains(out, "checkout.1x1h")
	})
	for _, line := range []string{"status", "status mailer", "status -o json", "inspect", "verify", "verify --no-warnings"} {
		text := do(line).out // the exit code stays 0
		assert.Regexp(t, `ladder\.2x1h .*Config\.Name`, text, line)
		assert.NotRegexp(t, `All is well|(unused|team|events)\.1x1h`, text, line)
	}
	for _, suggested := range commandPattern.FindAllString(out, -1) {
		do(strings.NewReplacer("`ladder", "", "`", "", "QUEUE", "mailer", "DESTINATION", "reminder").Replace(suggested))
	}
	fixture.WaitForCount(t, address, "mailer", 1)
	assert.Contains(t, do("verify --no-warnings").out, "--name shop --unit 1h0m0s --levels 1 --queue-type quorum migrate --from-levels 1 --from-name checkout --switched`")
}

// A service with the wrong name can have a consumer too.
func TestStatusNamesABoundLadderWithParkedMessages(t *testing.T) {
	t.Parallel()
	flags, _ := at(t)
	do := succeeding(t, append(flags, "--levels=1"))
	do("declare --consumer mailer=reminder")
	do("--name checkout declare --consumer billing=invoice")
	do("--name checkout publish reminder 0s --body x --declare")
	eventually(t, func() bool { return strings.Contains(do("status").out, "has 1 parked message") })
	out := do("verify --no-warnings").out
	assert.Regexp(t, "--name checkout .*parking list`", out)
	assert.NotContains(t, out, "migrate")
}

func TestStatusDoesNotCutTheRescueOfStrandedMessages(t *testing.T) {
	t.Parallel()
	s := statusOf(t, 0, "")
	s.Stranded = strings.Repeat("It is long. ", 30) + "Run `ladder parking replay`."
	text := printOnTerminal(t, func(out io.Writer) { require.NoError(t, s.print(out, false)) })
	assertFits(t, text, 80)
	assert.Contains(t, text, "`ladder parking replay`")
}
