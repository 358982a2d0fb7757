package ops

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// After a retry has passed on a part, the rest waits for minutes although the queue is empty.
func TestTheRestOfABacklogIsNeverWell(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	names := entry.Of(l.String(), "orders")
	for name, c := range map[string]struct {
		limited  bool
		held     int64
		age      time.Duration
		findings int
		unseen   int
	}{
		"just retried":        {true, 30, 0, 0, 1},
		"a few that stay":     {true, 2, snapshot.MediumWindow, 1, 0},
		"passing":             {true, 2, snapshot.HistoryInterval, 0, 0},
		"busy, with no limit": {false, 30, 0, 0, 0},
		"was down":            {false, 2, snapshot.MediumWindow, 0, 1},
	} {
		s := snapshot.New()
		s.Entries.Queues[names], s.Entries.BacklogAge[names] = management.Queue{Name: names.Queue(), DeadLettering: &c.held}, c.age
		s.Bindings[names.Queue()] = []management.Binding{{Destination: "orders", DestinationType: "queue"}}
		if c.limited {
			s.Queue["orders"] = management.Queue{Ready: new(int64(0)), Arguments: map[string]any{"x-overflow": "reject-publish", "x-max-length": 5.0}}
		}
		d := diagnosis{ladder: l, snapshot: s}
		d.checkStuckEntries()
		require.Len(t, d.findings, c.findings, name)
		assert.Len(t, d.unchecked, c.unseen, name)
		assert.Empty(t, s.Unchecked, "a check changes no snapshot")
		for _, f := range d.findings {
			assert.Contains(t, f.Remedy, "cannot be raised")
		}
	}
}

func TestStuckRemedyNamesStoppedQueuesWhereTheyAreUnseen(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	names := entry.Of(l.String(), "orders")
	for version, unseen := range map[string]bool{"3.12.14": false, "3.13.0": true, "4.0.9": true, "4.1.0": false, "": false} {
		s := snapshot.New()
		s.Broker.Version = version
		s.Broker.VHost = "shop"
		s.DeadLetters.Stuck[l.Level(1)] = 1
		s.Entries.Queues[names] = management.Queue{Name: names.Queue(), DeadLettering: new(int64(2))}
		s.Entries.BacklogAge[names] = time.Hour
		s.Bindings[names.Queue()] = []management.Binding{{Destination: "orders", DestinationType: "queue"}}
		d := diagnosis{ladder: l, snapshot: s}
		d.checkDeadLetters()
		d.checkStuckEntries()
		require.Len(t, d.findings, 2, version)
		for _, f := range d.findings {
			assert.Equal(t, unseen, strings.Contains(f.Remedy, "`rabbitmq-queues quorum_status --vhost 'shop' QUEUE`"), "%s: %s", version, f.Remedy)
		}
	}
}

func TestAStuckMessageKeepsTheLogBefore43(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	for version, keeps := range map[string]bool{"3.10.8": true, "4.2.6": true, "4.3.0": false, "": false} {
		s := snapshot.New()
		s.Broker.Version, s.DeadLetters.Stuck[l.Level(1)] = version, 1
		d := diagnosis{ladder: l, snapshot: s}
		d.checkDeadLetters()
		require.Len(t, d.findings, 1, version)
		assert.Equal(t, keeps, strings.Contains(d.findings[0].Problem, "whole log on disk"), version)
	}
}
