package brokertest

import (
	"bytes"
	"encoding/binary"
	"io"
	"time"
)

// deliveryTime is the header x-opt-delivery-time on the wire, up to its int64 value.
const deliveryTime = "\x13x-opt-delivery-timel"

// ShiftClock makes the clock of new connections look ahead by d, to a queue that holds messages.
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

func (p *FaultProxy) editor() func(header []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.edit
}

// edited returns the bytes of a client with its delivery times edited.
func (p *FaultProxy) edited(client io.Reader) io.Reader {
	if p.editor() == nil {
		return client
	}
	return io.MultiReader(io.LimitReader(client, protocolHeader), &frameEditor{proxy: p, from: client})
}

// A frameEditor reads whole frames, so that no header is split.
type frameEditor struct {
	proxy *FaultProxy
	from  io.Reader
	frame bytes.Buffer
}

func (e *frameEditor) Read(to []byte) (int, error) {
	if e.frame.Len() == 0 {
		if err := passFrame(&e.frame, e.from); err != nil {
			return 0, err
		}
		if i := bytes.Index(e.frame.Bytes(), []byte(deliveryTime)); i >= 0 {
			e.proxy.editor()(e.frame.Bytes()[i:])
		}
	}
	return e.frame.Read(to)
}
