// Package copies tells the copies that handlers make of a message from its duplicates, although all
// have one MessageId. It does no I/O.
package copies

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/wire"
)

// Header records which queues' handlers have copied a message with its MessageId. It has a word
// for each queue, of the form "handler:round:destination":
//
//   - handler is a digest of the queue and the MessageId.
//   - round counts the queue's copies, each of which was made from the one before.
//   - destination is a digest of the destination with which the message first came to the queue.
//
// The name is not reserved, so publishers, retries and replays keep the header.
const Header = "ladder.copies"

// A FollowUp is a copy that has returned to the queue whose handler has made it, with the MessageId
// of its original.
type FollowUp struct {
	messageID string
	round     int
	// These are digests.
	destination      string
	firstDestination string
}

// FollowUpOf reports whether a message that has come to a queue is a FollowUp.
func FollowUpOf(d *amqp.Delivery, queue, destination string) (FollowUp, bool) {
	words, _ := d.Headers[Header].(string)
	if words == "" {
		return FollowUp{}, false
	}
	f := FollowUp{messageID: d.MessageId, destination: digest(destination)}
	format := digest(queue, d.MessageId) + ":%d:%s"
	for word := range strings.FieldsSeq(words) {
		if _, err := fmt.Sscanf(word, format, &f.round, &f.firstDestination); err == nil {
			return f, true
		}
	}
	return FollowUp{}, false
}

// maxCopyingQueues limits the words of Header, which would otherwise grow without end if each
// copy went to a new queue.
const maxCopyingQueues = 32

// Mark records in the headers of a copy that a handler of the queue has made it from d.
func Mark(headers amqp.Table, d *amqp.Delivery, queue, destination string) {
	f, isFollowUp := FollowUpOf(d, queue, destination)
	if !isFollowUp {
		f.firstDestination = digest(destination)
	}
	handler := digest(queue, d.MessageId)
	stored, _ := d.Headers[Header].(string)
	words := slices.DeleteFunc(strings.Fields(stored), func(word string) bool { return strings.HasPrefix(word, handler) })
	words = append(words, fmt.Sprintf("%s:%d:%s", handler, f.round+1, f.firstDestination))
	headers[Header] = strings.Join(words[max(len(words)-maxCopyingQueues, 0):], " ")
}

// ID identifies the follow-up and its duplicates.
func (f FollowUp) ID() string { return f.derivedID(f.destination + strconv.Itoa(f.round)) }

// IDOfAllRounds identifies all messages with the follow-up's MessageId and destination.
func (f FollowUp) IDOfAllRounds() string {
	if f.destination == f.firstDestination {
		return f.messageID
	}
	return f.derivedID(f.destination)
}

// derivedID returns an identifier that would fit into a MessageId. Users' databases store it.
func (f FollowUp) derivedID(suffix string) string {
	return wire.Truncate(f.messageID, 200) + "~" + digest(f.messageID, suffix)
}

// digest returns 16 hexadecimal digits. They are stored, so their calculation must not change.
func digest(parts ...string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(strings.Join(parts, "\x00"))))
}

type followUpKey struct{}

// WithFollowUp returns the context for the handler of a FollowUp.
func WithFollowUp(ctx context.Context, f FollowUp) context.Context {
	return context.WithValue(ctx, followUpKey{}, f)
}

// FollowUpIn reports whether ctx belongs to the handler of a FollowUp with this MessageId.
func FollowUpIn(ctx context.Context, messageID string) (FollowUp, bool) {
	f, ok := ctx.Value(followUpKey{}).(FollowUp)
	return f, ok && f.messageID == messageID
}
