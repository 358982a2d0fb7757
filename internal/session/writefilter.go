package session

import (
	"encoding/binary"
	"io"
	"slices"
)

// A writeFilter receives the bytes that amqp091-go writes, before TLS encrypts them. It applies
// restoreZeroPriority, and drops frames for a channel that the broker has closed. All other bytes
// pass unchanged.
//
// amqp091-go sends channel.close-ok before it marks the channel as closed. A call that does not
// wait for an answer can send a frame in between, and RabbitMQ then closes the whole connection.
type writeFilter struct {
	to io.Writer

	closed    map[uint16]bool // channels for which close-ok was sent, until they are reopened
	partial   []byte          // the first bytes of a frame, if too few for startFrame
	remaining int             // bytes of the current frame that are still to come
	dropping  bool            // whether the current frame is dropped
	isRanked  bool            // the current frame is a content header with a priority, and is whole
}

const (
	protocolHeaderSize = 8 // the bytes before a client's first frame
	methodFrame        = 1
	methodIDEnd        = frameHeaderSize + 4 // a method's payload begins with its class ID and method ID

	channelOpen    = 20<<16 | 10
	channelCloseOk = 20<<16 | 41
)

func newWriteFilter(to io.Writer) *writeFilter {
	return &writeFilter{to: to, closed: map[uint16]bool{}, remaining: protocolHeaderSize}
}

// Write must not be called concurrently.
func (f *writeFilter) Write(b []byte) (int, error) {
	written := len(b)
	if len(f.partial) > 0 {
		b = append(f.partial, b...)
		f.partial = nil
	}
	passing := 0 // bytes at the start of b that can be written together
	for passing < len(b) {
		if f.remaining == 0 && !f.startFrame(b[passing:]) {
			f.partial = append(f.partial, b[passing:]...)
			break
		}
		n := min(f.remaining, len(b)-passing)
		f.remaining -= n
		if f.isRanked && wantsZeroPriority(b[passing:passing+n]) {
			b = slices.Clone(b) // a writer must not change its argument
			restoreZeroPriority(b[passing : passing+n])
		}
		if !f.dropping {
			passing += n
			continue
		}
		if err := f.forward(b[:passing]); err != nil {
			return 0, err
		}
		b = b[passing+n:]
		passing = 0
	}
	if err := f.forward(b[:passing]); err != nil {
		return 0, err
	}
	return written, nil
}

func (f *writeFilter) forward(b []byte) (err error) {
	if len(b) > 0 {
		_, err = f.to.Write(b)
	}
	return err
}

// startFrame decides what to do with the frame at the start of b. It returns false if b is too
// short to decide.
func (f *writeFilter) startFrame(b []byte) bool {
	if len(b) < frameHeaderSize {
		return false
	}
	channel := binary.BigEndian.Uint16(b[frameChannelOffset:])
	size := int(binary.BigEndian.Uint32(b[payloadSizeOffset:])) + frameOverhead
	var method uint32
	f.isRanked = false
	switch b[0] {
	case contentHeaderFrame:
		frame := b[:min(size, len(b))]
		f.isRanked = hasPriority(frame)
		needsMore := f.isRanked || len(frame) < propertiesOffset
		if needsMore && len(frame) < size {
			return false
		}
	case methodFrame:
		if len(b) < methodIDEnd {
			return false
		}
		method = binary.BigEndian.Uint32(b[frameHeaderSize:])
	}
	if method == channelOpen {
		delete(f.closed, channel)
	}
	f.remaining = size
	f.dropping = f.closed[channel]
	if method == channelCloseOk {
		f.closed[channel] = true
	}
	return true
}
