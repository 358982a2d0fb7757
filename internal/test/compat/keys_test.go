package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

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

// beforeBusySince is the last release whose deferrals store neither the key nor the due time.
const beforeBusySince = "14401577"

func TestDataOfBusyAndHeldKeysSharedWithAnEarlierRelease(t *testing.T) {
	t.Parallel()
	oldProgram, newProgram := treeOf(t, beforeBusySince).program(t, "keyed"), workingTree(t).program(t, "keyed")
	s := newSite(t)
	old, current := s.start(t, oldProgram), s.start(t, newProgram)
	for _, running := range []service{old, current} {
		require.Eventually(t, func() bool { return len(running.lines()) > 0 }, testwait.Limit, 50*time.Millisecond)
	}
	ch := fixture.OpenChannel(t, s.url)
	var want []string
	for i := range 300 {
		for _, key := range []string{"busy", "down"} {
			body := fmt.Sprint(key, " ", i)
			require.NoError(t, ch.Publish("", "mailer", false, false, amqp.Publishing{Body: []byte(body)}))
			want = append(want, fmt.Sprintf("mailer: handled %q", body))
		}
	}
	got := func() []string {
		isNote := func(line string) bool { return strings.HasPrefix(line, "note:") }
		return slices.DeleteFunc(slices.Concat(old.lines(), current.lines()), isNote)
	}
	awaitLines(want, got)
	require.NoError(t, difference(want, got()))
	assert.Zero(t, fixture.MessageCount(t, s.url, "mailer.failed"))
	assert.Contains(t, old.lines(), "note: a deferred message has its key: true")
	assert.Contains(t, current.lines(), "note: a deferred message has its key: false")
}
