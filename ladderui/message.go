package ladderui

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"html/template"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// A message is a failed or parked message.
type message struct {
	Key messageKey
	// Label is the text by which messages are grouped. It is Reason without its variable parts for
	// a failed message, and the destination for a parked message.
	Label, Reason          string
	MessageID, Destination string
	Attempts               int
	First, Last            time.Time
	Size                   int
	ContentType, Encoding  string
	Origin                 sheet.Origin // set only for failed messages

	hosts, words []string // the variable parts of Reason, which Label omits

	headers      amqp.Table
	body         []byte // possibly compressed; see decodeBody
	unsearchable bool   // the search failed on this message, for example on an undecodable body
}

// A messageKey identifies a message within its queue, and sorts messages by time. Identical
// messages share a key. A position cannot serve as the key, because RabbitMQ can reorder requeued
// messages.
type messageKey struct {
	unixMilli int64 // when the message last failed, or when a parked message was due
	hash      uint64
}

func (k messageKey) String() string { return fmt.Sprintf("%d.%x", k.unixMilli, k.hash) }

func parseKey(text string) (k messageKey, ok bool) {
	_, err := fmt.Sscanf(text, "%d.%x", &k.unixMilli, &k.hash)
	return k, err == nil
}

func (k messageKey) compare(other messageKey) int {
	return cmp.Or(cmp.Compare(k.unixMilli, other.unixMilli), cmp.Compare(k.hash, other.hash))
}

func newFailedMessage(d *ladder.Delivery) message {
	m := message{
		MessageID: d.MessageId, Destination: d.Destination, Attempts: d.Attempt, First: table.Timestamp(d.Timestamp), Last: table.Timestamp(d.Timestamp),
		ContentType: d.ContentType, Encoding: d.ContentEncoding, Origin: sheet.OriginOf(d), headers: d.Headers, body: d.Body,
	}
	if d.Failure != nil {
		m.Reason, m.First, m.Last = shorten(d.Failure.Reason, 1<<10), d.Failure.First, d.Failure.Last
	}
	m.Label, m.hosts, m.words = splitReason(m.Reason)
	return m.withKey(d.CorrelationId)
}

func newParkedMessage(p ops.Parked) message {
	return message{
		Label: cmp.Or(p.Destination, "(no destination)"), MessageID: p.MessageID, Destination: p.Destination, First: p.NotBefore, Last: p.NotBefore,
		ContentType: p.Message.ContentType, Encoding: p.Message.ContentEncoding, headers: p.Message.Headers, body: p.Message.Body,
	}.withKey(p.Message.CorrelationId)
}

// withKey returns m with Size and Key set. The hash covers every searchable field, so a search
// matches either all messages with a key or none.
func (m message) withKey(correlationID string) message {
	m.Size, m.Key = len(m.body), messageKey{m.Last.UnixMilli(), hash(m.body, m.MessageID, correlationID, m.Destination, m.Encoding, fmt.Sprint(m.headers))}
	return m
}

func hash(body []byte, parts ...string) uint64 {
	h := sha256.New()
	for _, part := range parts {
		fmt.Fprintf(h, "%d %s", len(part), part)
	}
	h.Write(body)
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// Name returns the message's ID for display, or a placeholder.
func (m message) Name() string { return cmp.Or(shorten(m.MessageID, 255), "message without ID") }

// decodeBody decompresses the body. On failure it returns the raw body and an error.
func (m message) decodeBody() ([]byte, error) { return content.Decode(m.Encoding, m.body) }

// preview returns the body's first bytes, with JSON indented.
func (m message) preview(limit int) string {
	text, err := content.Text(m.ContentType, m.Encoding, m.body)
	if !content.IsText(text) {
		if err != nil {
			return "(The body cannot be shown: " + shorten(err.Error(), limit) + ".)"
		}
		return "(The body is not text.)"
	}
	var indented bytes.Buffer
	if len(text) <= limit && nestingDepth(text) < 50 && json.Indent(&indented, text, "", "  ") == nil {
		text = indented.Bytes()
	}
	return shorten(string(text[:min(len(text), limit+1)]), limit)
}

// nestingDepth returns how deeply brackets are nested. Deeply nested JSON is not indented, because
// the output would grow with the square of the depth.
func nestingDepth(text []byte) (deepest int) {
	depth := 0
	for _, c := range text {
		switch c {
		case '[', '{':
			depth++
			deepest = max(deepest, depth)
		case ']', '}':
			depth--
		}
	}
	return deepest
}

// HistoryLink returns the URL of the message's history, or "" if it cannot have one.
func (m message) HistoryLink() template.URL {
	if m.MessageID == "" || m.Attempts == 0 {
		return ""
	}
	return pageURL("history", "id", m.MessageID)
}
