package ladderui_test

import (
	"net/http"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

func TestMessagesShowWhereTheyCameFrom(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 1, func(_ int, m *amqp.Publishing) {
		m.Headers["ladder.origin"] = amqp.Table{
			"destination": destination, "exchange": "<shop>", "routing-key": destination, "user": "alice",
			"deaths": []any{amqp.Table{"queue": "shipping", "reason": "expired"}},
		}
	})
	_, text := s.ask(http.MethodGet, "messages?queue=mailer.failed", nil)
	for _, want := range []string{"through exchange &lt;shop&gt;", "from user alice", "dead-lettered by shipping (expired)"} {
		assert.Contains(t, text, want)
	}
	text = s.get(s.messageLinks("mailer.failed")[0])
	contains(t, text, "Exchange</th><td>&lt;shop&gt;", "Claimed user</th><td>alice", "Dead-lettered by</th><td>shipping (expired)")
}
