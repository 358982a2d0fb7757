package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
)

// Servers get ports below the range of outgoing connections, which begins at 32768 on Linux and at
// 49152 elsewhere. So no client connection can take the port of a server that is down.
const (
	firstPort = 20000
	lastPort  = 32000
)

// reservations keeps the garbage collector from closing the sockets of reserve.
var reservations sync.Map

// freePorts returns n free TCP ports of 127.0.0.1. While this process runs, no other call returns
// them, in any process.
func freePorts(ctx context.Context, n int) ([]int, error) {
	var ports []int
	for range 1000 {
		if len(ports) == n {
			return ports, nil
		}
		port := firstPort + rand.IntN(lastPort-firstPort)
		if reserve(ctx, port) && isFree(ctx, port) {
			ports = append(ports, port)
		}
	}
	return nil, fmt.Errorf("cannot find %d free ports between %d and %d", n, firstPort, lastPort)
}

// reserve takes the UDP port of the same number, as a lock that ends with this process. The TCP
// port alone looks free while its server starts or is down.
func reserve(ctx context.Context, port int) bool {
	socket, err := (&net.ListenConfig{}).ListenPacket(ctx, "udp4", loopback(port))
	if err != nil {
		return false
	}
	reservations.Store(port, socket)
	return true
}

func isFree(ctx context.Context, port int) bool {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp4", loopback(port))
	return err == nil && listener.Close() == nil
}

// loopback returns the address of a port of 127.0.0.1.
func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
