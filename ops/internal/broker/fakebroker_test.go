package broker_test

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A fakeBroker answers passive declarations on the virtual clock, in order within each channel. A
// queue's name says how it behaves:
//   - "7" has seven messages, and so on.
//   - "slow" gets zeros after RabbitMQ's timeout, like a quorum queue that does not answer.
//   - "narrow" takes 100 ms, as any call does on a narrow line.
//   - "silent" blocks its channel, like a classic queue on a frozen node.
//   - "secret" is refused.
type fakeBroker struct {
	roundTrip  atomic.Int64 // a time.Duration
	channelMax byte

	connections, channels, refusals atomic.Int64
}

func newFakeBroker(roundTrip time.Duration) *fakeBroker {
	b := &fakeBroker{channelMax: 255}
	b.roundTrip.Store(int64(roundTrip))
	return b
}

func (b *fakeBroker) client(t *testing.T) *broker.Client {
	t.Helper()
	return &broker.Client{Logger: slog.New(slog.DiscardHandler), Session: session.Config{
		URLs:         []string{"amqp://localhost?heartbeat=0"},
		DialTimeout:  time.Minute,
		WriteTimeout: time.Minute,
		SetupTimeout: time.Minute,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go b.serve(t.Context(), server) //nolint:contextcheck // the connection outlives the dial
			return client, nil
		},
	}}
}

func (b *fakeBroker) open(t *testing.T) *session.Session {
	t.Helper()
	c := b.client(t)
	s, err := session.Open(t.Context(), c.Session, c.Logger)
	require.NoError(t, err)
	t.Cleanup(func() { s.Drop(amqp.ErrClosed) })
	return s
}

// A fakeCall is a method of the client.
type fakeCall struct {
	class, method byte
	arguments     []byte
	due           time.Time // when its answer would be back
}

func (b *fakeBroker) serve(ctx context.Context, conn net.Conn) {
	b.connections.Add(1)
	_, _ = io.CopyN(io.Discard, conn, int64(len("AMQP0091")))
	writeMethod(conn, 0, 10, 10, []byte("\x00\x09\x00\x00\x00\x00\x00\x00\x00\x05PLAIN\x00\x00\x00\x05en_US")...)
	channels := map[byte]chan fakeCall{}
	for header := make([]byte, 7); ; {
		if _, err := io.ReadFull(conn, header); err != nil {
			break
		}
		payload := make([]byte, binary.BigEndian.Uint32(header[3:])+1)
		if _, err := io.ReadFull(conn, payload); err != nil {
			break
		}
		channel := header[2]
		if channels[channel] == nil {
			calls := make(chan fakeCall, 1000)
			channels[channel] = calls
			go b.serveChannel(ctx, conn, channel, calls)
		}
		channels[channel] <- fakeCall{payload[1], payload[3], payload[4:], time.Now().Add(time.Duration(b.roundTrip.Load()))}
	}
	for _, calls := range channels {
		close(calls)
	}
}

func (b *fakeBroker) serveChannel(ctx context.Context, conn net.Conn, channel byte, calls <-chan fakeCall) {
	isClosing := false
	for call := range calls {
		_ = await.Sleep(ctx, time.Until(call.due))
		switch [2]byte{call.class, call.method} {
		case [2]byte{10, 11}: // connection.start-ok
			writeMethod(conn, 0, 10, 30, 0, b.channelMax, 0, 2, 0, 0, 0, 0)
		case [2]byte{10, 40}: // connection.open
			writeMethod(conn, 0, 10, 41, 0)
		case [2]byte{20, 10}: // channel.open
			isClosing = false
			b.channels.Add(1)
			writeMethod(conn, channel, 20, 11, 0, 0, 0, 0)
		case [2]byte{10, 50}, [2]byte{20, 40}: // close
			writeMethod(conn, channel, call.class, call.method+1)
		case [2]byte{50, 10}: // queue.declare
			name := string(call.arguments[3 : 3+call.arguments[2]])
			isClosing = isClosing || !b.declare(ctx, conn, channel, name)
		}
	}
}

func (b *fakeBroker) declare(ctx context.Context, conn net.Conn, channel byte, name string) (isAllowed bool) {
	switch {
	case name == "secret":
		b.refusals.Add(1)
		writeMethod(conn, channel, 20, 40, 0x01, 0x93, 0, 0, 50, 0, 10) // 403
		return false
	case name == "silent":
		<-ctx.Done()
	case strings.HasPrefix(name, "narrow"):
		_ = await.Sleep(ctx, 100*time.Millisecond)
	case strings.HasPrefix(name, "slow"):
		_ = await.Sleep(ctx, session.CountTimeout)
	}
	messages, _ := strconv.ParseUint(name, 10, 32)
	counts := binary.BigEndian.AppendUint64(nil, messages<<32) // and no consumers
	writeMethod(conn, channel, 50, 11, slices.Concat([]byte{byte(len(name))}, []byte(name), counts)...)
	return true
}

// writeMethod relies on net.Pipe, which does not mix concurrent writes.
func writeMethod(conn net.Conn, channel, class, method byte, arguments ...byte) {
	header := []byte{1, 0, channel, 0, 0, 0, byte(4 + len(arguments)), 0, class, 0, method}
	_, _ = conn.Write(slices.Concat(header, arguments, []byte{0xCE}))
}
