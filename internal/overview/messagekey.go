package overview

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// A MessageKey identifies a message within its queue, and sorts messages by time. Identical
// messages share a MessageKey. A position cannot serve as the key, because RabbitMQ can reorder
// requeued messages.
//
// The hash covers every searchable field, so messages that share a MessageKey always match the same
// searches.
type MessageKey struct {
	UnixMilli int64 // when a failed message last failed, or the due time of any other message
	Hash      uint64
}

// KeyOfFailed returns the key of a failed message. The key changes if the message fails again.
func KeyOfFailed(d *ladder.Delivery) MessageKey {
	routing := d.Destination + sheet.OriginOf(d).Died()
	return MessageKey{
		UnixMilli: lastFailure(d).UnixMilli(),
		Hash:      Hash(d.Body, d.MessageId, d.CorrelationId, routing, d.ContentEncoding, fmt.Sprint(d.Headers)),
	}
}

// KeyOfParked returns the key of a parked message.
func KeyOfParked(p ops.Parked) MessageKey {
	routing := p.Destination
	if p.ToExchange != "" {
		routing += strconv.Quote(p.Key)
	}
	m := p.Message
	return MessageKey{
		UnixMilli: p.NotBefore.UnixMilli(),
		Hash:      Hash(m.Body, p.MessageID, m.CorrelationId, routing, m.ContentEncoding, fmt.Sprint(m.Headers)),
	}
}

// KeyOfStopped returns the key of a stopped message.
func KeyOfStopped(d ops.Delayed) MessageKey {
	routing := fmt.Sprintf("%q %q %q", d.Destination, d.ToExchange, d.Queue)
	sent := strconv.FormatInt(d.Sent.Unix(), 10)
	m := d.Message
	return MessageKey{
		UnixMilli: d.NotBefore.UnixMilli(),
		Hash:      Hash(m.Body, d.MessageID, m.CorrelationId, routing, sent, m.ContentEncoding, fmt.Sprint(m.Headers)),
	}
}

// Hash returns a hash of a body and some texts, which is the same in every process.
func Hash(body []byte, parts ...string) uint64 {
	h := sha256.New()
	for _, part := range parts {
		fmt.Fprintf(h, "%d %s", len(part), part)
	}
	h.Write(body)
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// String returns the key as the page's links and forms carry it.
func (k MessageKey) String() string { return fmt.Sprintf("%d.%x", k.UnixMilli, k.Hash) }

// ParseMessageKey is the inverse of [MessageKey.String].
func ParseMessageKey(text string) (k MessageKey, ok bool) {
	_, err := fmt.Sscanf(text, "%d.%x", &k.UnixMilli, &k.Hash)
	return k, err == nil
}

// Compare orders keys by time, and then by hash.
func (k MessageKey) Compare(other MessageKey) int {
	return cmp.Or(cmp.Compare(k.UnixMilli, other.UnixMilli), cmp.Compare(k.Hash, other.Hash))
}

// PendingKeys holds the keys that a scan has yet to find. Each key has a count, because identical
// messages share a key.
type PendingKeys map[MessageKey]int

// Add adds one occurrence of each key.
func (p PendingKeys) Add(keys ...MessageKey) {
	for _, k := range keys {
		p[k]++
	}
}

// Take reports whether k is pending, and removes one occurrence of it.
func (p PendingKeys) Take(k MessageKey) bool {
	wanted := p[k]
	p[k]--
	if wanted <= 1 {
		delete(p, k)
	}
	return wanted > 0
}

// IsEmpty reports whether all keys have been taken.
func (p PendingKeys) IsEmpty() bool { return len(p) == 0 }

// Count returns how many messages are pending.
func (p PendingKeys) Count() (messages int) {
	for _, n := range p {
		messages += n
	}
	return messages
}
