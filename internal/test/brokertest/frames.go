package brokertest

import (
	"bytes"
	"encoding/binary"
	"io"
)

// A trap waits for a frame that contains text, and then lets some frames pass.
type trap struct {
	text   []byte // nil once that frame has come
	frames int
	sprung chan struct{}
}

func (t *trap) springsAt(frame []byte) bool {
	if !bytes.Contains(frame, t.text) {
		return false
	}
	t.text = nil
	t.frames--
	return t.frames < 0
}

// StallAt stalls Upstream just before the first AMQP frame that contains text, and then closes the
// returned channel. Call it before the client connects.
func (p *FaultProxy) StallAt(text string) (stalled <-chan struct{}) { return p.StallAfter(text, 0) }

// StallAfter is like StallAt, but first passes a number of frames, beginning with the one that
// contains text.
func (p *FaultProxy) StallAfter(text string, frames int) (stalled <-chan struct{}) {
	t := &trap{text: []byte(text), frames: frames, sprung: make(chan struct{})}
	p.change(func() { p.trap = t })
	return t.sprung
}

// SpoilAt moves the next AMQP frame that contains text to a channel that is not open. The broker then
// closes that connection, as it does after an internal error. Call Traffic before the client connects.
func (p *FaultProxy) SpoilAt(text string) { p.change(func() { p.spoil = []byte(text) }) }

// framed returns the bytes of a client, with the faults that depend on the content of its frames.
func (p *FaultProxy) framed(client io.Reader) io.Reader {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.edit == nil && p.trap == nil && p.traffic == nil {
		return client
	}
	return io.MultiReader(io.LimitReader(client, protocolHeader), &frameReader{from: client, examine: p.examine})
}

// examine applies those faults to a frame before it is forwarded.
func (p *FaultProxy) examine(frame []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.traffic.add(Upstream, frame)
	if i := bytes.Index(frame, []byte(deliveryTime)); i >= 0 && p.edit != nil {
		p.edit(frame[i:])
	}
	if p.spoil != nil && bytes.Contains(frame, p.spoil) {
		const unused = 2000
		binary.BigEndian.PutUint16(frame[1:], unused)
		p.spoil = nil
	}
	if p.trap != nil && p.trap.springsAt(frame) {
		p.ways[Upstream].stalled = true
		close(p.trap.sprung)
		p.trap = nil
	}
}

// A frameReader reads whole frames, so that no text is split.
type frameReader struct {
	from    io.Reader
	examine func(frame []byte)
	frame   bytes.Buffer
}

func (r *frameReader) Read(to []byte) (int, error) {
	if r.frame.Len() == 0 {
		if err := passFrame(&r.frame, r.from); err != nil {
			return 0, err
		}
		r.examine(r.frame.Bytes())
	}
	return r.frame.Read(to)
}
