package wire

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/version"
)

// Prepare checks a message and returns it ready for sending. Prepare copies the headers, but not
// the body, which confirm.Sender copies later. It drops the headers that only the broker or this
// library may set, and adds ladderHeaders. Unless ladderHeaders is empty, it also fills in a
// missing MessageId or Timestamp, and calls observe.
//
// The optional observe callback gets the copied headers after they have passed the checks. Any
// headers that the callback adds are checked too. An error from Prepare wraps
// confirm.ErrInvalidMessage or confirm.ErrMessageTooLarge.
func Prepare(msg amqp.Publishing, ladderHeaders amqp.Table, maxBytes int, observe func(messageID string, headers amqp.Table)) (amqp.Publishing, error) {
	if err := checkProperties(msg); err != nil {
		return amqp.Publishing{}, err
	}
	if len(msg.Body) > maxBytes {
		return amqp.Publishing{}, fmt.Errorf("%w: the body has %d bytes, MaxMessageBytes is %d", confirm.ErrMessageTooLarge, len(msg.Body), maxBytes)
	}
	headers, err := copyHeaders(msg.Headers, len(ladderHeaders))
	if err != nil {
		return amqp.Publishing{}, err
	}
	msg.Headers = headers
	msg.DeliveryMode = amqp.Persistent
	if len(ladderHeaders) == 0 {
		return msg, nil // add nothing, because callers omit ladderHeaders when the frame is full
	}
	if msg.MessageId == "" {
		msg.MessageId = rand.Text()
	}
	if msg.Timestamp.IsZero() {
		msg.Timestamp = time.Now()
	}
	if observe != nil {
		observe(msg.MessageId, headers)
		// Copy again, because the callback could later modify the values that it has added.
		if msg.Headers, err = copyHeaders(headers, len(ladderHeaders)); err != nil {
			return amqp.Publishing{MessageId: msg.MessageId}, err
		}
	}
	maps.Copy(msg.Headers, ladderHeaders)
	return msg, nil
}

// MaxHeaders is the maximum number of headers that a caller may set. It leaves room for the headers
// that this library and the broker add.
const MaxHeaders = table.MaxElements - 16

// copyHeaders returns a deep copy of headers, without those that only the broker or this library
// may set. ladderHeaders is the number of headers that the caller will add.
func copyHeaders(headers amqp.Table, ladderHeaders int) (amqp.Table, error) {
	copies := make(amqp.Table, len(headers)+ladderHeaders)
	var copier table.Copier
	for key, value := range headers {
		if IsBrokerHeader(key) || IsReserved(key) {
			continue
		}
		if key == "CC" || key == "BCC" {
			if _, ours := LadderCC(headers); ours && key == "CC" {
				continue // the caller has copied the headers of a message that was delayed to an exchange
			}
			return nil, fmt.Errorf("%w: header %s: its keys would be routed through the ladder as well, at each level", confirm.ErrInvalidMessage, key)
		}
		copied, err := copier.Entry(key, value)
		if err != nil {
			return nil, fmt.Errorf("%w: header %w", confirm.ErrInvalidMessage, err)
		}
		copies[key] = copied
	}
	limit := MaxHeaders
	if ladderHeaders == 0 {
		limit = table.MaxElements
	}
	if len(copies) > limit {
		return nil, fmt.Errorf("%w: it has %d headers; the maximum is %d", confirm.ErrInvalidMessage, len(copies), limit)
	}
	return copies, nil
}

func checkProperties(msg amqp.Publishing) error {
	if msg.Expiration != "" {
		return fmt.Errorf("%w: Expiration %.40q: a level queue would pass the message on when it expires, before it is due; leave it empty, and pass the delay as an argument, or limit the age with WithDeadline or ConsumerConfig.MaxAge", confirm.ErrInvalidMessage, msg.Expiration)
	}
	for _, p := range shortStringProperties(&msg) {
		if len(p.value) > table.MaxShortString {
			return fmt.Errorf("%w: %s has %d bytes; AMQP allows %d", confirm.ErrInvalidMessage, p.name, len(p.value), table.MaxShortString)
		}
	}
	return nil
}

type property struct{ name, value string }

func shortStringProperties(msg *amqp.Publishing) []property {
	return []property{
		{"ContentType", msg.ContentType},
		{"ContentEncoding", msg.ContentEncoding},
		{"CorrelationId", msg.CorrelationId},
		{"ReplyTo", msg.ReplyTo},
		{"MessageId", msg.MessageId},
		{"Type", msg.Type},
		{"UserId", msg.UserId},
		{"AppId", msg.AppId},
	}
}

// FrameSize returns the size in bytes of the AMQP content header of a prepared message. Unlike a
// body, a content header must fit into one frame, or the broker closes the connection.
func FrameSize(msg *amqp.Publishing) int {
	const fixed = 8 + 2 + 2 + 8 + 2 // frame, class, weight, body size, flags
	size := fixed + table.Size(msg.Headers)
	for _, p := range shortStringProperties(msg) {
		if p.value != "" {
			size += 1 + len(p.value)
		}
	}
	size++ // delivery mode
	if msg.Priority > 0 {
		size++
	}
	if !msg.Timestamp.IsZero() {
		size += 8
	}
	return size
}

// LargestFirst returns the names of headers, sorted by their size after MakeStreamSafe.
func LargestFirst(headers amqp.Table) []string {
	sizes := make(map[string]int, len(headers))
	for name, value := range headers {
		alone := amqp.Publishing{Headers: amqp.Table{name: value}}
		MakeStreamSafe(&alone, true)
		sizes[name] = table.Size(alone.Headers)
	}
	return slices.SortedFunc(maps.Keys(headers), func(a, b string) int {
		return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b))
	})
}

// PriorityDelaysExpiry reports whether a message with a priority can expire late on a RabbitMQ
// version. The quorum queues of 4.0 to 4.2 look for expired messages in only one of their two
// internal priority queues.
func PriorityDelaysExpiry(brokerVersion string) bool {
	return version.AtLeast(brokerVersion, 4, 0, 0) && version.Before(brokerVersion, 4, 3, 0)
}
