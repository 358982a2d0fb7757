package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

type uiCommand struct {
	Port     int    `help:"The port to listen on. Default: any free port."`
	Listen   string `help:"The IP address to listen on. Default: 127.0.0.1." default:"127.0.0.1" placeholder:"IP"`
	ReadOnly bool   `help:"Allow no changes."`
}

func (uiCommand) Help() string {
	return `The page shows what is wrong, the backlogs of queues, and why messages fail. It can pause queues, and search, replay,
correct, export and drop messages. With a journal it shows waiting retries and their history.
With --database it also shows what is due, and changes timers.
The overview waits 15 seconds for the broker. For a slower broker, raise --timeout.

By default, the page is only reachable from this machine, at the address that the command prints.
To use it from another machine, forward the port:

  ssh -L 8090:127.0.0.1:8090 host ladder ui --port 8090

In a container, add --listen 0.0.0.0, and publish the port only on 127.0.0.1.
The page has no TLS, so others on the network could read the secret in its address.`
}

func (c *uiCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	if c.Port < 0 || c.Port > 65535 {
		return fmt.Errorf("%w: --port %d: must be from 0 to 65535", errUsage, c.Port)
	}
	ip, err := netip.ParseAddr(c.Listen)
	if err != nil {
		return fmt.Errorf("%w: --listen %q: must be an IP address without a port, such as 0.0.0.0", errUsage, c.Listen)
	}
	logDrops, flushLog := logDropsTo(stdio.err)
	defer flushLog()
	o, _, err := flags.operator(logDrops, func(config *ops.Config) {
		if flags.Timeout == defaultTimeout {
			config.Connection.DialTimeout = 0 // the library's shorter default keeps a page within 15 seconds
		}
	})
	if err != nil {
		return err
	}
	defer o.Close()
	config := ladderui.Config{Operator: o, ReadOnly: c.ReadOnly}
	if flags.Database != "" {
		if _, err := flags.databaseConfig(); err != nil {
			return err
		}
		if config.Timers, err = timer.New(timer.Config{Schema: flags.Schema}); err != nil {
			return err
		}
		pool, err := pgxpool.New(ctx, flags.Database)
		if err != nil {
			return err
		}
		defer pool.Close()
		config.Database = pool
	}
	err = ladderui.ListenAndServe(ctx, config, net.JoinHostPort(ip.String(), strconv.Itoa(c.Port)), func(address string) {
		if flags.wantsJSON() {
			_ = writeJSON(stdio.out, map[string]any{"address": address})
			return
		}
		fmt.Fprintf(stdio.out, "The page is at %s\nPress Ctrl-C to stop.\n", address)
	})
	return cmp.Or(err, closedOutputError(ctx))
}
