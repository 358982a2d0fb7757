package main

import (
	"cmp"
	"context"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/testcontainers/testcontainers-go"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// dockerPostgres creates a PostgreSQL container.
func dockerPostgres(ctx context.Context, order testserver.Order) (*site, error) {
	e, err := docker(ctx, cmp.Or(os.Getenv("LADDER_POSTGRES_IMAGE"), "postgres:17"))
	if err != nil {
		return nil, err
	}
	ports, err := freePorts(ctx, 1)
	if err != nil {
		return nil, err
	}
	request := testcontainers.ContainerRequest{
		Env: map[string]string{"POSTGRES_PASSWORD": order.Password, "POSTGRES_INITDB_ARGS": strings.Join(initArguments, " ")},
		Cmd: postgresArguments(order),
	}
	e.publish(&request, map[int]int{5432: ports[0]})
	created, err := e.create(ctx, request)
	if err != nil {
		return nil, err
	}
	return &site{
		source:    "docker " + e.image,
		servers:   []server{created},
		addresses: [][]string{{net.JoinHostPort(e.host, strconv.Itoa(ports[0]))}},
		remove:    func(context.Context) error { return nil },
	}, nil
}
