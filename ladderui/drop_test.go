package ladderui_test

import (
	"fmt"
	"net/http"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestDropAllLeavesLongerNumbers(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 4, func(i int, m *amqp.Publishing) { m.Body = fmt.Append(nil, "customer-", []int{17, 170, 171, 172}[i]) })
	const search = "?queue=mailer.failed&search=customer-17"
	const confirm = "confirm" + search + "&do=drop"
	page := s.get(confirm)
	require.Contains(t, plainly(page), "Drop 1 message of mailer.failed?")
	assert.Contains(t, plainly(page), "The drop leaves 3 messages")
	assert.Contains(t, page, "message id-1")
	_, page = s.ask(http.MethodPost, confirm, seenIn(page))
	assert.Contains(t, page, "1 message dropped.")
	assert.Contains(t, page, "message id-1")

	// A user who picks a message means that message.
	keys := found(s.get("messages"+search), `name="id" value="([^"]*)"`)
	require.Len(t, keys, 3)
	_, page = s.ask(http.MethodPost, "messages"+search, doing("drop "+keys[0]))
	assert.Contains(t, page, "1 message dropped.")
	ticked := confirm + "&id=" + keys[1]
	_, page = s.ask(http.MethodPost, ticked, seenIn(s.get(ticked)))
	assert.Contains(t, page, "1 message dropped.")
}

func TestUnmarkedMessages(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s := newSiteOn(t, broker, nil)
	ch := s.channel()
	require.NoError(t, ch.Confirm(false))
	for name, arguments := range map[string]amqp.Table{"errors": nil, "temporary": {"x-expires": 3_600_000}} {
		_, err := ch.QueueDeclare(name, true, false, false, false, arguments)
		require.NoError(t, err)
		confirm, err := ch.PublishWithDeferredConfirm("", name, false, false, amqp.Publishing{MessageId: "spring", Body: []byte("a")})
		require.NoError(t, err)
		require.True(t, confirm.Wait())
	}
	operator, err := ops.New(ops.Config{
		Ladder:        s.operator.Ladder(),
		Connection:    fixture.Patient(s.url),
		ManagementURL: broker.ManagementURL(),
		FailedQueues:  []string{"errors", "temporary"},
	})
	require.NoError(t, err)
	t.Cleanup(operator.Close)
	s.serve(operator, nil)

	page := s.get("messages?queue=temporary")
	assert.Contains(t, page, "skipped 1 message")
	assert.NotContains(t, page, "no messages left")
	status, text := s.ask(http.MethodGet, "messages.csv?queue=temporary", nil)
	assert.Equal(t, http.StatusServiceUnavailable, status)
	assert.Contains(t, text, "skipped 1 message")
	assert.Contains(t, s.get("messages?queue=errors"), "Replay to…")

	page = s.get("confirm?queue=errors&do=drop")
	assert.Contains(t, page, "--unmarked")
	assert.NotContains(t, page, "Drop 1 message")

	const replay = "confirm?queue=errors&do=replay"
	page = s.get(replay)
	require.Contains(t, page, `<input name="to"`)
	form := seenIn(page)
	form.Set("to", queue)
	_, page = s.ask(http.MethodPost, replay, form)
	require.Contains(t, page, "1 message replayed.")
	s.arrives("a")
}
