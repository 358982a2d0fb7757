package confirm

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
)

// A remoteBroker is a scripted broker at the end of a line whose buffers take any amount at once.
type remoteBroker struct {
	bytesPerSecond int
	// These faults affect only the first connection.
	confirmsNothing, stopsReading bool

	connections, messages, roundTrips atomic.Int64
}

func (b *remoteBroker) serve(ctx context.Context, conn net.Conn) {
	first, frames := b.connections.Add(1) == 1, make(chan []byte, 10_000)
	_, _ = io.CopyN(io.Discard, conn, 8)
	go func() {
		defer close(frames)
		for start := make([]byte, 7); ; {
			if _, err := io.ReadFull(conn, start); err != nil {
				return
			}
			rest := make([]byte, binary.BigEndian.Uint32(start[3:])+1)
			_, _ = io.ReadFull(conn, rest)
			frames <- slices.Concat(start, rest)
		}
	}()
	answer := func(channel, class, method byte, arguments ...byte) {
		_, _ = conn.Write(slices.Concat([]byte{1, 0, channel, 0, 0, 0, byte(4 + len(arguments)), 0, class, 0, method}, arguments, []byte{0xCE}))
	}
	answer(0, 10, 10, []byte("\x00\x09\x00\x00\x00\x00\x00\x00\x00\x05PLAIN\x00\x00\x00\x05en_US")...)
	missing, tags := map[byte]int{}, map[byte]byte{}
	for frame := range frames {
		_ = await.Sleep(ctx, time.Duration(len(frame))*time.Second/time.Duration(b.bytesPerSecond))
		switch kind, channel, payload := frame[0], frame[2], frame[7:len(frame)-1]; {
		case kind == 2 && first && b.stopsReading:
			return
		case kind == 2: // a content header
			missing[channel] = int(binary.BigEndian.Uint64(payload[4:]))
		case kind == 3: // a part of a body
			if missing[channel] -= len(payload); missing[channel] == 0 && (!first || !b.confirmsNothing) {
				b.messages.Add(1)
				tags[channel]++
				answer(channel, 60, 80, 0, 0, 0, 0, 0, 0, 0, tags[channel], 0)
			}
		default:
			switch class, method := payload[1], payload[3]; [2]byte{class, method} {
			case [2]byte{10, 11}: // start-ok
				answer(0, 10, 30, 1, 0, 0, 2, 0, 0, 0, 0)
			case [2]byte{10, 31}, [2]byte{60, 40}: // tune-ok and publish
			case [2]byte{10, 40}: // connection.open
				answer(0, 10, 41, 0)
			case [2]byte{20, 10}: // channel.open
				answer(channel, 20, 11, 0, 0, 0, 0)
			case [2]byte{60, 10}: // qos
				b.roundTrips.Add(1)
				fallthrough
			default:
				answer(channel, class, method+1)
			}
		}
	}
}

func (b *remoteBroker) connect(t *testing.T) *Client {
	t.Helper()
	return New(Config{Logger: slog.New(slog.DiscardHandler), Session: session.Config{
		URLs: []string{"amqp://localhost?heartbeat=0"}, DialTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second, SetupTimeout: 30 * time.Second,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go b.serve(t.Context(), server) //nolint:contextcheck // the connection outlives the dial
			return client, nil
		},
	}})
}

// send sends a message of each size, a millisecond apart and each to an exchange of its own.
func (b *remoteBroker) send(t *testing.T, sizes ...int) (took time.Duration) {
	t.Helper()
	c := b.connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	require.NoError(t, c.Ping(ctx, noSetup{}))
	began := time.Now()
	var sending sync.WaitGroup
	for i, size := range sizes {
		sending.Go(func() {
			assert.NoError(t, c.Send(ctx, &Message{Publishing: amqp.Publishing{Body: make([]byte, size)}, Path: toExchange(fmt.Sprint("x", i)), Setup: noSetup{}}))
		})
		time.Sleep(time.Millisecond)
	}
	sending.Wait()
	took = time.Since(began)
	assert.NoError(t, c.Close(ctx))
	return took
}

type noSetup struct{}

func (noSetup) SetUp(context.Context, *session.Session) error { return nil }
func (noSetup) Needs() session.Setup                          { return nil }
func (noSetup) Exchange(string) Exchange                      { return Exchange{} }

type toExchange string

func (toExchange) Fit(Peer) error                             { return nil }
func (e toExchange) Route() (exchange, key string, err error) { return string(e), "", nil }
func (toExchange) Stamp(string) (string, amqp.Publishing)     { return "", amqp.Publishing{} }
func (toExchange) Avoid(error)                                {}

func TestSlowLineIsNoStall(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		bytesPerSecond int
		sizes          []int
	}{
		"one message":          {250_000, []int{6e6}},
		"ten times the size":   {250_000, []int{60e6}},
		"small ones behind it": {250_000, []int{6e6, 100, 100}},
		"several large ones":   {250_000, []int{6e6, 100, 3e6, 6e6}},
		"the slowest line":     {16_000, []int{1e6, 1e6}},
		"many below largeBody": {16_000, slices.Repeat([]int{60_000}, 10)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := &remoteBroker{bytesPerSecond: test.bytesPerSecond}
				b.send(t, test.sizes...)
				assert.EqualValues(t, len(test.sizes), b.messages.Load())
				assert.EqualValues(t, 1, b.connections.Load())
			})
		})
	}
}

func TestStalledBrokerIsLeft(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		broker     *remoteBroker
		size       int
		after      time.Duration
		roundTrips int64
	}{
		"no stall":                  {&remoteBroker{}, 6e6, 0, 0},
		"no confirm, small message": {&remoteBroker{confirmsNothing: true}, 100, 10 * time.Second, 0},
		"no confirm, large message": {&remoteBroker{confirmsNothing: true}, 6e6, 11 * time.Second, 1},
		"no reading, small message": {&remoteBroker{stopsReading: true}, 100, 10 * time.Second, 0},
		"no reading, large message": {&remoteBroker{stopsReading: true}, 160_000, 21 * time.Second, 0},
		"no reading, huge message":  {&remoteBroker{stopsReading: true}, 6e6, 311 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				test.broker.bytesPerSecond = 1e9
				assert.Equal(t, test.after, test.broker.send(t, test.size).Truncate(time.Second))
				assert.Equal(t, test.roundTrips, test.broker.roundTrips.Load())
			})
		})
	}
}
