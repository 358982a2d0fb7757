package timer_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/inside"
)

// pacedPublisher returns a publisher for which one destination seems to have a slow queue. On the
// channel whose routing keys contain key, each confirm takes the time gap.
func pacedPublisher(t *testing.T, url, key string, gap time.Duration) *ladder.Publisher {
	t.Helper()
	l, connection := newLadder(t), &ladder.Connection{URLs: []string{url}}
	inside.Of(l).SetDial(connection, func(ctx context.Context, network, address string) (net.Conn, error) {
		broker, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		near, far := net.Pipe()
		go paceConfirms(context.WithoutCancel(ctx), far, broker, key, gap)
		return near, nil
	})
	p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.Close(context.Background())) })
	return p
}

// paceConfirms replaces the broker's confirms on one channel with its own.
func paceConfirms(ctx context.Context, client, broker net.Conn, key string, gap time.Duration) {
	basicPublish, basicAck := []byte{0, 60, 0, 40}, []byte{0, 60, 0, 80}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var paced atomic.Uint32
	go copyFrames(client, broker, func(channel byte, payload []byte) bool {
		return uint32(channel) != paced.Load() || !bytes.HasPrefix(payload, basicAck)
	})
	acks := make(chan []byte, 1000)
	defer close(acks)
	go func() {
		for ack := range acks {
			if await.Sleep(ctx, gap) == nil {
				_, _ = client.Write(ack)
			}
		}
	}()
	var tag uint64
	confirmSelect := []byte{0, 85, 0, 10}
	hasConfirms := map[byte]bool{}     // the publisher's test of a permission has none
	_, _ = io.CopyN(broker, client, 8) // the protocol header
	copyFrames(broker, client, func(channel byte, payload []byte) bool {
		if bytes.HasPrefix(payload, confirmSelect) {
			hasConfirms[channel] = true
		}
		if hasConfirms[channel] && bytes.HasPrefix(payload, basicPublish) && bytes.Contains(payload, []byte(key)) {
			paced.Store(uint32(channel))
			tag++
			acks <- slices.Concat([]byte{1, 0, channel, 0, 0, 0, 13}, basicAck, binary.BigEndian.AppendUint64(nil, tag), []byte{0, 0xCE})
		}
		return true
	})
}

// copyFrames copies the AMQP frames for which keep returns true, and then closes to.
func copyFrames(to, from net.Conn, keep func(channel byte, payload []byte) bool) {
	defer func() { _ = to.Close() }()
	for header := make([]byte, 7); ; {
		if _, err := io.ReadFull(from, header); err != nil {
			return
		}
		payload := make([]byte, binary.BigEndian.Uint32(header[3:])+1)
		if _, err := io.ReadFull(from, payload); err == nil && keep(header[2], payload) {
			_, _ = to.Write(slices.Concat(header, payload))
		}
	}
}
