package ops

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestFailedQueueThatDoesNotRun(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	d := &diagnosis{ladder: l, snapshot: snapshot.New()}
	d.snapshot.Failed.Queues = []snapshot.FailedQueue{{Queue: "mailer.failed"}}
	d.snapshot.Queue["mailer.failed"] = management.Queue{Name: "mailer.failed", State: snapshot.NodeDown}
	d.checkFailedMessages()
	require.Len(t, d.findings, 1)
	require.Equal(t, QueueNotRunning, d.findings[0].Code)
}

func TestAdviceQuotesTheFailedQueue(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for queue, want := range map[string]string{
		"mailer.failed": "mailer", "it's $(x).failed": `'it'\''s $(x)'`, "-v.failed": "-- -v", ".failed": ".failed",
		"payment.failed.failed": "payment.failed.failed",
	} {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		d.snapshot.Failed.Queues = []snapshot.FailedQueue{{Queue: queue, Ready: 1}}
		d.checkFailedMessages()
		require.Len(t, d.findings, 1)
		for _, verb := range []string{"list", "replay", "drop --note WHY"} {
			require.Contains(t, d.findings[0].Remedy, "`ladder failed "+verb+" "+want+"`")
		}
		require.Contains(t, d.findings[0].Remedy, "--except 'message is too old'", "a replay would send expired passwords")
		require.Contains(t, d.findings[0].Remedy, "leaves messages whose deadline has passed, which --expired selects")
		require.Contains(t, ladder.ErrTooOld.Error(), "message is too old")
	}
}
