package brokertest

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestProxyStallsAtAFrame(t *testing.T) {
	t.Parallel()
	const (
		before = "AMQP\x00\x00\x09\x01" + "\x01\x00\x01\x00\x00\x00\x04look\xce"
		frame  = "\x01\x00\x01\x00\x00\x00\x04bind\xce"
	)
	p := echoProxy(t)
	stalled := p.StallAt("bind")
	conn := connect(t, p)
	got, err := echo(t, conn, before, testwait.Limit)
	require.NoError(t, err)
	require.Equal(t, before, got)

	_, err = echo(t, conn, frame, never)
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	select {
	case <-stalled:
	case <-testwait.Context(t).Done():
		require.Fail(t, "the proxy has not stalled")
	}
	p.Pass()
	got, err = receive(t, conn, len(frame), testwait.Limit)
	require.NoError(t, err)
	require.Equal(t, frame, got)

	got, err = echo(t, conn, frame, testwait.Limit)
	require.NoError(t, err, "it stalls only once")
	require.Equal(t, frame, got)
}
