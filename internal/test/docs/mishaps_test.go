package docs

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// testsOfMishaps has the tests of each mishap in docs/troubleshooting.md, in the same order.
var testsOfMishaps = []string{
	// Handlers fail.
	"TestFailingHandlersAreNotWell",
	// A provider is down.
	"TestStatusNamesMishaps TestFaultLongAlertsFireAndStaySilent",
	// One customer is down.
	"TestStatusNamesMishaps",
	// Messages run out of attempts.
	"TestStatusNamesMishaps TestFaultLongAlertsFireAndStaySilent",
	// The consumers are gone, or keep crashing.
	"TestAQueueThatStandsStillIsNotWell TestAlertsOfBacklogs",
	// Handlers hang.
	"TestStatusShowsHangingHandlers TestHangingHandlerIsLoggedOnce TestAlertsOfBacklogs",
	// The consumers are too slow.
	"TestFaultStatusNamesSlowConsumers TestLateMessageIsLogged TestFaultLongAlertsFireAndStaySilent",
	// A queue stays paused.
	"TestStatusNamesMishaps TestAlertsOfBacklogs",
	// A destination is misspelled.
	"TestStatusSaysWhoFailsAndWhy TestFaultLongAlertsFireAndStaySilent",
	// Your exchange is deleted.
	"TestStatusNamesMishaps TestExchangeDeletedAndDeclaredAgain TestFaultLongAlertsFireAndStaySilent",
	// A queue is full, and rejects messages.
	"TestStatusNamesMishaps TestFaultLongInspectAFullQueue TestAlertsOfEntries TestFaultLongAlertsFireAndStaySilent",
	// A TTL policy matches the ladder.
	"TestStatusNamesMishaps TestTTLPolicyIsLoggedAndShown",
	// One of the ladder's queues is deleted.
	"TestStatusNamesMishaps TestOnlyAMessageDeclaresADeletedLevelAgain TestFaultLongAlertsFireAndStaySilent",
	// One of the ladder's queues is purged.
	"TestStatusCannotSeeAPurge",
	// The broker comes back empty.
	"TestEmptyBrokerShowsOnlyInTheLog TestPublisherLogsThatTheBrokerHasLostTheLadder TestConsumerLogsThatTheBrokerHasLostItsQueue",
	// The broker is down, or refuses the password.
	"TestStatusAndLogSayWhyConnectingFails",
	// The broker has restarted.
	"TestFaultLongInspectAfterARestart TestLogNamesTheNodeButNoPassword",
	// One node of a cluster is down.
	"TestFaultLongInspectACluster TestADeadNodeIsPrintedOnce",
	// The broker lacks memory or disk space.
	"TestFaultInspectAlarms TestFaultMemoryAlarm",
	// The management API is unreachable.
	"TestStatusNamesAnUnreachableAPI TestFaultSilentAPIIsNotBlamedOnADistantBroker",
	// No relay runs.
	"TestStatusNamesMishaps TestInspectChecksTimers TestFaultLongAlertsFireAndStaySilent",
}

func TestMishapsHaveTestsAndQuoteTheProduct(t *testing.T) {
	t.Parallel()
	var product, tests strings.Builder
	for name, source := range files(t, ".go") {
		if strings.HasSuffix(name, "_test.go") {
			tests.WriteString(source)
		} else {
			product.WriteString(source)
		}
	}
	_, table, found := strings.Cut(read(t, "docs/troubleshooting.md"), "\n| Mishap |")
	require.True(t, found)
	table, _, _ = strings.Cut(table, "\n\n")
	rows := regexp.MustCompile(`(?m)^\| .*`).FindAllString(table, -1)
	require.Len(t, rows, len(testsOfMishaps))
	quotes := regexp.MustCompile("`(.+?)`")
	for i, row := range rows {
		for _, quote := range quotes.FindAllStringSubmatch(row, -1) {
			assert.Positive(t, strings.Count(product.String(), quote[1]), "the product never says %s", quote[0])
		}
		for name := range strings.FieldsSeq(testsOfMishaps[i]) {
			assert.Positive(t, strings.Count(tests.String(), "\nfunc "+name+"("), "there is no %s", name)
		}
	}
}
