package ops

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/journalindex"
)

var noon = time.Date(2026, 10, 25, 12, 0, 0, 0, time.UTC)

func before(d time.Duration) int64 { return noon.Add(-d).UnixMilli() }

func journalOf(notes ...journal.Note) *Journal {
	var book journalindex.Index
	book.Add(&journal.Batch{Header: journal.Header{Slack: 0.1}, Notes: notes})
	return &Journal{At: noon, view: book.View(), overdueAfter: time.Minute}
}

func TestRetriesAreOverdueAfterSlackAndAllowance(t *testing.T) {
	j := journalOf(
		journal.Note{Kind: journal.Retried, ID: "waits", Time: before(time.Hour), Next: before(-time.Hour)},
		journal.Note{Kind: journal.Retried, ID: "due", Time: before(time.Minute), Next: before(50 * time.Second)},
		journal.Note{Kind: journal.Retried, ID: "slack", Time: before(time.Hour), Next: before(5 * time.Minute)},
		journal.Note{Kind: journal.Retried, ID: "overdue", Time: before(time.Hour), Next: before(10 * time.Minute)},
	)
	var order, overdue []string
	for n := range j.Retries(Query{}) {
		if order = append(order, n.MessageID); n.Overdue {
			overdue = append(overdue, n.MessageID)
		}
	}
	assert.Equal(t, []string{"overdue", "slack", "due", "waits"}, order)
	assert.Equal(t, []string{"overdue"}, overdue)
}

func TestQuerySelectsNotes(t *testing.T) {
	j := journalOf(
		journal.Note{Kind: journal.Failed, ID: "a", Queue: "mailer", Time: before(time.Hour), Reason: "No Such Mailbox", TimerKey: "appointment-4711"},
		journal.Note{Kind: journal.Failed, ID: journal.Truncate("b\xff"), Queue: "hooks", Destination: "shop", Time: before(time.Minute)},
	)
	for name, c := range map[string]struct {
		query Query
		want  string
	}{
		"queue":        {Query{Queue: "hooks"}, "hooks"},
		"failed queue": {Query{Queue: "mailer.failed"}, "mailer"},
		"not UTF-8":    {Query{MessageIDs: []string{"b\xff", "c"}}, "hooks"},
		"reason":       {Query{Filters: []Filter{{Text: "no such  mailbox"}}}, "mailer"},
		"timer key":    {Query{Filters: []Filter{{Text: "appointment-4711"}}}, "mailer"},
		"destination":  {Query{Filters: []Filter{{Except: "none"}, {Except: "SHOP"}}}, "mailer"},
		"since":        {Query{Filters: []Filter{{Since: noon.Add(-time.Minute)}}}, "hooks"},
		"until":        {Query{Filters: []Filter{{Until: noon.Add(-time.Minute)}}}, "mailer"},
	} {
		notes := slices.Collect(j.History(c.query))
		require.Len(t, notes, 1, name)
		assert.Equal(t, c.want, notes[0].Queue, name)
	}
}

func TestADayOfFailuresIsOneRowWhenTheClocksChange(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	var notes []journal.Note
	for hours := -10; hours <= 15; hours++ {
		notes = append(notes, journal.Note{Kind: journal.Retried, Time: before(time.Duration(hours) * time.Hour)})
	}
	days := journalOf(notes...).Failures(Query{}, 24*time.Hour, berlin)
	require.Len(t, days, 2)
	assert.Equal(t, time.Date(2026, 10, 25, 0, 0, 0, 0, berlin), days[1].From)
	assert.Equal(t, 25, days[1].Retried)
	assert.Len(t, journalOf(notes...).Failures(Query{}, time.Hour, berlin), len(notes))
}

func TestTheHoldOfAKilledConsumerEnds(t *testing.T) {
	hold := func(kind journal.Kind, ref string, since, at time.Duration) journal.Note {
		return journal.Note{Kind: kind, Queue: "hooks", Ref: ref, Reason: ref, Since: before(since), Time: before(at)}
	}
	j := journalOf(
		hold(journal.Holding, "killed", time.Hour, 4*time.Minute),
		hold(journal.Holding, "ended", time.Hour, time.Minute), hold(journal.Released, "ended", time.Hour, 0),
		hold(journal.Holding, "second", time.Minute, time.Minute),
		hold(journal.Holding, "first", 9*time.Minute, 9*time.Minute), hold(journal.Holding, "first", 9*time.Minute, time.Minute),
	)
	assert.Equal(t, []Hold{{Queue: "hooks", Since: timeFromMillis(before(9 * time.Minute)), Reason: "first", Consumers: 2}}, j.Holds(Query{}))
}

