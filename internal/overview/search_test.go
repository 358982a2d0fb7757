package overview

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/timersearch"
	"github.com/rabbitladder/ladder/ops"
)

func newSearch(t *testing.T, text string, tables ...timersearch.Table) Search {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://127.0.0.1:1"}}})
	require.NoError(t, err)
	searchTimers := func(context.Context, string) ([]timersearch.Table, error) { return tables, nil }
	return Search{Operator: o, Text: text, SearchTimers: searchTimers}
}

func TestOnlyAWholeScanHasNoGap(t *testing.T) {
	t.Parallel()
	q := queueScan{expected: 5}
	assert.Empty(t, q.findGap(ops.Scan{Read: 5}, nil))
	assert.Empty(t, q.findGap(ops.Scan{Read: 6}, nil), "a message has arrived since the count")
	assert.Equal(t, "refused", q.findGap(ops.Scan{Read: 5}, errors.New("ladder: refused")))
	assert.Contains(t, q.findGap(ops.Scan{Read: 5, Shared: true}, nil), "another reader")
	assert.Equal(t, "only 5 of its 6 messages were read", q.findGap(ops.Scan{Read: 5, Unread: 1}, nil))
	assert.Contains(t, q.findGap(ops.Scan{Read: 4}, nil), "it had 5 messages a moment ago, but showed 4")
	q.count(false, ops.ErrUnsearchable)
	assert.Contains(t, q.findGap(ops.Scan{Read: 5}, nil), "could not be searched")
}

func TestAPlaceWithAGapIsNeverSaidToLackTheText(t *testing.T) {
	t.Parallel()
	answer := newAnswer("x", Answer{Places: []Place{
		{Kind: FailedMessages, Name: "a.failed"},
		{Kind: FailedMessages, Name: "b.failed", Gap: "b.failed: refused"},
		{Kind: ParkedMessages, Gap: "parking: refused"},
		{Kind: History, Matches: 1},
		{Kind: Timers},
	}})
	assert.Equal(t, "No match in: 1 other failed queue, timers.", answer.NoMatch())
	assert.True(t, answer.Found)
	assert.False(t, answer.Complete)
	assert.Empty(t, newAnswer("x", noQueueRead("refused")).NoMatch())
}

func TestTheJournalIsNotSaidToLackABody(t *testing.T) {
	t.Parallel()
	answer := newAnswer("x", Answer{Places: []Place{{Kind: ParkedMessages}, {Kind: WaitingRetries}, {Kind: History}}})
	assert.Equal(t, "No match in: parked messages.\n"+
		"In the journal, only IDs, keys and errors were searched, and none matches in: waiting retries, history.", answer.NoMatch())
}

func TestMoreTimeIsNoRemedyForAQueueWithoutALeader(t *testing.T) {
	t.Parallel()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	scan := &queueScan{isUncounted: true}
	assert.Contains(t, Search{}.lockAndScan(ended, nil, scan), "no leader")
	assert.False(t, scan.OutOfTime)
}

func TestEqualGapsAreJoined(t *testing.T) {
	t.Parallel()
	gap := func(queue, reason string, isOutOfTime bool) Place {
		p := Place{Kind: FailedMessages, Name: queue, Commands: []string{"list " + queue}, OutOfTime: isOutOfTime}
		p.setGap(reason)
		return p
	}
	refused := gap("b", "refused", false)
	journal := Place{Kind: WholeJournal, Gap: "the journal: refused"}
	timers := Place{Kind: Timers, Gap: "timers: refused"}
	places := []Place{gap("a", describeStop(ops.Scan{Read: 1, Unread: 1}, true), true), refused, journal, timers}
	for _, queue := range []string{"c", "d", "e", "f", "g", "h"} {
		places = append(places, gap(queue, outOfTime, true))
	}
	answer := newAnswer("x", Answer{Places: places})
	joined := Place{Kind: AllQueues, Gap: "a, c, d, e, f, and 2 more: the search ran out of time", OutOfTime: true}
	assert.Equal(t, []Place{joined, refused, journal, timers}, answer.JoinedGaps())
	assert.Len(t, answer.Gaps(), 10)

	few := []Place{refused, gap("c", "refused", false), gap("d", "refused", false)}
	assert.Equal(t, few, newAnswer("x", Answer{Places: few}).JoinedGaps(), "each keeps its command")
	many := slices.Concat(few, []Place{gap("e", "refused", false)})
	assert.Equal(t, []Place{{Kind: AllQueues, Gap: "b, c, d, e: refused"}}, newAnswer("x", Answer{Places: many}).JoinedGaps())
}

