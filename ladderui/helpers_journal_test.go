package ladderui_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/url"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

// withJournal serves another ladder, which has a journal and short delays. The page's user is ann.
func (s *site) withJournal() *ladder.Ladder {
	s.Helper()
	l, err := ladder.New(ladder.Config{Name: "noted", Unit: 100 * time.Millisecond, Levels: 2, Journal: true})
	require.NoError(s, err)
	s.operator = s.operator.For(l)
	require.NoError(s, s.operator.Declare(testwait.Context(s)))
	s.serve(s.operator, func(c *ladderui.Config) { c.User = func(*http.Request) string { return "ann" } })
	return l
}

// note writes n notes into the journal, as consumers would have.
func (s *site) note(n int, note func(int) journal.Note) {
	s.Helper()
	ch, writer := s.channel(), fmt.Sprint(time.Now().UnixNano())
	require.NoError(s, ch.Confirm(false))
	for first := 0; first < n; first += 500 {
		var body bytes.Buffer
		lines := json.NewEncoder(&body)
		require.NoError(s, lines.Encode(journal.Header{Version: journal.Version, Writer: writer, Number: int64(first + 1), Time: time.Now().UnixMilli(), Program: "shop"}))
		for i := first; i < min(n, first+500); i++ {
			require.NoError(s, lines.Encode(note(i)))
		}
		confirmation, err := ch.PublishWithDeferredConfirm("", s.operator.Ladder().JournalStream(), false, false,
			amqp.Publishing{ContentType: journal.ContentType, Body: body.Bytes()})
		require.NoError(s, err)
		require.True(s, confirmation.Wait())
	}
}

func (s *site) noteRetry(queue, reason string) {
	s.Helper()
	s.note(1, func(int) journal.Note {
		now := time.Now()
		return journal.Note{Kind: journal.Retried, Time: now.UnixMilli(), Next: now.Add(time.Hour).UnixMilli(), Queue: queue, ID: reason, Attempt: 1, Reason: reason}
	})
}

// An audit is a page whose ladder has a journal. Its user is the header User, or else "root".
type audit struct {
	*site
	journal *ops.JournalReader
	log     brokertest.Log
	seen    int // the number of actions that were checked
}

func newAudit(t *testing.T, s *site, change func(*ladderui.Config)) *audit {
	t.Helper()
	l, err := ladder.New(ladder.Config{Unit: time.Minute, Levels: 3, Journal: true})
	require.NoError(t, err)
	a := &audit{site: s, log: make(brokertest.Log, 1000)}
	rabbit := brokertest.Steered(&ladder.Connection{URLs: []string{s.url}, Logger: slog.New(slog.NewTextHandler(a.log, nil))})
	s.operator, err = ops.New(ops.Config{Ladder: l, Connection: rabbit, ManagementURL: brokertest.For(t).Broker.ManagementURL()})
	require.NoError(t, err)
	t.Cleanup(s.operator.Close)
	require.NoError(t, s.operator.Declare(testwait.Context(t)))
	a.journal = s.operator.JournalReader(time.Time{})
	s.serve(s.operator.With(ops.Intent{By: "root"}), func(c *ladderui.Config) {
		c.User = func(r *http.Request) string { return r.Header.Get("User") }
		change(c)
	})
	return a
}

// click posts a form as ann, and checks that the journal has got exactly one more action.
func (a *audit) click(path string, form url.Values, kind ops.ActionKind, count int, filter string) {
	a.Helper()
	_, page := a.ask(http.MethodPost, path, form, "User", "ann")
	require.NotContains(a, page, "not noted")
	got := a.next()
	require.Equal(a, []string{string(kind), "ann", filter}, []string{string(got.Kind), got.By, got.Filter}, page)
	require.Equal(a, count, got.Count, page)
	require.Contains(a, got.Note, "with ladderui from 127.0.0.1:")
}

func (a *audit) next() ops.Action {
	a.Helper()
	j, err := a.journal.Read(testwait.Context(a))
	require.NoError(a, err)
	actions := j.Actions(ops.Query{})
	a.seen++
	require.Len(a, actions, a.seen)
	require.False(a, actions[a.seen-1].Unfinished)
	return actions[a.seen-1]
}

// find returns what a pattern captures in a page.
func (a *audit) find(path, pattern string) (all []string) {
	a.Helper()
	_, page := a.ask(http.MethodGet, path, nil)
	for _, text := range found(page, pattern) {
		all = append(all, html.UnescapeString(text))
	}
	require.NotEmpty(a, all, page)
	return all
}

func (a *audit) deleteJournal() {
	a.Helper()
	_, err := a.channel().QueueDelete(a.operator.Ladder().JournalStream(), false, false, false)
	require.NoError(a, err)
}
