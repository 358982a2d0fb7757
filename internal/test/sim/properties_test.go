package sim_test

import (
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// A contentHeader has the properties of a message. Changes to headers, persistent and messageID
// are not encoded.
type contentHeader struct {
	headers       amqp.Table
	persistent    bool
	correlationID string
	messageID     string
	expiration    string

	prefix           []byte
	present          protocol.Flags
	before, after    []byte // the encoded properties around correlationID
	headersOffset    int    // in before
	expirationOffset int    // in after
}

const contentPrefixSize = 12 // class, weight and size of the body

func readContentHeader(d *protocol.Decoder) contentHeader {
	h := contentHeader{prefix: d.Take(contentPrefixSize), present: protocol.Flags(d.Short())}
	properties := *d
	if h.present.Has(protocol.HasContentType) {
		d.ShortString()
	}
	if h.present.Has(protocol.HasContentEncoding) {
		d.ShortString()
	}
	h.headersOffset = len(properties) - len(*d)
	if h.present.Has(protocol.HasHeaders) {
		h.headers = d.Table()
	}
	if h.present.Has(protocol.HasDeliveryMode) {
		h.persistent = d.Octet() == amqp.Persistent
	}
	if h.present.Has(protocol.HasPriority) {
		d.Octet()
	}
	h.before = properties[:len(properties)-len(*d)]
	if h.present.Has(protocol.HasCorrelationID) {
		h.correlationID = d.ShortString()
	}
	h.after = *d
	if h.present.Has(protocol.HasReplyTo) {
		d.ShortString()
	}
	h.expirationOffset = len(h.after) - len(*d)
	if h.present.Has(protocol.HasExpiration) {
		h.expiration = d.ShortString()
	}
	if h.present.Has(protocol.HasMessageID) {
		h.messageID = d.ShortString()
	}
	return h
}

func (h contentHeader) hasBody() bool {
	size := protocol.Decoder(h.prefix[contentPrefixSize-8:])
	return size.LongLong() > 0
}

func (h *contentHeader) removeExpiration() {
	if h.expiration != "" {
		end := h.expirationOffset + len(protocol.Encode(h.expiration))
		h.after = slices.Concat(h.after[:h.expirationOffset], h.after[end:])
		h.present &^= protocol.HasExpiration
		h.expiration = ""
	}
}

// addHeader adds a header whose value is encoded with its type. The message must already have
// headers.
func (h *contentHeader) addHeader(name string, value []byte) {
	rest := protocol.Decoder(h.before[h.headersOffset:])
	fields := slices.Concat([]byte(rest.LongBytes()), protocol.Encode(name), value)
	h.before = slices.Concat(h.before[:h.headersOffset], protocol.Encode(protocol.LongString(fields)), []byte(rest))
}

// addDeath adds the header x-death with one entry.
func (h *contentHeader) addDeath(d death) {
	const fieldTimestamp byte = 'T'
	fields := protocol.Encode(
		"queue", protocol.FieldString, protocol.LongString(d.queue),
		"reason", protocol.FieldString, protocol.LongString("expired"),
		"count", protocol.FieldInt64, int64(1),
		"time", fieldTimestamp, d.at.Unix(),
	)
	entry := protocol.Encode(protocol.FieldTable, protocol.LongString(fields))
	h.addHeader("x-death", protocol.Encode(protocol.FieldArray, protocol.LongString(entry)))
}

func (h contentHeader) encode() []byte {
	return slices.Concat(h.prefix, protocol.Encode(uint16(h.present|protocol.HasCorrelationID)), h.before, protocol.Encode(h.correlationID), h.after)
}
