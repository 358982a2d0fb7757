package ladderui_test

import (
	"net/http"
	"net/url"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

const dropUserIDsBox = `name="drop-user-ids"`

// newSiteOfAnotherUser returns a site whose page may not publish with the returned UserId.
func newSiteOfAnotherUser(t *testing.T) (s *site, userID string) {
	t.Helper()
	s = newSite(t, nil)
	operator, err := ops.New(ops.Config{
		Ladder:        s.operator.Ladder(),
		Connection:    fixture.Patient(fixture.AsUser(t, s.url, ".*", ".*", ".*")),
		ManagementURL: brokertest.For(t).Broker.ManagementURL(),
	})
	require.NoError(t, err)
	t.Cleanup(operator.Close)
	s.serve(operator, nil)
	uri, err := amqp.ParseURI(s.url)
	require.NoError(t, err)
	return s, uri.Username
}

func TestRealignAsksBeforeItDropsAUserID(t *testing.T) {
	t.Parallel()
	s, userID := newSiteOfAnotherUser(t)
	l := s.operator.Ladder()
	route, err := l.Route(4*time.Minute, destination)
	require.NoError(t, err)
	due := amqp.Table{ladder.HeaderNotBefore: time.Now().Add(4 * time.Minute).UnixMilli()}
	require.NoError(t, s.channel().Publish(route.Exchange, route.Key, false, false, amqp.Publishing{UserId: userID, Headers: due}))
	fixture.WaitForCount(t, s.url, l.Level(2), 1)

	form := doing("realign")
	_, page := s.ask(http.MethodPost, "", form)
	contains(t, page, "0 messages back on time.", "1 message stayed")
	form.Set("drop-user-ids", "1")
	_, page = s.ask(http.MethodPost, "", form)
	contains(t, page, "1 message back on time.", "1 message lost the UserId")
}

func TestReplayAsksBeforeItDropsAUserID(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"parked", "failed"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s, userID := newSiteOfAnotherUser(t)
			source, to := ladder.FailedQueue(queue), ""
			if kind == "parked" {
				source, to = s.operator.Ladder().ParkingQueue(), destination
			}
			path := "confirm?do=replay&queue=" + source
			put := func(body, user string) (page string) {
				headers := amqp.Table{ladder.HeaderFailureQueue: queue}
				m := amqp.Publishing{MessageId: body, UserId: user, Body: []byte(body), Headers: headers}
				require.NoError(t, s.channel().Publish("", source, false, false, m))
				return s.await(path, "Replay 1 message")
			}
			replay := func(page string, form url.Values) string {
				form["seen"] = seenIn(page)["seen"]
				form.Set("to", to)
				_, page = s.ask(http.MethodPost, path, form)
				return page
			}
			page := put("plain", "")
			assert.NotContains(t, page, dropUserIDsBox)
			contains(t, replay(page, url.Values{}), "1 message replayed.")

			page = put("payment", userID)
			contains(t, page, dropUserIDsBox)
			contains(t, replay(page, url.Values{}), "0 messages replayed.", "1 message stayed")
			contains(t, replay(page, url.Values{"drop-user-ids": {"1"}}), "1 message replayed.", "1 message lost the UserId")
			s.arrives("plain", "payment")
		})
	}
}

func TestCorrectionAsksBeforeItDropsAUserID(t *testing.T) {
	t.Parallel()
	s, userID := newSiteOfAnotherUser(t)
	s.store(queue, 1, func(_ int, m *amqp.Publishing) {
		m.UserId = userID
		m.Body = []byte("10 euros")
	})
	link := s.messageLinks(ladder.FailedQueue(queue))[0]
	form := url.Values{"body": {"11 euros"}}
	_, page := s.ask(http.MethodPost, link, form)
	contains(t, page, "1 message stayed", dropUserIDsBox)
	form.Set("drop-user-ids", "1")
	_, page = s.ask(http.MethodPost, link, form)
	contains(t, page, "was corrected and replayed.")
	s.arrives("11 euros")
}
