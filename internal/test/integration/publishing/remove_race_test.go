package publishing_test

import (
	"bytes"
	"net"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// The class and the method of AMQP calls.
const exchangeDelete, queueDelete = "\x00\x28\x00\x14", "\x00\x32\x00\x28"

// A pausingConn calls pause before it writes a call.
type pausingConn struct {
	net.Conn
	call  []byte
	pause func()
}

func (c pausingConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, c.call) {
		c.pause()
	}
	return c.Conn.Write(p)
}

// removeAround removes a ladder, and runs meanwhile just before the first such call for an object.
func removeAround(t *testing.T, l *ladder.Ladder, url, method, object string, meanwhile func()) error {
	t.Helper()
	paused, resume, ended := make(chan bool, 1), make(chan struct{}), make(chan error, 1)
	call := append(append([]byte(method), 0, 0, byte(len(object))), object...)
	conn, err := amqp.DialConfig(url, amqp.Config{Dial: func(network, address string) (net.Conn, error) {
		conn, err := amqp.DefaultDial(testwait.Limit)(network, address)
		return pausingConn{conn, call, sync.OnceFunc(func() { paused <- true; <-resume })}, err
	}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ctx, ch := fixture.Unhurried(t), fixture.ChannelOn(t, conn)
	go func() { ended <- fixture.Internals.RemoveIfEmpty(ctx, l, ch) }()
	func() {
		defer close(resume)
		fixture.Receive(t, paused)
		meanwhile()
	}()
	return fixture.Receive(t, ended)
}

func TestRemoveBesideAPublisher(t *testing.T) {
	t.Parallel()
	l := fixture.MustLadder(t, ladder.Config{Levels: 3, Unit: time.Hour})
	for name, c := range map[string]struct {
		method, object string
		passive        bool
		delay          time.Duration
		refusal        error  // of the message
		says, keeps    string // the error of Remove; the queue with the message
	}{
		"after the last count":  {queueDelete, l.Level(1), true, 2 * time.Hour, ladder.ErrTopologyMissing, "", ""},
		"before the last count": {exchangeDelete, l.Level(1), true, 2 * time.Hour, nil, "1 in " + l.Level(1), l.Level(1)},
		"parked":                {queueDelete, l.Level(0), true, 0, nil, "1 in " + l.ParkingQueue(), l.ParkingQueue()},
		"declared again":        {exchangeDelete, l.Level(0), false, 2 * time.Hour, nil, "declared again", l.Level(1)},
		"declared too late":     {queueDelete, l.Level(1), false, 2 * time.Hour, nil, "deleted with 1 message", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := brokertest.VHost(t)
			brokertest.UseLevels(t, url)
			ch := fixture.Declare(t, l, url)
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url), Passive: c.passive})
			err := removeAround(t, l, url, c.method, c.object, func() {
				require.ErrorIs(t, p.PublishDelayed(fixture.Unhurried(t), "work", c.delay, amqp.Publishing{}), c.refusal)
			})
			if c.says == "" {
				require.NoError(t, err)
				fixture.RequireGone(t, l, url)
				return
			}
			require.ErrorContains(t, err, c.says)
			assert.ErrorContains(t, err, "`ladder declare`")
			require.NoError(t, ch.ExchangeDeclarePassive(l.DeliveryExchange(), "topic", true, false, false, false, nil), "destinations stay bound")
			if c.keeps != "" {
				fixture.WaitForCount(t, url, c.keeps, 1)
			}
		})
	}
}
