package ladderui_test

import (
	"fmt"
	"net/http"
	"net/url"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

const confirmFailedReplay = "confirm?queue=mailer.failed&do=replay"

// storeWithDeadlines stores a failed message for each deadline. The bodies are "body 0" and so on.
func (s *site) storeWithDeadlines(deadlines ...time.Time) {
	s.Helper()
	s.store(queue, len(deadlines), func(i int, m *amqp.Publishing) {
		m.Headers[ladder.HeaderDeadline] = deadlines[i].UnixMilli()
		m.Body = fmt.Append(nil, "body ", i)
	})
}

// firstURL returns the first URL that a pattern finds in a page.
func (s *site) firstURL(page, pattern string) string {
	s.Helper()
	all := found(page, pattern)
	require.NotEmpty(s, all, page)
	return all[0]
}

// confirm submits the form of a confirmation page.
func (s *site) confirm(page string) string {
	s.Helper()
	_, page = s.ask(http.MethodPost, s.firstURL(page, `method="post" action="(confirm[^"]*)"`), seenIn(page))
	return page
}

func TestReplayLeavesExpiredMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.storeWithDeadlines(christmas, time.Now().Add(time.Hour), christmas)
	page := s.get(confirmFailedReplay)
	contains(t, page, "Replay 1 message of", "The replay leaves 2 messages whose deadline has passed")
	contains(t, s.confirm(page), "1 message replayed.", "the replay leaves 2 messages")
	s.arrives("body 1")

	page = s.get(confirmFailedReplay)
	contains(t, page, "The replay would take no message")
	assert.NotContains(t, page, `name="seen"`)

	page = s.get(s.firstURL(page, `href="([^"]*)">Replay without the deadline…`))
	contains(t, page, "Replay 2 messages of", "The deadline of 2 messages has passed")
	contains(t, s.confirm(page), "2 messages replayed.")
	s.arrives("body 0", "body 2")
}

func TestOneExpiredMessageNeedsAConfirmation(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.storeWithDeadlines(christmas, time.Now().Add(time.Hour), christmas)
	const list = "messages?queue=mailer.failed&expired=now"
	page := s.get(list)
	contains(t, page, "2 messages found", `name="expired" value="now" checked`)
	assert.NotContains(t, s.get("messages.csv?queue=mailer.failed&expired=now"), "id-1")

	key := found(page, `name="id" value="([^"]*)"`)[0]
	_, answer := s.ask(http.MethodPost, list, doing("replay "+key))
	contains(t, answer, "0 messages replayed.", "the replay leaves 1 message")

	selected := s.newVisitor().send(http.MethodPost, list, url.Values{"do": {"replay selected"}, "id": {key}})
	assert.Equal(t, http.StatusSeeOther, selected.status)

	page = s.get(s.firstURL(page, `href="([^"]*)"[^>]*>Replay without the deadline…`))
	contains(t, s.confirm(page), "1 message replayed.")
	s.arrives("body 0")
}

// In a queue of reminders, some deadline passes at any moment.
func TestADeadlineThatPassesDoesNotVoidAConfirmation(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	soon := time.Now().Add(time.Second)
	s.storeWithDeadlines(christmas, soon, soon.Add(time.Hour))
	drop := s.get("confirm?queue=mailer.failed&do=drop&expired=" + fmt.Sprint(soon.UnixMilli()-1))
	s.await("messages?queue=mailer.failed&expired=now", "2 messages found")
	contains(t, s.confirm(drop), "1 message dropped.")

	// This form has counted the expired message too, as it would have before its deadline.
	_, page := s.ask(http.MethodPost, confirmFailedReplay, seenIn(s.get("confirm?queue=mailer.failed&do=drop")))
	contains(t, page, "1 message replayed.", "the replay leaves 1 message")
	s.arrives("body 2")
}

func TestCorrectionAsksBeforeItDropsADeadline(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.storeWithDeadlines(christmas)
	link := s.messageLinks(ladder.FailedQueue(queue))[0]
	form := url.Values{"body": {"new"}}
	_, page := s.ask(http.MethodPost, link, form)
	contains(t, page, "the replay leaves 1 message", `name="allow-expired"`)
	form.Set("allow-expired", "1")
	_, page = s.ask(http.MethodPost, link, form)
	contains(t, page, "was corrected and replayed.")
	s.arrives("new")
}
