package consuming_test

import (
	"bytes"
	"context"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A watchedConn calls a function before each write.
type watchedConn struct {
	net.Conn
	beforeWrite func([]byte)
}

func (c watchedConn) Write(b []byte) (int, error) {
	c.beforeWrite(b)
	return c.Conn.Write(b)
}

// TestAcksSpareUnfinishedMessages cuts the connections when all messages but one are handled. The
// others get through a prefetch of 20 only if their acks do not wait for that message.
func TestAcksSpareUnfinishedMessages(t *testing.T) {
	t.Parallel()
	for name, fails := range map[string]bool{"the handler still runs": false, "the retry is not confirmed": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const messages, unfinished = 500, "the unfinished message"
			l, direct := fixture.Small(t), brokertest.VHost(t)
			proxy, through := brokertest.Proxied(t, direct)
			untilCut, markCut := context.WithCancel(t.Context())
			defer markCut()
			stuck := make(chan struct{})
			block := sync.OnceFunc(func() { close(stuck); <-untilCut.Done() })
			connection := fixture.Patient(through)
			fixture.Internals.SetDial(connection, func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, address)
				return watchedConn{conn, func(b []byte) {
					if bytes.Contains(b, []byte(unfinished)) {
						block()
					}
				}}, err
			})

			var others fixture.Arrivals
			var calls atomic.Int64
			redelivered := make(chan *ladder.Delivery, messages)
			config := ladder.ConsumerConfig{Connection: connection, Queue: "work", Destinations: []string{"work"}}
			fixture.Start(t, l, config, func(_ context.Context, d *ladder.Delivery) error {
				switch {
				case string(d.Body) != unfinished:
					others.Add(d, d.Queue)
				case calls.Add(1) > 1:
					if d.Attempt == 1 {
						redelivered <- d
					}
				case fails:
					return fixture.ErrTest
				default:
					block()
				}
				return nil
			})
			batch := make([]ladder.Message, messages)
			for i := range batch {
				batch[i].Destination, batch[i].Publishing.MessageId = "work", strconv.Itoa(i)
			}
			batch[messages/4].Publishing.Body = []byte(unfinished)
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(direct)})
			require.NoError(t, p.PublishBatch(testwait.Context(t), batch))

			fixture.Receive(t, stuck)
			others.WaitFor(t, messages-1)
			proxy.Cut()
			markCut()
			require.True(t, fixture.Receive(t, redelivered).Redelivered)
		})
	}
}
