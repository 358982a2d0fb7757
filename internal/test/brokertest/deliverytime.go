package brokertest

import (
	"encoding/binary"
	"time"
)

// deliveryTime is the header x-opt-delivery-time on the wire, up to its int64 value.
const deliveryTime = "\x13x-opt-delivery-timel"

// ShiftClock makes the clock of new connections look ahead by d, to a holding queue.
func (p *FaultProxy) ShiftClock(d time.Duration) {
	p.change(func() {
		p.edit = func(header []byte) {
			value := header[len(deliveryTime):]
			binary.BigEndian.PutUint64(value, binary.BigEndian.Uint64(value)+uint64(d.Milliseconds()))
		}
	})
}

// HideDeliveryTime makes the broker ignore x-opt-delivery-time from new connections. After
// ShiftClock, it applies to existing ones too, and the other way round.
func (p *FaultProxy) HideDeliveryTime() {
	p.change(func() { p.edit = func(header []byte) { header[1] = 'y' } })
}
