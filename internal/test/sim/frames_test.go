package sim_test

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file encodes and decodes AMQP 0-9-1, as far as the library uses it.

const (
	protocolHeader = "AMQP\x00\x00\x09\x01"
	protocolMajor  = uint8(0)
	protocolMinor  = uint8(9)
	channelMax     = uint16(2047)
	frameMax       = uint32(128 << 10)
	noHeartbeat    = uint16(0)
)

const (
	frameMethod uint8 = 1
	frameHeader uint8 = 2
	frameBody   uint8 = 3
	frameEnd    uint8 = 0xCE

	framePrefixSize = 7 // kind, channel and size of the payload
)

// A method has the number of its class in the upper half, and its own in the lower.
type method uint32

const (
	classConnection method = 10 << 16
	classChannel    method = 20 << 16
	classExchange   method = 40 << 16
	classQueue      method = 50 << 16
	classBasic      method = 60 << 16
	classConfirm    method = 85 << 16

	connectionStart     = classConnection | 10
	connectionStartOK   = classConnection | 11
	connectionTune      = classConnection | 30
	connectionTuneOK    = classConnection | 31
	connectionOpen      = classConnection | 40
	connectionOpenOK    = classConnection | 41
	connectionClose     = classConnection | 50
	connectionCloseOK   = classConnection | 51
	connectionBlocked   = classConnection | 60
	connectionUnblocked = classConnection | 61

	channelOpen    = classChannel | 10
	channelOpenOK  = classChannel | 11
	channelFlow    = classChannel | 20
	channelFlowOK  = classChannel | 21
	channelClose   = classChannel | 40
	channelCloseOK = classChannel | 41

	exchangeDeclare   = classExchange | 10
	exchangeDeclareOK = classExchange | 11
	exchangeDelete    = classExchange | 20
	exchangeDeleteOK  = classExchange | 21
	exchangeBind      = classExchange | 30
	exchangeBindOK    = classExchange | 31
	exchangeUnbind    = classExchange | 40
	exchangeUnbindOK  = classExchange | 51

	queueDeclare   = classQueue | 10
	queueDeclareOK = classQueue | 11
	queueBind      = classQueue | 20
	queueBindOK    = classQueue | 21
	queueUnbind    = classQueue | 50
	queueUnbindOK  = classQueue | 51

	basicQos       = classBasic | 10
	basicQosOK     = classBasic | 11
	basicConsume   = classBasic | 20
	basicConsumeOK = classBasic | 21
	basicCancel    = classBasic | 30
	basicCancelOK  = classBasic | 31
	basicPublish   = classBasic | 40
	basicReturn    = classBasic | 50
	basicDeliver   = classBasic | 60
	basicAck       = classBasic | 80
	basicNack      = classBasic | 120

	confirmSelect   = classConfirm | 10
	confirmSelectOK = classConfirm | 11
)

func (m method) String() string { return fmt.Sprintf("%d.%d", uint16(m>>16), uint16(m)) }

// flags are the bit fields of a method, or the list of a message's properties.
type flags uint16

const (
	noFlags = uint8(0)

	declarePassive   flags = 1 << 0
	declareNoWait    flags = 1 << 4
	deleteIfUnused   flags = 1 << 0
	deleteNoWait     flags = 1 << 1
	bindNoWait       flags = 1 << 0
	consumeNoAck     flags = 1 << 1
	publishMandatory flags = 1 << 0
	settleMultiple   flags = 1 << 0
	nackRequeue      flags = 1 << 1

	hasContentType     flags = 1 << 15
	hasContentEncoding flags = 1 << 14
	hasHeaders         flags = 1 << 13
	hasDeliveryMode    flags = 1 << 12
	hasPriority        flags = 1 << 11
	hasCorrelationID   flags = 1 << 10
	hasReplyTo         flags = 1 << 9
	hasExpiration      flags = 1 << 8
	hasMessageID       flags = 1 << 7
)

func (f flags) has(flag flags) bool { return f&flag != 0 }

// The types of a table's fields.
const (
	fieldBool   byte = 't'
	fieldInt32  byte = 'I'
	fieldInt64  byte = 'l'
	fieldString byte = 'S'
	fieldArray  byte = 'A'
	fieldTable  byte = 'F'
	fieldVoid   byte = 'V'
)

type frame struct {
	kind    uint8
	channel uint16
	payload []byte
}

func readFrame(r io.Reader) (frame, error) {
	prefix := make(decoder, framePrefixSize)
	if _, err := io.ReadFull(r, prefix); err != nil {
		return frame{}, err
	}
	kind, channel, size := prefix.octet(), prefix.short(), prefix.long()
	rest := make([]byte, size+1) // with frameEnd
	_, err := io.ReadFull(r, rest)
	return frame{kind, channel, rest[:size]}, err
}

