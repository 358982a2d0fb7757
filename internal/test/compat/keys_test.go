package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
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

func TestDataOfKeysAndExchangesSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withKeys, storedWithKeys)
}

func TestDataOfBusyAndHeldKeysSharedWithTheLastRelease(t *testing.T) {
	t.Parallel()
	oldProgram, newProgram := lastRelease(t).program(t, "keyed"), workingTree(t).program(t, "keyed")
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
}

// withBusyKeys is the first release whose deferrals store the key and the start of the lateness,
// and whose journal names busy keys.
const withBusyKeys = "d8fc0df2"

func TestDataOfBusyKeysSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	program := treeOf(t, withBusyKeys).program(t, "keyed")
	s := newSite(t)
	old := s.start(t, program)
	require.Eventually(t, func() bool { return len(old.lines()) > 0 }, testwait.Limit, 50*time.Millisecond)
	ch := fixture.OpenChannel(t, s.url)
	var want []string
	for i := range 1000 {
		body := fmt.Sprint("busy ", i)
		require.NoError(t, ch.Publish("", "mailer", false, false, amqp.Publishing{MessageId: body, Body: []byte(body)}))
		want = append(want, fmt.Sprintf("mailer: handled %q", body))
	}
	reader := s.journalReader(t)
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		j, err := reader.Read(t.Context())
		require.NoError(c, err)
		busy := j.BusyKeys(ops.Query{})["mailer"]
		require.Len(c, busy.Keys, 1)
		assert.Equal(c, "busy", busy.Keys[0].Key)
		assert.Positive(c, busy.Keys[0].Waiting)
	}, testwait.Limit, 100*time.Millisecond)
	old.stop()

	// This consumer has no Key, so it defers nothing. Only the release's deferrals have a due time.
	observer := &fixture.Handled{}
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "mailer"}
	config.Connection.Observer = observer
	var deferred sync.Map // from the id to the lateness since the end of the deferral
	fixture.Start(t, fixture.MustLadder(t, ladder.Config{Levels: 4}), config, func(_ context.Context, d *ladder.Delivery) error {
		if !d.NotBefore.IsZero() {
			deferred.Store(d.MessageId, d.Lateness)
			assert.True(t, ops.Filter{Key: new("busy")}.Failed(d), "the deferred message has its key")
		}
		return nil
	})
	got := func() []string {
		all := old.lines()[1:] // the first line says that the program is ready
		for _, e := range observer.List() {
			all = append(all, fmt.Sprintf("mailer: handled %q", e.MessageID))
		}
		return all
	}
	awaitLines(want, got)
	require.NoError(t, difference(want, got()))

	checked := 0
	for _, e := range observer.List() {
		if sinceDeferral, ok := deferred.Load(e.MessageID); ok {
			require.Greater(t, e.Lateness, sinceDeferral, "the lateness includes the deferral")
			checked++
		}
	}
	require.Positive(t, checked)
}