func TestAHoldHasTheSoonestProbeOfItsConsumers(t *testing.T) {
	hold := func(ref string, next int64, lastError string) journal.Note {
		return journal.Note{Kind: journal.Holding, Ref: ref, Since: before(0), Time: before(0), Next: next, LastError: lastError}
	}
	soon := before(-time.Minute)
	j := journalOf(
		hold("a", before(0), "replaced"), hold("a", soon+1, "429"), hold("b", soon, "503"), hold("c", soon+2, "504"), hold("old version", 0, ""),
	)
	want := Hold{Since: timeFromMillis(before(0)), Consumers: 4, NextProbe: timeFromMillis(soon), LastError: "503"}
	assert.Equal(t, []Hold{want}, j.Holds(Query{Filters: []Filter{{Text: "503"}}}))
}

func TestHeldKeysAreNotHeldQueues(t *testing.T) {
	now := before(0)
	j := journalOf(
		journal.Note{Kind: journal.KeyHolding, Ref: "a", Time: now, Queue: "hooks", Key: "shop", Count: 7},
		journal.Note{Kind: journal.KeyHolding, Ref: "b", Time: now, Queue: "hooks", Key: "shop", Count: 5},
		journal.Note{Kind: journal.KeyHolding, Ref: "c", Time: now, Queue: "hooks", Next: now, LastError: "quota"},
		journal.Note{Kind: journal.KeyHolding, Ref: "d", Time: now, Queue: "mailer", Key: "shop"},
		journal.Note{Kind: journal.KeyHolding, Ref: "e", Time: before(4 * time.Minute), Queue: "hooks", Key: "killed", Count: 9},
		journal.Note{Kind: journal.Holding, Ref: "f", Time: now, Queue: "mailer"},
	)
	assert.Equal(t, []Hold{{Queue: "mailer", Consumers: 1}}, j.Holds(Query{}))
	all := []HeldKey{
		{Hold{Queue: "hooks", Consumers: 1, NextProbe: timeFromMillis(now), LastError: "quota"}, ""},
		{Hold{Queue: "hooks", Consumers: 2}, "shop"},
		{Hold{Queue: "mailer", Consumers: 1}, "shop"},
	}
	for filter, want := range map[Filter][]HeldKey{{}: all, {Text: "SHOP"}: all[1:], {Text: "quota"}: all[:1], {Except: "shop"}: all[:1]} {
		keys, unrecorded := j.HeldKeys(Query{Filters: []Filter{filter}})
		assert.Equal(t, want, keys, filter)
		assert.Equal(t, map[string]int{"hooks": 7}, unrecorded, filter)
	}
	keys, unrecorded := j.HeldKeys(Query{Queue: "mailer"})
	assert.Equal(t, all[2:], keys)
	assert.Empty(t, unrecorded)
}

func TestKeysAtTheirLimitAreNotBusy(t *testing.T) {
	j := journalOf(
		journal.Note{
			Kind: journal.Released, Ref: "a", Queue: "hooks", Time: before(0),
			Busy: map[string]int{"acme": 300, "shop": 4, "down": 9}, Count: 5, MoreWaiting: 8,
			Limited: journal.Limited{Keys: []string{"acme", "shop", "down"}, Count: 3, MoreWaiting: 6},
		},
		journal.Note{Kind: journal.Released, Ref: "b", Queue: "hooks", Time: before(0), Busy: map[string]int{"acme": 20, "shop": 50}},
		journal.Note{Kind: journal.Released, Ref: "c", Queue: "mailer", Time: before(0), Busy: map[string]int{"acme": 7}},
		journal.Note{Kind: journal.KeyHolding, Ref: "d", Queue: "hooks", Time: before(0), Key: "down"},
	)
	assert.Equal(t, map[string]BusyKeys{"hooks": {Waiting: 326, Keys: []BusyKey{{"acme", 320}}, MoreKeys: 3}}, j.LimitedKeys(Query{}))
	assert.Equal(t, map[string]BusyKeys{
		"hooks":  {Waiting: 56, Keys: []BusyKey{{"shop", 54}}, MoreKeys: 2},
		"mailer": {Waiting: 7, Keys: []BusyKey{{"acme", 7}}},
	}, j.BusyKeys(Query{}))

	acme := Query{Queue: "hooks", Filters: []Filter{{Key: new("acme")}}}
	assert.Equal(t, map[string]BusyKeys{"hooks": {Waiting: 320, Keys: []BusyKey{{"acme", 320}}}}, j.LimitedKeys(acme))
	assert.Empty(t, j.BusyKeys(acme))
}

