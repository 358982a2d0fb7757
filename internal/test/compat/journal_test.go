package compat

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// beforeJournal is the last release without a journal.
const beforeJournal = "a564a91"

// checkJournalFormat checks that a tree reads and writes the stored batches of notes. The check
// "golden files" proves that these include those of each release.
func checkJournalFormat(t *testing.T, _, next tree) error {
	t.Helper()
	return once(t, "the journal's format in "+next.name, func() error {
		out, err := next.runGo(t, "test", "-vet=off", "-v", "-run", "^TestGoldenBatches", "./internal/journal")
		if err != nil || !strings.Contains(out, "--- PASS: TestGoldenBatchesAreReadAndWritten") {
			return errors.Join(fmt.Errorf("the stored batches do not pass their test: %s", out), err)
		}
		return nil
	})
}

// attemptsIn counts the notes about the results of attempts. A slow machine adds notes of lateness.
func attemptsIn(j *ops.Journal) (count int) {
	for n := range j.History(ops.Query{}) {
		if n.Kind != ops.NoteLate {
			count++
		}
	}
	return count
}

// TestDataJournalWithAnEarlierRelease runs both versions on one queue, and only this one writes notes.
func TestDataJournalWithAnEarlierRelease(t *testing.T) {
	t.Parallel()
	all := releases(t)
	released := all[slices.IndexFunc(all, func(tr tree) bool { return tr.name == beforeJournal })]
	oldService, oldCommand, command := released.program(t, "service"), released.command(t), workingTree(t).command(t)
	s := site{url: brokertest.VHost(t), managementURL: brokertest.For(t).Broker.ManagementURL(), dir: t.TempDir()}
	s.configure(t, map[string]any{"levels": 4, "timeout": "1m"})
	s.succeed(t, command, "declare", "--journal", "--consumer", "mailer=welcome")

	l := fixture.MustLadder(t, ladder.Config{Levels: 4, Journal: true})
	var mu sync.Mutex
	var ours []string
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "mailer", Retry: ladder.FixedSteps{time.Second, time.Second}}
	stop := fixture.Start(t, l, config, func(_ context.Context, d *ladder.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		ours = append(ours, fmt.Sprintf("mailer: received %q for %s, attempt %d", d.Body, d.Destination, d.Attempt))
		if d.Attempt < 3 {
			return errors.New("busy")
		}
		return nil
	})
	stopSending := s.keepSending(t)
	old := s.deploy(t, oldService)
	var want []string
	for i := range stopSending() {
		for attempt := range 3 {
			want = append(want, fmt.Sprintf(`mailer: received "%d" for welcome, attempt %d`, i, attempt+1))
		}
	}
	handled := func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Concat(ours, old.lines())
	}
	testwait.Poll(testwait.Limit, func() bool { return len(handled()) >= len(want) })
	require.ElementsMatch(t, want, handled(), brokertest.LostOrEarly)
	old.stop()

	o, err := ops.New(ops.Config{Ladder: l, Connection: config.Connection})
	require.NoError(t, err)
	defer o.Close()
	require.NotEmpty(t, ours)
	r := o.JournalReader(time.Time{})
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		j, err := r.Read(t.Context())
		require.NoError(c, err)
		assert.Equal(c, len(ours), attemptsIn(j))
	}, testwait.Limit, 200*time.Millisecond)
	require.NoError(t, stop())

	// The release sees no fault and leaves the stream, which this version then deletes.
	s.succeed(t, oldCommand, "inspect")
	s.succeed(t, oldCommand, "remove", "--force", "--yes")
	assert.Contains(t, s.succeed(t, command, "remove", "--force", "--yes"), "its journal ladder.4x1s.journal is deleted")
	_, err = r.Read(t.Context())
	require.ErrorIs(t, err, ops.ErrNoJournal)
}
