// Package protocol encodes and decodes AMQP 0-9-1 for fake brokers, as far as the library uses it.
package protocol

import (
	"encoding/binary"
	"fmt"
	"io"

	amqp "github.com/rabbitmq/amqp091-go"
)

// What a fake broker says and expects when a connection opens.
const (
	Header      = "AMQP\x00\x00\x09\x01"
	Major       = uint8(0)
	Minor       = uint8(9)
	ChannelMax  = uint16(2047)
	FrameMax    = uint32(128 << 10)
	NoHeartbeat = uint16(0)
)

// The kinds of frames, and the last byte of each frame.
const (
	FrameMethod uint8 = 1
	FrameHeader uint8 = 2
	FrameBody   uint8 = 3
	FrameEnd    uint8 = 0xCE

	framePrefixSize = 7 // kind, channel and size of the payload
)

// A Method has the number of its class in the upper half, and its own in the lower.
type Method uint32

// The methods.
const (
	classConnection Method = 10 << 16
	classChannel    Method = 20 << 16
	classExchange   Method = 40 << 16
	classQueue      Method = 50 << 16
	classBasic      Method = 60 << 16
	classConfirm    Method = 85 << 16
	classTx         Method = 90 << 16

	ConnectionStart     = classConnection | 10
	ConnectionStartOK   = classConnection | 11
	ConnectionTune      = classConnection | 30
	ConnectionTuneOK    = classConnection | 31
	ConnectionOpen      = classConnection | 40
	ConnectionOpenOK    = classConnection | 41
	ConnectionClose     = classConnection | 50
	ConnectionCloseOK   = classConnection | 51
	ConnectionBlocked   = classConnection | 60
	ConnectionUnblocked = classConnection | 61

	ChannelOpen    = classChannel | 10
	ChannelOpenOK  = classChannel | 11
	ChannelFlow    = classChannel | 20
	ChannelFlowOK  = classChannel | 21
	ChannelClose   = classChannel | 40
	ChannelCloseOK = classChannel | 41

	ExchangeDeclare   = classExchange | 10
	ExchangeDeclareOK = classExchange | 11
	ExchangeDelete    = classExchange | 20
	ExchangeDeleteOK  = classExchange | 21
	ExchangeBind      = classExchange | 30
	ExchangeBindOK    = classExchange | 31
	ExchangeUnbind    = classExchange | 40
	ExchangeUnbindOK  = classExchange | 51

	QueueDeclare   = classQueue | 10
	QueueDeclareOK = classQueue | 11
	QueueBind      = classQueue | 20
	QueueBindOK    = classQueue | 21
	QueueDelete    = classQueue | 40
	QueueDeleteOK  = classQueue | 41
	QueueUnbind    = classQueue | 50
	QueueUnbindOK  = classQueue | 51

	BasicQos       = classBasic | 10
	BasicQosOK     = classBasic | 11
	BasicConsume   = classBasic | 20
	BasicConsumeOK = classBasic | 21
	BasicCancel    = classBasic | 30
	BasicCancelOK  = classBasic | 31
	BasicPublish   = classBasic | 40
	BasicReturn    = classBasic | 50
	BasicDeliver   = classBasic | 60
	BasicGet       = classBasic | 70
	BasicGetOK     = classBasic | 71
	BasicGetEmpty  = classBasic | 72
	BasicAck       = classBasic | 80
	BasicNack      = classBasic | 120

	ConfirmSelect   = classConfirm | 10
	ConfirmSelectOK = classConfirm | 11

	TxSelect     = classTx | 10
	TxSelectOK   = classTx | 11
	TxRollback   = classTx | 30
	TxRollbackOK = classTx | 31
)

func (m Method) String() string { return fmt.Sprintf("%d.%d", uint16(m>>16), uint16(m)) }

// Flags are the bit fields of a method, or the list of a message's properties.
type Flags uint16

// The flags.
const (
	NoFlags = uint8(0)

	DeclarePassive    Flags = 1 << 0
	DeclareAutoDelete Flags = 1 << 2 // of an exchange
	DeclareNoWait     Flags = 1 << 4
	DeleteIfUnused    Flags = 1 << 0
	DeleteNoWait      Flags = 1 << 1
	BindNoWait        Flags = 1 << 0
	ConsumeNoAck      Flags = 1 << 1
	CancelNoWait      Flags = 1 << 0
	PublishMandatory  Flags = 1 << 0
	SettleMultiple    Flags = 1 << 0
	NackRequeue       Flags = 1 << 1

	HasContentType     Flags = 1 << 15
	HasContentEncoding Flags = 1 << 14
	HasHeaders         Flags = 1 << 13
	HasDeliveryMode    Flags = 1 << 12
	HasPriority        Flags = 1 << 11
	HasCorrelationID   Flags = 1 << 10
	HasReplyTo         Flags = 1 << 9
	HasExpiration      Flags = 1 << 8
	HasMessageID       Flags = 1 << 7
	HasAppID           Flags = 1 << 3
)

