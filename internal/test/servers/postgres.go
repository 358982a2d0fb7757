package main

import "github.com/rabbitladder/ladder/internal/test/testserver"

// initArguments are the arguments of initdb for every server.
var initArguments = []string{"--no-sync", "--encoding=UTF8", "--locale=C", "--auth=scram-sha-256"}

// postgresArguments returns the command line arguments of a server. Without order.Durable, commits
// do not wait for the disk: the data survives killed processes, but not a power failure.
func postgresArguments(order testserver.Order) []string {
	args := []string{"-c", "max_connections=200", "-c", "shared_buffers=256MB"}
	if !order.Durable {
		args = append(args, "-c", "fsync=off")
	}
	return args
}