func TestBusyKeysOfReplicasAddUp(t *testing.T) {
	busy := func(ref, queue string, age time.Duration, keys map[string]int, more int) journal.Note {
		return journal.Note{Kind: journal.Released, Ref: ref, Queue: queue, Time: before(age), Busy: keys, Count: more, MoreWaiting: 2 * more}
	}
	j := journalOf(
		busy("a", "hooks", 10*time.Second, map[string]int{"replaced": 1}, 0),
		busy("a", "hooks", 0, map[string]int{"acme": 300, "shop": 400, "down": 9}, 3),
		busy("b", "hooks", 0, map[string]int{"acme": 200}, 2),
		busy("killed", "hooks", 2*time.Minute, map[string]int{"acme": 1}, 0),
		busy("ended", "hooks", 0, map[string]int{"acme": 1}, 0), busy("ended", "hooks", 0, nil, 0),
		busy("c", "mailer", 0, map[string]int{"down": 7}, 0),
		busy("d", "sms", 0, map[string]int{"down": 7}, 0),
		journal.Note{Kind: journal.KeyHolding, Ref: "e", Time: before(0), Queue: "hooks", Key: "down"},
		journal.Note{Kind: journal.KeyHolding, Ref: "f", Time: before(0), Queue: "sms", Key: "down"},
	)
	want := map[string]BusyKeys{
		"hooks":  {Waiting: 910, Keys: []BusyKey{{"acme", 500}, {"shop", 400}}, MoreKeys: 3},
		"mailer": {Waiting: 7, Keys: []BusyKey{{"down", 7}}},
	}
	assert.Equal(t, want, j.BusyKeys(Query{}))
	assert.Equal(t, map[string]BusyKeys{"hooks": {Waiting: 400, Keys: []BusyKey{{"shop", 400}}}}, j.BusyKeys(Query{Filters: []Filter{{Key: new("shop")}}}))
	delete(want, "hooks")
	assert.Equal(t, want, j.BusyKeys(Query{Queue: "mailer"}))
	assert.Empty(t, j.Holds(Query{}))
}

func TestADeferralIsNoFailure(t *testing.T) {
	j := journalOf(journal.Note{Kind: journal.Deferred, Time: before(0), Again: true})
	assert.Empty(t, j.Failures(Query{}, 0, nil))
	assert.Equal(t, []Note{{Kind: NoteDeferred, Time: timeFromMillis(before(0))}}, slices.Collect(j.History(Query{})))
}

func TestActionsAreFoundByWholeIdentifiers(t *testing.T) {
	acted := func(filter string) journal.Note {
		return journal.Note{Kind: journal.Acted, Ref: filter, Since: before(0), Filter: filter}
	}
	j := journalOf(acted(`with the identifier "order-17"`), acted(`with the identifier "order-1"`), acted("messages order-1, order-2"))
	assert.Len(t, j.Actions(Query{MessageIDs: []string{"order-1"}}), 2)
}

func TestFilterSelectsExactlyOneKey(t *testing.T) {
	long := strings.Repeat("x", 300)
	keys := []string{"globex", "globex-2", "Globex", " globex", "", wire.CompactKey(long), wire.CompactKey(long + "y"), wire.CompactKey("\xff")}
	notes := []journal.Note{
		{Kind: journal.Retried, ID: "globex", Time: before(0), Next: before(-time.Hour)},
		{Kind: journal.Holding, Ref: "whole queue", Time: before(0), Since: before(0)},
	}
	messages := []amqp.Table{{ladder.HeaderFailureReason: "globex"}}
	for i, key := range keys {
		notes = append(notes,
			journal.Note{Kind: journal.Retried, ID: strconv.Itoa(i), Key: key, EmptyKey: key == "", Time: before(0), Next: before(-time.Hour)},
			journal.Note{Kind: journal.KeyHolding, Ref: "hold" + key, Key: key, Time: before(0), Since: before(0)},
			journal.Note{Kind: journal.Acted, Ref: "action" + key, Filter: fmt.Sprintf("all messages with the key %q", key), Since: before(0)})
		messages = append(messages, amqp.Table{ladder.HeaderFailureReason: "timeout", ladder.HeaderFailureKey: key})
	}
	j := journalOf(notes...)
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	selected := func(f Filter) (found []any) {
		for _, headers := range messages {
			failed := f.Failed(l.ParseDelivery(amqp.Delivery{Headers: headers}))
			assert.Equal(t, failed, f.Parked(Parked{Message: amqp.Publishing{Headers: headers}}))
			if failed {
				found = append(found, headers[ladder.HeaderFailureKey])
			}
		}
		return found
	}

	wanted := map[string]string{long: wire.CompactKey(long), "\xff": wire.CompactKey("\xff")}
	for _, key := range keys {
		wanted[key] = key
		assert.Len(t, j.Actions(Query{Filters: []Filter{{Key: &key}}}), 1, key)
	}
	for given, want := range wanted {
		q := Query{Filters: []Filter{{Key: &given}}}
		assert.Equal(t, []any{want}, selected(q.Filters[0]))
		history := slices.Collect(j.History(q))
		require.Len(t, history, 1, given)
		assert.Equal(t, want, history[0].Key)
		assert.True(t, history[0].HasKey)
		assert.Equal(t, history, slices.Collect(j.Retries(q)))
		held, _ := j.HeldKeys(q)
		require.Len(t, held, 1, given)
		assert.Equal(t, want, held[0].Key)
		assert.Empty(t, j.Holds(q))
	}

	assert.Equal(t, []any{"globex-2"}, selected(Filter{Text: "GLOBEX-"}))
	assert.Len(t, slices.Collect(j.History(Query{Filters: []Filter{{Text: "globex"}}})), 5)
	assert.Len(t, j.Failures(Query{}, 0, nil), 1, "keys share a cause")
}
