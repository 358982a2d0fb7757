package copies

import (
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/pattern"
)

// targetOf names a destination, or an exchange and a routing key, without showing them to the
// receivers of other copies. The result for an exchange has a digest for each word of the key, and
// keeps wildcards. Patterns therefore match as they would in plain text.
func targetOf(exchange, key string) string {
	if exchange == "" {
		return digest("", key)
	}
	target := []string{digest(exchange)}
	if key == "" {
		return target[0]
	}
	for word := range strings.SplitSeq(key, ".") {
		if !pattern.HasWildcard(word) {
			word = digest(word)
		}
		target = append(target, word)
	}
	return strings.Join(target, ".")
}

// A Receiver knows which targets lead to a queue.
type Receiver struct {
	queue    string
	patterns []string
	// byHeaders has the exchanges that choose the queue's messages by their headers. A copy does not
	// tell the headers of the earlier ones.
	byHeaders []string
}

// NewReceiver returns the Receiver for a queue with the given destinations.
func NewReceiver(queue string, destinations []string) *Receiver {
	r := &Receiver{queue: queue}
	for _, destination := range destinations {
		r.patterns = append(r.patterns, targetOf("", destination))
	}
	return r
}

// AddBinding records a binding of the queue. The kind of the exchange is "" if it is unknown.
func (r *Receiver) AddBinding(exchange, kind, key string, arguments amqp.Table) {
	if len(arguments) > 0 {
		r.byHeaders = append(r.byHeaders, exchange)
		return
	}
	if kind == amqp.ExchangeFanout || kind == amqp.ExchangeHeaders {
		key = "#"
	}
	r.patterns = append(r.patterns, targetOf(exchange, key))
}

// sharedQueue replaces a copy's earlier targets once the queue is known to get one of them.
const sharedQueue = "shared"

// MarkIfSibling makes a copy a sibling if the queue also gets an earlier copy of the same call.
func (r *Receiver) MarkIfSibling(d *amqp.Delivery, destination string) {
	w := wordsOf(d.Headers)
	if len(w) == 0 {
		return
	}
	name := afterName(destination, d.MessageId)
	value, found := w.get(name)
	if !found {
		return
	}
	contents, targets, _ := strings.Cut(value, ":")
	earlier := strings.Split(targets, ",")
	repeatsKey := slices.Contains(earlier, targetOf(d.Exchange, destination)) && !slices.Contains(r.byHeaders, d.Exchange)
	_, _, isFollowUp := w.followUp(r.queue, d.MessageId) // its destination is a part of its identity
	getsEarlier := !isFollowUp && slices.ContainsFunc(earlier, r.gets)
	if repeatsKey || getsEarlier {
		w.with(name, contents+":"+sharedQueue).storeIn(d.Headers)
	}
}

func (r *Receiver) gets(target string) bool {
	return slices.ContainsFunc(r.patterns, func(p string) bool { return pattern.Matches(p, target) })
}

// MarkFailed prepares a message for the failed queue. A sibling gets an identity from its contents,
// or no replay could ever let it through.
func (r *Receiver) MarkFailed(d *amqp.Delivery, destination string) {
	r.MarkIfSibling(d, destination)
	w := wordsOf(d.Headers)
	if contents, isSibling := w.siblingContents(destination, d.MessageId); isSibling {
		w.with(failedName(r.queue, d.MessageId, contents), "").storeIn(d.Headers)
	}
}

// siblingContents returns the digest of a sibling's contents.
func (w words) siblingContents(destination, messageID string) (contents string, isSibling bool) {
	value, _ := w.get(afterName(destination, messageID))
	if contents, isShared := strings.CutSuffix(value, ":"+sharedQueue); isShared {
		return contents, true
	}
	return w.get(siblingName(messageID))
}

// hasFailed reports whether a sibling with these contents has been in a queue's failed queue.
func (w words) hasFailed(queue, messageID, contents string) bool {
	_, found := w.get(failedName(queue, messageID, contents))
	return found
}