// Has reports whether a flag is set.
func (f Flags) Has(flag Flags) bool { return f&flag != 0 }

// The types of a table's fields.
const (
	FieldBool   byte = 't'
	FieldInt32  byte = 'I'
	FieldInt64  byte = 'l'
	FieldString byte = 'S'
	FieldArray  byte = 'A'
	FieldTable  byte = 'F'
	FieldVoid   byte = 'V'
)

// A Frame is the unit in which AMQP is sent.
type Frame struct {
	Kind    uint8
	Channel uint16
	Payload []byte
}

// ReadFrame reads the next frame.
func ReadFrame(r io.Reader) (Frame, error) {
	prefix := make(Decoder, framePrefixSize)
	if _, err := io.ReadFull(r, prefix); err != nil {
		return Frame{}, err
	}
	kind, channel, size := prefix.Octet(), prefix.Short(), prefix.Long()
	rest := make([]byte, size+1) // with FrameEnd
	_, err := io.ReadFull(r, rest)
	return Frame{Kind: kind, Channel: channel, Payload: rest[:size]}, err
}

// AppendTo appends the encoded frame to p.
func (f Frame) AppendTo(p []byte) []byte {
	p = binary.BigEndian.AppendUint16(append(p, f.Kind), f.Channel)
	p = binary.BigEndian.AppendUint32(p, uint32(len(f.Payload)))
	return append(append(p, f.Payload...), FrameEnd)
}

// A LongString has four bytes for its length, where a string has one.
type LongString string

// Encode encodes strings, bytes, and values of a fixed size.
func Encode(fields ...any) (p []byte) {
	for _, field := range fields {
		switch field := field.(type) {
		case string:
			p = append(append(p, byte(len(field))), field...)
		case LongString:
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

// A Decoder is the unread rest of a payload.
type Decoder []byte

// Take reads n bytes.
func (d *Decoder) Take(n int) Decoder {
	taken := (*d)[:n]
	*d = (*d)[n:]
	return taken
}

// Octet reads an integer of one byte.
func (d *Decoder) Octet() uint8 { return d.Take(1)[0] }

// Short reads an integer of two bytes.
func (d *Decoder) Short() uint16 { return binary.BigEndian.Uint16(d.Take(2)) }

// Long reads an integer of four bytes.
func (d *Decoder) Long() uint32 { return binary.BigEndian.Uint32(d.Take(4)) }

// LongLong reads an integer of eight bytes.
func (d *Decoder) LongLong() uint64 { return binary.BigEndian.Uint64(d.Take(8)) }

// Flags reads the bit fields of a method.
func (d *Decoder) Flags() Flags { return Flags(d.Octet()) }

// ShortString reads a string with one byte for its length.
func (d *Decoder) ShortString() string { return string(d.Take(int(d.Octet()))) }

// LongBytes reads a string with four bytes for its length.
func (d *Decoder) LongBytes() Decoder { return d.Take(int(d.Long())) }

// Name reads the exchange or queue with which a method begins, after a reserved field.
func (d *Decoder) Name() string {
	d.Short()
	return d.ShortString()
}

// Table reads a table.
func (d *Decoder) Table() amqp.Table {
	table := amqp.Table{}
	for fields := d.LongBytes(); len(fields) > 0; {
		name := fields.ShortString()
		table[name] = fields.field()
	}
	return table
}

// field returns all integers as int64. It leaves arrays and nested tables encoded.
func (d *Decoder) field() any {
	switch kind := d.Octet(); kind {
	case FieldBool:
		return d.Octet() != 0
	case FieldInt32:
		return int64(int32(d.Long()))
	case FieldInt64:
		return int64(d.LongLong())
	case FieldString:
		return string(d.LongBytes())
	case FieldArray, FieldTable:
		return d.LongBytes()
	case FieldVoid:
		return nil
	default:
		panic(fmt.Sprintf("the fake broker cannot read a field of type %q", kind))
	}
}
