package main

import (
	"net"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Servers start side by side, and listen seconds after they got their ports.
func TestFreePortsAreGivenOnce(t *testing.T) {
	t.Parallel()
	seen := map[int]bool{}
	t.Cleanup(func() {
		for port := range seen {
			reserved, _ := reservations.LoadAndDelete(port)
			socket, _ := reserved.(net.PacketConn)
			require.NoError(t, socket.Close())
		}
	})
	for range 100 {
		ports, err := freePorts(t.Context(), 20)
		require.NoError(t, err)
		for _, port := range ports {
			require.False(t, seen[port], port)
			seen[port] = true
		}
	}
}

// Each package's tests start their servers through another process, which shares only the sockets
// with this one. The test is not parallel, because other tests fork, and a new process keeps the
// listener of isFree open until it executes its program.
func TestAGivenPortStaysReserved(t *testing.T) {
	ports, err := freePorts(t.Context(), 1)
	require.NoError(t, err)
	runtime.GC()

	_, err = (&net.ListenConfig{}).ListenPacket(t.Context(), "udp4", loopback(ports[0]))
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	require.True(t, isFree(t.Context(), ports[0]), "the server cannot listen")
}
