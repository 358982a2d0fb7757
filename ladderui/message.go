package ladderui

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"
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
	Key key
	// Why is the text that the messages of a group share: the reason of their failure, or their
	// destination.
	Why, Reason            string
	MessageID, Destination string
	Attempts               int
	First, Last            time.Time
	Size                   int
	ContentType, Encoding  string
	Origin                 sheet.Origin // of a failed message

	hosts, words []string // the parts of Reason that Why lacks

	headers    amqp.Table
	body       []byte // as in the message; see decoded
	unsearched bool   // a search could not decide about it
}

// A key identifies a message within its queue, and orders it by time. Identical messages share one.
// A place in the queue would not do: RabbitMQ can change the order of messages that were read.
type key struct {
	at   int64 // ms since 1970
	hash uint64
}

func (k key) String() string { return fmt.Sprintf("%d.%x", k.at, k.hash) }

func parseKey(text string) (k key, ok bool) {
	_, err := fmt.Sscanf(text, "%d.%x", &k.at, &k.hash)
	return k, err == nil
}

func (k key) compare(other key) int {
	return cmp.Or(cmp.Compare(k.at, other.at), cmp.Compare(k.hash, other.hash))
}

func failed(d *ladder.Delivery) message {
	m := message{
		MessageID: d.MessageId, Destination: d.Destination, Attempts: d.Attempt, First: table.Timestamp(d.Timestamp), Last: table.Timestamp(d.Timestamp),
		ContentType: d.ContentType, Encoding: d.ContentEncoding, Origin: sheet.OriginOf(d), headers: d.Headers, body: d.Body,
	}
	if d.Failure != nil {
		m.Reason, m.First, m.Last = shorten(d.Failure.Reason, 1<<10), d.Failure.First, d.Failure.Last
	}
	m.Why, m.hosts, m.words = split(m.Reason)
	return m.identified(d.CorrelationId)
}

func parked(p ops.Parked) message {
	return message{
		Why: cmp.Or(p.Destination, "(no destination)"), MessageID: p.MessageID, Destination: p.Destination, First: p.NotBefore, Last: p.NotBefore,
		ContentType: p.Message.ContentType, Encoding: p.Message.ContentEncoding, headers: p.Message.Headers, body: p.Message.Body,
	}.identified(p.Message.CorrelationId)
}

// identified adds the key. That covers all that a search can tell apart.
func (m message) identified(correlationID string) message {
	m.Size, m.Key = len(m.body), key{m.Last.UnixMilli(), hash(m.body, m.MessageID, correlationID, m.Destination, m.Encoding, fmt.Sprint(m.headers))}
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

// Name returns what the page calls the message.
func (m message) Name() string { return cmp.Or(shorten(m.MessageID, 255), "message without ID") }

// decoded returns the body without its compression, or as it is with an error.
func (m message) decoded() ([]byte, error) { return content.Decode(m.Encoding, m.body) }

// preview returns the body's first bytes, with JSON indented.
func (m message) preview(most int) string {
	text, err := content.Text(m.ContentType, m.Encoding, m.body)
	if !content.IsText(text) {
		if err != nil {
			return "(The body cannot be shown: " + shorten(err.Error(), most) + ".)"
		}
		return "(The body is not text.)"
	}
	var indented bytes.Buffer
	if len(text) <= most && depth(text) < 50 && json.Indent(&indented, text, "", "  ") == nil {
		text = indented.Bytes()
	}
	return shorten(string(text[:min(len(text), most+1)]), most)
}

// shorten returns the first bytes of a text, as valid UTF-8.
func shorten(text string, most int) string {
	if len(text) > most {
		return strings.ToValidUTF8(text[:most], "") + "…"
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}

// depth returns how deeply brackets are nested. Indentation makes the text grow with the square of
// it.
func depth(text []byte) (deepest int) {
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
