package confirm

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
)

// A closing is the end of a channel while a message is unconfirmed, and what must follow.
type closing struct {
	reason      error
	unconfirmed int64  // including the message
	next        string // how the message is sent next, or "" if it fails
}

// placement describes how a connection would send a message.
func placement(c *connection, m *Message) string {
	company := "together"
	if c.mustGoAlone(m) {
		company = "alone"
	}
	switch key := c.channelFor(m).window.key; {
	case key == quarantineKey:
		return "quarantined " + company
	case key.isolated:
		return "isolated " + company
	}
	return "ordinary " + company
}

func TestWhenAMessageIsSentAlone(t *testing.T) {
	t.Parallel()
	channelError := func(code int, reason string) error {
		return &amqp.Error{Code: code, Reason: reason, Server: true, Recover: true}
	}
	var (
		invalid  = channelError(amqp.PreconditionFailed, "PRECONDITION_FAILED - invalid expiration")
		missing  = channelError(amqp.NotFound, "NOT_FOUND - no exchange 'x'")
		ownKey   = channelError(amqp.AccessRefused, "ACCESS_REFUSED - access to topic 'mail' in exchange 'x'")
		otherKey = channelError(amqp.AccessRefused, "ACCESS_REFUSED - access to topic 'sms' in exchange 'x'")
		ownSize  = channelError(amqp.PreconditionFailed, "PRECONDITION_FAILED - message size 200 is larger than max size 99")
		fitsSize = channelError(amqp.PreconditionFailed, "PRECONDITION_FAILED - message size 200 is larger than max size 100")
		crash    = refusal(amqp.InternalError, "INTERNAL_ERROR")
	)
	for name, c := range map[string]struct {
		closings  []closing
		err       error
		maybeSent bool
	}{
		"lost connections":        {[]closing{{amqp.ErrClosed, 1, "ordinary together"}, {amqp.ErrClosed, 1, "ordinary together"}}, ErrOutcomeUnknown, true},
		"the only message":        {[]closing{{invalid, 1, ""}}, ErrInvalidMessage, false},
		"a missing exchange":      {[]closing{{missing, 1, ""}}, session.ErrMissing, false},
		"its key":                 {[]closing{{ownKey, 100, ""}}, session.ErrAccessRefused, false},
		"its size":                {[]closing{{ownSize, 100, ""}}, ErrMessageTooLarge, false},
		"another's size":          {[]closing{{fitsSize, 2, "ordinary together"}, {fitsSize, 2, "ordinary together"}}, ErrOutcomeUnknown, true},
		"another's key":           {[]closing{{otherKey, 2, "ordinary together"}, {otherKey, 2, "isolated alone"}}, ErrOutcomeUnknown, true},
		"one of a few":            {[]closing{{invalid, 32, "isolated alone"}, {invalid, 1, ""}}, ErrInvalidMessage, true},
		"one of many":             {[]closing{{invalid, 33, "isolated together"}, {invalid, 16, "isolated alone"}}, ErrOutcomeUnknown, true},
		"another suspect's key":   {[]closing{{invalid, 33, "isolated together"}, {otherKey, 16, "isolated together"}, {otherKey, 16, "isolated alone"}}, ErrOutcomeUnknown, true},
		"a refusal in quarantine": {[]closing{{crash, 9, "quarantined together"}, {invalid, 9, "quarantined alone"}}, ErrOutcomeUnknown, true},
		"a crash, as the only message": {
			[]closing{{crash, 1, "quarantined alone"}, {crash, 1, "quarantined alone"}, {crash, 1, ""}}, ErrInvalidMessage, true,
		},
		"a crash, among others": {
			[]closing{{crash, 9, "quarantined together"}, {crash, 1, "quarantined alone"}, {crash, 1, "quarantined alone"}, {crash, 1, ""}}, ErrInvalidMessage, true,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			client := (&remoteBroker{bytesPerSecond: 1e9}).connect(t)
			conn, err := client.awaitConnection(t.Context(), noSetup{})
			require.NoError(t, err)
			m := &Message{Publishing: amqp.Publishing{Body: make([]byte, 100)}, Setup: noSetup{}, Destination: "mail", Exchange: "x", Key: "mail"}
			for i, step := range c.closings {
				pc := &publishChannel{closed: make(chan struct{}), closeErr: step.reason}
				pc.unconfirmed.Store(step.unconfirmed)
				close(pc.closed)
				var retry bool
				retry, err = conn.handleChannelClose(t.Context(), m, pc)
				next := ""
				if retry {
					next = placement(conn, m)
				}
				assert.Equal(t, step.next, next, "%s, step %d", name, i+1)
				time.Sleep(time.Second) // lets the channel open
			}
			assert.ErrorIs(t, err, c.err, name)
			assert.Equal(t, c.maybeSent, m.MaybeSent, name)
			assert.Equal(t, errors.Is(err, session.ErrAccessRefused), conn.mustGoAlone(&Message{Destination: "mail"}), "%s: the next message", name)
			require.NoError(t, client.Close(t.Context()))
		})
	}
}