func TestTheSummaryOfAQueueNamesItsLargestGroup(t *testing.T) {
	t.Parallel()
	q := queueScan{Kind: FailedMessages, Name: "mailer.failed", groups: GroupSet{}}
	for _, reason := range []string{"timeout", "no such mailbox", "no such mailbox", "refused"} {
		q.count(true, nil)
		q.groups.Add(FailedMessage(&ladder.Delivery{Failure: &ladder.Failure{Reason: reason}}))
	}
	q.summarize()
	assert.Equal(t, "4 failed in mailer: no such mailbox, and 2 other reasons", q.Summary)
}

func TestTimersForAnExchangeAreNamedByIt(t *testing.T) {
	t.Parallel()
	s := newSearch(t, "ada", timersearch.Table{Name: timersearch.Timers, Rows: []timersearch.Row{
		{Destination: "exchange.#.events~", Key: "ada", KeyMatches: true},
		{Destination: "exchange.#.events~-odd", Key: "ada", KeyMatches: true},
	}})
	answer, err := s.searchTimers(t.Context())
	require.NoError(t, err)
	require.Len(t, answer.Places, 2)
	assert.Equal(t, "exchange.#.events~", answer.Places[0].Name)
	assert.Equal(t, `1 timer for exchange events, routing key "": "ada"`, answer.Places[0].Summary)
	assert.Equal(t, []string{"ladder timers list --exchange events '' --search ada"}, answer.Places[0].Commands)
	assert.Equal(t, []string{"ladder timers list --exchange events --search ada -- -odd"}, answer.Places[1].Commands)
}

func TestTimersAreGroupedByDestination(t *testing.T) {
	t.Parallel()
	s := newSearch(t, "-ada",
		timersearch.Table{Name: timersearch.Timers, IsCut: true, Rows: []timersearch.Row{
			{Destination: "-odd", Key: "for-ada", KeyMatches: true},
			{Destination: "mail", Key: "a b"},
			{Destination: "mail", Key: "for-ada", KeyMatches: true},
		}},
		timersearch.Table{Name: timersearch.Outbox},
		timersearch.Table{Name: timersearch.Schedules, Err: errors.New("ladder: no SELECT")},
	)
	answer, err := s.searchTimers(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []Place{
		{
			Kind: Timers, Name: "-odd", Matches: 1,
			Summary:  `1 timer for -odd: "for-ada"`,
			Commands: []string{"ladder timers list --search=-ada -- -odd"},
		},
		{
			Kind: Timers, Name: "mail", Matches: 2,
			Summary:  `2 timers for mail: "a b", "for-ada"`,
			Commands: []string{"ladder timers list --most 1 mail --prefix 'a b'", "ladder timers list --most 1 mail --prefix for-ada"},
			Keys:     []string{"a b", "for-ada"},
		},
		{Kind: Timers, Gap: "timers: the search stopped after 3 matches. Search for a longer text."},
		{Kind: Outbox},
		{Kind: Schedules, Gap: "schedules: no SELECT"},
	}, answer.Places)
}

// newPanicSearch returns a search and its log. The broker closes each connection at once.
func newPanicSearch(t *testing.T) (Search, brokertest.Log) {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_ = conn.Close()
		}
	}()
	log := make(brokertest.Log, 100)
	rabbit := &ladder.Connection{
		URLs:   []string{"amqp://" + listener.Addr().String()},
		Logger: slog.New(slog.NewTextHandler(log, nil)),
	}
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: rabbit, AllowUnseenPolicies: true})
	require.NoError(t, err)
	return Search{
		Operator:     o,
		Text:         "ada",
		Timeout:      testwait.Limit,
		ReadJournal:  func(context.Context) (*ops.Journal, error) { return nil, ops.ErrNoJournal },
		SearchTimers: func(context.Context, string) ([]timersearch.Table, error) { return nil, nil },
	}, log
}