func (f frame) appendTo(p []byte) []byte {
	p = binary.BigEndian.AppendUint16(append(p, f.kind), f.channel)
	p = binary.BigEndian.AppendUint32(p, uint32(len(f.payload)))
	return append(append(p, f.payload...), frameEnd)
}

// A longString has four bytes for its length, where a string has one.
type longString string

// encode encodes strings, bytes, and values of a fixed size.
func encode(fields ...any) (p []byte) {
	for _, field := range fields {
		switch field := field.(type) {
		case string:
			p = append(append(p, byte(len(field))), field...)
		case longString:
			p = append(binary.BigEndian.AppendUint32(p, uint32(len(field))), field...)
		default:
			var err error
			if p, err = binary.Append(p, binary.BigEndian, field); err != nil {
				panic(err)
			}
		}
	}
	return p
}

// A decoder is the unread rest of a payload.
type decoder []byte

func (d *decoder) take(n int) decoder {
	taken := (*d)[:n]
	*d = (*d)[n:]
	return taken
}

func (d *decoder) octet() uint8        { return d.take(1)[0] }
func (d *decoder) short() uint16       { return binary.BigEndian.Uint16(d.take(2)) }
func (d *decoder) long() uint32        { return binary.BigEndian.Uint32(d.take(4)) }
func (d *decoder) longLong() uint64    { return binary.BigEndian.Uint64(d.take(8)) }
func (d *decoder) flags() flags        { return flags(d.octet()) }
func (d *decoder) shortString() string { return string(d.take(int(d.octet()))) }
func (d *decoder) longBytes() decoder  { return d.take(int(d.long())) }

// name reads the exchange or queue with which a method begins, after a reserved field.
func (d *decoder) name() string {
	d.short()
	return d.shortString()
}

func (d *decoder) table() amqp.Table {
	table := amqp.Table{}
	for fields := d.longBytes(); len(fields) > 0; {
		name := fields.shortString()
		table[name] = fields.field()
	}
	return table
}

// field returns all integers as int64. It leaves arrays and nested tables encoded.
func (d *decoder) field() any {
	switch kind := d.octet(); kind {
	case fieldBool:
		return d.octet() != 0
	case fieldInt32:
		return int64(int32(d.long()))
	case fieldInt64:
		return int64(d.longLong())
	case fieldString:
		return string(d.longBytes())
	case fieldArray, fieldTable:
		return d.longBytes()
	case fieldVoid:
		return nil
	default:
		panic(fmt.Sprintf("the fake broker cannot read a field of type %q", kind))
	}
}

// A contentHeader has the properties of a message. Changes to headers, persistent and messageID
// are not encoded.
type contentHeader struct {
	headers       amqp.Table
	persistent    bool
	correlationID string
	messageID     string

	prefix        []byte
	present       flags
	before, after []byte // the encoded properties around correlationID
	headersOffset int    // in before
}

const contentPrefixSize = 12 // class, weight and size of the body

func (d *decoder) contentHeader() contentHeader {
	h := contentHeader{prefix: d.take(contentPrefixSize), present: flags(d.short())}
	properties := *d
	if h.present.has(hasContentType) {
		d.shortString()
	}
	if h.present.has(hasContentEncoding) {
		d.shortString()
	}
	h.headersOffset = len(properties) - len(*d)
	if h.present.has(hasHeaders) {
		h.headers = d.table()
	}
	if h.present.has(hasDeliveryMode) {
		h.persistent = d.octet() == amqp.Persistent
	}
	if h.present.has(hasPriority) {
		d.octet()
	}
	h.before = properties[:len(properties)-len(*d)]
	if h.present.has(hasCorrelationID) {
		h.correlationID = d.shortString()
	}
	h.after = *d
	if h.present.has(hasReplyTo) {
		d.shortString()
	}
	if h.present.has(hasExpiration) {
		d.shortString()
	}
	if h.present.has(hasMessageID) {
		h.messageID = d.shortString()
	}
	return h
}

// addHeader adds an encoded integer header. The message must already have headers.
func (h *contentHeader) addHeader(name string, value int) {
	rest := decoder(h.before[h.headersOffset:])
	fields := slices.Concat([]byte(rest.longBytes()), encode(name, fieldInt64, int64(value)))
	h.before = slices.Concat(h.before[:h.headersOffset], encode(longString(fields)), []byte(rest))
}

func (h contentHeader) encode() []byte {
	return slices.Concat(h.prefix, encode(uint16(h.present|hasCorrelationID)), h.before, encode(h.correlationID), h.after)
}
