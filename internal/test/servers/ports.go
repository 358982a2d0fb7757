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

// given are the ports that freePorts has returned. It never returns a port twice, because a server
// can take seconds until it listens.
var given sync.Map

// freePorts returns n free ports of 127.0.0.1. Another process can still take one before it is
// used. The ports are random, which makes that rare.
func freePorts(ctx context.Context, n int) ([]int, error) {
	var ports []int
	for range 1000 {
		if len(ports) == n {
			return ports, nil
		}
		port := firstPort + rand.IntN(lastPort-firstPort)
		listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp4", loopback(port))
		if err != nil || listener.Close() != nil {
			continue
		}
		if _, taken := given.LoadOrStore(port, true); !taken {
			ports = append(ports, port)
		}
	}
	return nil, fmt.Errorf("cannot find %d free ports between %d and %d", n, firstPort, lastPort)
}

// loopback returns the address of a port of 127.0.0.1.
func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