func TestAPanicOfTheJournalIsAGap(t *testing.T) {
	t.Parallel()
	s, log := newPanicSearch(t)
	s.ReadJournal = func(context.Context) (*ops.Journal, error) { panic("a bug") }
	answer, err := s.Run(t.Context())
	require.NoError(t, err)
	assert.Contains(t, answer.Gaps(), Place{Kind: WholeJournal, Gap: "the journal: " + searchPanicked})
	assert.Contains(t, log.WaitFor(t, "a bug"), "search_test.go", "the stack")
}

func TestADatabaseThatPanicsHasNotAnswered(t *testing.T) {
	t.Parallel()
	s, _ := newPanicSearch(t)
	s.SearchTimers = func(context.Context, string) ([]timersearch.Table, error) { panic("a bug") }
	_, err := s.Run(t.Context())
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	assert.ErrorContains(t, err, searchPanicked)
}

func TestAPanicWhileListingTheQueuesIsAGap(t *testing.T) {
	t.Parallel()
	s, _ := newPanicSearch(t)
	s.Operator = new(ops.Operator) // panics, because it has no ladder
	answer, err := s.Run(t.Context())
	require.NoError(t, err)
	assert.Contains(t, answer.Gaps(), noQueueRead(searchPanicked).Places[0])
}

func TestAScanThatPanicsIsAGapAndFreesItsSlot(t *testing.T) {
	t.Parallel()
	s, _ := newPanicSearch(t)
	s.LockQueue = func(context.Context, string) (func(), error) { panic("a bug") }
	var scans []*queueScan
	for range 2 * concurrentScans {
		scans = append(scans, &queueScan{Name: "mailer.failed", Matches: 1})
	}
	var progress searchProgress
	s.runScans(t.Context(), scans, &progress)
	assert.EqualValues(t, len(scans), progress.done.Load())
	for _, scan := range scans {
		assert.Equal(t, "mailer.failed: "+searchPanicked, scan.Gap)
		assert.Zero(t, scan.Matches, "they have no summary")
	}
}

const searchPanicked = "the search panicked, and the program's log has the details"

func TestWaitingMessagesAreAGapIfNothingIsFound(t *testing.T) {
	t.Parallel()
	const scan, status = "ladder delayed scan --search x", "ladder status"
	holding := func(n int64) []ops.HoldingQueue { return []ops.HoldingQueue{{Messages: &n}} }
	backlog := []ops.ConsumerQueue{
		{Queue: "idle", Ready: new(int64(0))},
		{Queue: "mailer", Ready: new(int64(1)), Unacknowledged: new(int64(2)), Delayed: 4},
	}
	for says, test := range map[string]struct {
		report  ops.Report
		waiting int64
		command string
	}{
		"has 1,200 messages, including":     {ops.Report{Waiting: 1200}, 1200, scan},
		"read the 2 in holding queues":      {ops.Report{Waiting: 3, Holding: holding(2)}, 3, scan},
		"read the 3 in holding queues":      {ops.Report{Waiting: 3, Holding: holding(3)}, 3, status},
		"has at least 1 message":            {ops.Report{Waiting: 1, Levels: []ops.Level{{Exists: true}}}, 1, scan},
		"has an unknown number of messages": {ops.Report{Holding: []ops.HoldingQueue{{}}}, 0, status},
		"unknown number of messages in new": {ops.Report{Queues: []ops.ConsumerQueue{{Queue: "new"}}}, 0, status},
		"7 messages in mailer had not been": {ops.Report{Queues: backlog}, 7, status},
	} {
		queues := Answer{waitingGaps: newSearch(t, "x").waitingGaps(&test.report)}
		answer := newAnswer("x", queues)
		assert.False(t, answer.Complete, says)
		assert.True(t, answer.HasOnlyWaitingGaps(), says)
		assert.False(t, newAnswer("x", queues, noQueueRead("refused")).HasOnlyWaitingGaps(), says)
		require.Len(t, answer.Gaps(), 1, says)
		gap := answer.Gaps()[0]
		assert.Contains(t, gap.Gap, says)
		assert.Equal(t, test.waiting, gap.Waiting, says)
		assert.Equal(t, []string{test.command}, gap.Commands, says)
		assert.True(t, newAnswer("x", queues, Answer{Places: []Place{{Kind: Timers, Matches: 1}}}).Complete, says)
	}
	assert.Empty(t, newSearch(t, "x").waitingGaps(&ops.Report{Holding: holding(0), Queues: backlog[:1], Uncounted: []string{"idle.failed"}}))
}
