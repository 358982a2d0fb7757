package session

import (
	"encoding/binary"
	"io"
)

// A lateFilter is what amqp091-go writes to, above TLS. It drops frames for a channel that the broker
// has closed.
//
// amqp091-go confirms the end of a channel before it marks the channel as closed. A call that does
// not wait for an answer can slip in between, and RabbitMQ then closes the whole connection.
type lateFilter struct {
	to io.Writer

	closed   map[uint16]bool // the channels whose end was confirmed, until they are opened again
	start    []byte          // of a frame, if a write has ended before its method
	rest     int             // bytes of the current frame that are still to come
	dropping bool            // the current frame
}

const (
	protocolHeader = 8 // the bytes before a client's first frame
	methodFrame    = 1
	methodEnd      = frameStart + 4 // a method's frame begins with its class and number

	channelOpen    = 20<<16 | 10
	channelCloseOk = 20<<16 | 41
)

func newLateFilter(to io.Writer) *lateFilter {
	return &lateFilter{to: to, closed: map[uint16]bool{}, rest: protocolHeader}
}

// Write must not be called concurrently.
func (f *lateFilter) Write(b []byte) (int, error) {
	written := len(b)
	if len(f.start) > 0 {
		b, f.start = append(f.start, b...), nil
	}
	passing := 0 // bytes at the start of b that can be written together
	for passing < len(b) {
		if f.rest == 0 && !f.begin(b[passing:]) {
			f.start = append(f.start, b[passing:]...)
			break
		}
		n := min(f.rest, len(b)-passing)
		f.rest -= n
		if !f.dropping {
			passing += n
			continue
		}
		if err := f.pass(b[:passing]); err != nil {
			return 0, err
		}
		b, passing = b[passing+n:], 0
	}
	if err := f.pass(b[:passing]); err != nil {
		return 0, err
	}
	return written, nil
}

func (f *lateFilter) pass(b []byte) (err error) {
	if len(b) > 0 {
		_, err = f.to.Write(b)
	}
	return err
}

// begin decides about the frame at the start of b. It returns false if b is too short for that.
func (f *lateFilter) begin(b []byte) bool {
	if len(b) < frameStart || b[0] == methodFrame && len(b) < methodEnd {
		return false
	}
	channel, method := binary.BigEndian.Uint16(b[1:]), uint32(0)
	if b[0] == methodFrame {
		method = binary.BigEndian.Uint32(b[frameStart:])
	}
	if method == channelOpen {
		delete(f.closed, channel)
	}
	f.rest, f.dropping = int(binary.BigEndian.Uint32(b[3:]))+frameOverhead, f.closed[channel]
	if method == channelCloseOk {
		f.closed[channel] = true
	}
	return true
}
