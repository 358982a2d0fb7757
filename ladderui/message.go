package ladderui

import (
	"cmp"
	"fmt"
	"html/template"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// A message is a failed or parked message.
type message struct {
	overview.Message
	Key                    overview.MessageKey
	MessageID, Destination string
	ContentType, Encoding  string
	Origin                 sheet.Origin // set only for failed messages
	QuotedKey              string       // the routing key, only of a parked message for an exchange
	ForKey                 string       // the customer key in quotes, only of a failed message that has one
	TimerKey               string
	Deadline               time.Time
	Expires                time.Time // the end of the Expiration, if that comes before the deadline

	failed       *ladder.Delivery // nil for a parked message
	parked       *ops.Parked      // nil for a failed message
	hasFailed    bool             // unlike failed, it stays set in a messageRow
	headers      amqp.Table
	body         []byte // possibly compressed; see decodeBody
	unsearchable bool   // the search failed on this message, for example on an undecodable body
}

func newFailedMessage(d *ladder.Delivery) message {
	m := message{
		Message:     overview.FailedMessage(d),
		TimerKey:    d.TimerKey,
		Deadline:    sheet.DeadlineOf(d.Headers),
		Expires:     sheet.ExpirationOf(d.Expires, d.Headers),
		Key:         overview.KeyOfFailed(d),
		MessageID:   d.MessageId,
		Destination: d.Destination,
		ContentType: d.ContentType,
		Encoding:    d.ContentEncoding,
		Origin:      sheet.OriginOf(d),
		failed:      d,
		hasFailed:   true,
		headers:     d.Headers,
		body:        d.Body,
	}
	if d.Failure != nil && d.Failure.HasKey {
		m.ForKey = strconv.Quote(d.Failure.Key)
	}
	return m
}

func newParkedMessage(p ops.Parked) message {
	m := message{
		Message:     overview.ParkedMessage(p),
		TimerKey:    p.TimerKey,
		Deadline:    sheet.DeadlineOf(p.Message.Headers),
		Expires:     sheet.ExpirationOf(p.Expires, p.Message.Headers),
		Key:         overview.KeyOfParked(p),
		MessageID:   p.MessageID,
		Destination: p.Destination,
		ContentType: p.Message.ContentType,
		Encoding:    p.Message.ContentEncoding,
		parked:      &p,
		headers:     p.Message.Headers,
		body:        p.Message.Body,
	}
	if p.ToExchange != "" {
		m.QuotedKey = fmt.Sprintf("%q", p.Key)
	}
	return m
}

// Name returns the message's ID for display, or a placeholder.
func (m message) Name() string {
	return cmp.Or(humanize.Shorten(m.MessageID, 255), "message without ID")
}

// decodeBody decompresses the body. On failure it returns the raw body and an error.
func (m message) decodeBody() ([]byte, error) { return content.Decode(m.Encoding, m.body) }

// preview returns the body's first bytes, with JSON indented.
func (m message) preview(limit int) string {
	text, err := content.Text(m.ContentType, m.Encoding, m.body)
	if !content.IsText(text) {
		if err != nil {
			return "(The body cannot be shown: " + humanize.Shorten(err.Error(), limit) + ".)"
		}
		return "(The body is not text.)"
	}
	if len(text) <= limit {
		text = content.IndentJSON(text)
	}
	return humanize.Shorten(string(text[:min(len(text), limit+1)]), limit)
}

// HistoryLink returns the URL of the message's history, or "" if it has no ID or no attempts.
func (m message) HistoryLink() template.URL {
	if m.MessageID == "" || m.Attempts == 0 {
		return ""
	}
	return pageURL("history", "id", m.MessageID)
}
