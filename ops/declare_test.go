package ops_test

import (
	"context"
	"net"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestQueuesOfTheLadderAreNotForConsumers(t *testing.T) {
	t.Parallel()
	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { assert.NoError(t, silent.Close()) }()
	for _, config := range []ladder.Config{{Levels: 2}, {Format: ladder.FormatNServiceBusV2}, {Format: ladder.FormatCelery}} {
		l, err := ladder.New(config)
		require.NoError(t, err)
		o, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://" + silent.Addr().String()}}})
		require.NoError(t, err)
		t.Cleanup(func() { o.Close() })
		ended, cancel := context.WithCancel(t.Context())
		cancel() // the refusal needs no broker
		define := func(c ops.ConsumerObjects) error {
			_, err := ops.Definitions(l, ops.DefinitionsConfig{Consumers: []ops.ConsumerObjects{c}})
			return err
		}
		own := []string{l.Level(0), l.Level(1)}
		for _, q := range l.Holding().Queues {
			own = append(own, q.Name)
		}
		if l.EntryQueue("mailer") != "" {
			own = append(own, l.EntryQueue("mailer"), l.EntryQueue("my orders"))
		}
		if l.StoppedQueue() != "" {
			own = append(own, l.StoppedQueue())
		}
		for _, name := range own {
			for _, c := range []ops.ConsumerObjects{{Queue: name}, {Queue: "mailer", FailedQueue: name}} {
				for _, err := range []error{define(c), o.Declare(ended, c)} {
					require.ErrorIs(t, err, ladder.ErrInvalidConfig, c)
					assert.ErrorContains(t, err, strconv.Quote(name)+" belongs to the ladder")
				}
			}
		}
		for _, name := range []string{l.ParkingQueue(), l.String(), l.String() + ".mailer", l.Level(0) + "x", "other.2x1s.parking"} {
			assert.NoError(t, define(ops.ConsumerObjects{Queue: name}))
		}
	}
}
