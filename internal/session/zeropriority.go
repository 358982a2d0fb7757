package session

import (
	"encoding/binary"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file receives and sends the priority 0, which amqp091-go takes for no priority. Spring AMQP,
// Bunny and kombu send it by default, and a quorum queue of RabbitMQ 4.3 ranks a message without a
// priority as 4. A copy that lost its 0 would overtake all other messages of such a publisher.
//
// Between the socket and the code that parses or copies a message, a bit of the delivery mode
// therefore stands for that priority. AMQP has only the modes 1 and 2. Unlike a header, the bit
// needs no room in the frame, and is not part of anything that is signed, searched or compared.
//
// Ladder.parse clears the bit, so show users only parsed messages, and take the 0 from the raw
// delivery.

const (
	zeroPriorityBit = 1 << 7

	deliveryModeIndex = 3
	priorityIndex     = 4
)

// HasZeroPriority reports whether a received message has the priority 0, and not just none.
func HasZeroPriority(raw *amqp.Delivery) bool {
	return raw.Priority == 0 && raw.DeliveryMode&zeroPriorityBit != 0
}

// DeliveryMode returns the delivery mode with which a received message was published.
func DeliveryMode(raw *amqp.Delivery) uint8 {
	if HasZeroPriority(raw) {
		return raw.DeliveryMode &^ zeroPriorityBit
	}
	return raw.DeliveryMode
}

// SetZeroPriority makes a session send msg with the priority 0, unless msg has a higher one. The
// message is then good only for publishing on a session's channel.
func SetZeroPriority(msg *amqp.Publishing) {
	if msg.Priority == 0 {
		msg.DeliveryMode |= zeroPriorityBit
		msg.Priority = 1 // makes amqp091-go write the byte that restoreZeroPriority sets to 0
	}
}

// hasPriority reports whether a content header frame has a priority. It reads only the flags.
func hasPriority(frame []byte) bool {
	return len(frame) >= propertiesOffset && binary.BigEndian.Uint16(frame[flagsOffset:])&flagOf(priorityIndex) != 0
}

// markZeroPriority changes an incoming content header frame in place, if it has the priority 0.
func markZeroPriority(frame []byte) {
	if !hasPriority(frame) {
		return
	}
	var p properties
	if !p.parse(frame) || p[priorityIndex][0] != 0 {
		return
	}
	if mode := p[deliveryModeIndex]; mode != nil {
		mode[0] |= zeroPriorityBit
		return
	}
	// The two properties are neighbours, so the priority's byte can become the missing mode.
	flags := binary.BigEndian.Uint16(frame[flagsOffset:])
	flags &^= flagOf(priorityIndex)
	flags |= flagOf(deliveryModeIndex)
	binary.BigEndian.PutUint16(frame[flagsOffset:], flags)
	p[priorityIndex][0] = zeroPriorityBit
}

// wantsZeroPriority reports whether an outgoing content header frame has the mark of
// SetZeroPriority.
func wantsZeroPriority(frame []byte) bool {
	var p properties
	if !p.parse(frame) || p[priorityIndex] == nil || p[deliveryModeIndex] == nil {
		return false
	}
	return p[deliveryModeIndex][0]&zeroPriorityBit != 0
}

// restoreZeroPriority replaces that mark with the priority 0, in place.
func restoreZeroPriority(frame []byte) {
	var p properties
	p.parse(frame)
	p[deliveryModeIndex][0] &^= zeroPriorityBit
	p[priorityIndex][0] = 0
}
