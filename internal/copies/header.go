// Package copies tells the copies that handlers make of a message from its duplicates, although all
// have one MessageId. It does no I/O.
//
// A follow-up is a copy that has returned to the queue whose handler has made it. It gets a derived
// identity.
//
// If one call of a handler sends different copies to one queue, all but the first are siblings. No
// derived identity is safe for those, because a second call can change their order or their
// contents. A receiver that skips duplicates therefore fails them.
package copies

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Header records how a message was copied. The name is not reserved, so publishers, retries and
// replays keep the header. It consists of words of the form "name:value", in which each capital is a
// digest:
//
//   - "Q:round:D": The handlers of the queue Q have made this many copies, each from the one before.
//     The message first came to that queue with the destination D.
//   - "call:name": The copy comes from this running [Call]. A publisher removes the word.
//   - "sibling-M:C": The message with the ID M is a sibling in each queue, and has the contents C.
//   - "after-D:C:T": The copy for the destination D has the contents C. It is a sibling in each queue
//     that also gets one of the targets T, to which the same call has sent copies before.
//   - "failed-Q:": The sibling has been in the failed queue of Q, so an operator has sent it back.
//
// Each digest in a name includes the MessageId, so those words don't apply to a copy with another ID.
const Header = "ladder.copies"

const (
	callName    = "call"
	afterPrefix = "after-"
)

func queueName(queue, messageID string) string { return digest(queue, messageID) }

func siblingName(messageID string) string { return "sibling-" + digest(messageID) }

func afterName(destination, messageID string) string {
	return afterPrefix + digest(destination, messageID)
}

func failedName(queue, messageID, contents string) string {
	return "failed-" + digest(queue, messageID, contents)
}

// digest returns 16 hexadecimal digits. They are stored, so their calculation must not change.
func digest(parts ...string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(strings.Join(parts, "\x00"))))
}

// words are the parts of a Header.
type words []string

func wordsOf(headers amqp.Table) words {
	text, _ := headers[Header].(string)
	return strings.Fields(text)
}

func (w words) get(name string) (value string, found bool) {
	for _, word := range w {
		if value, found := strings.CutPrefix(word, name+":"); found {
			return value, true
		}
	}
	return "", false
}

// without removes the words that begin with prefix. It modifies w.
func (w words) without(prefix string) words {
	return slices.DeleteFunc(w, func(word string) bool { return strings.HasPrefix(word, prefix) })
}

// with replaces or adds a word, which becomes the last one. It modifies w.
func (w words) with(name, value string) words {
	return append(w.without(name+":"), name+":"+value)
}

// maxWords limits a Header, which would otherwise grow without end if each copy went to a new queue.
const maxWords = 32

func (w words) storeIn(headers amqp.Table) {
	latest := w[max(len(w)-maxWords, 0):]
	headers[Header] = strings.Join(latest, " ")
}
