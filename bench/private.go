package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// private starts a broker for a scenario that fills it, changes its settings, or restarts it.
func private(ctx context.Context) (*brokertest.Broker, string, error) {
	broker, err := brokertest.StartPrivate(ctx)
	if err != nil {
		return nil, "", err
	}
	url := broker.AMQPURL()
	return broker, url, nil
}

// A footprint has the resources that a broker uses.
type footprint struct {
	memory, disk int64 // bytes
	// objects is the number of queues, exchanges and bindings in the virtual host "/", without the
	// implicit bindings to the default exchange.
	objects int64
}

// measure returns the footprint of a broker after a garbage collection.
func measure(ctx context.Context, broker *brokertest.Broker) (footprint, error) {
	const ask = `[garbage_collect(P) || P <- processes()],
		Directory = try rabbit:data_dir() catch _:_ -> rabbit_mnesia:dir() end,
		[Kilobytes | _] = string:lexemes(os:cmd("du -sk " ++ Directory), "\t "),
		Bindings = [B || B <- rabbit_binding:list(<<"/">>), element(4, element(2, B)) =/= <<>>],
		Objects = length(rabbit_amqqueue:list(<<"/">>)) + length(rabbit_exchange:list(<<"/">>)) + length(Bindings),
		lists:flatten(io_lib:format("~b ~s ~b", [erlang:memory(total), Kilobytes, Objects])).`
	answer, err := broker.Ctl(ctx, "eval", ask)
	if err != nil {
		return footprint{}, err
	}
	var f footprint
	var kilobytes int64
	if _, err := fmt.Sscanf(strings.Trim(strings.TrimSpace(answer), `"[]`), "%d %d %d", &f.memory, &kilobytes, &f.objects); err != nil {
		return footprint{}, fmt.Errorf("the broker's answer is not three numbers: %q: %w", answer, err)
	}
	f.disk = kilobytes * 1024
	return f, nil
}

// waitForReady waits until queues have at least the given number of ready messages in total. They
// can have more, because a message that was sent again can exist twice.
func waitForReady(ctx context.Context, url string, queues []string, messages int) error {
	for {
		ready := 0
		if err := with(url, func(ch *amqp.Channel) error {
			for _, name := range queues {
				q, err := ch.QueueDeclarePassive(name, true, false, false, false, nil)
				if err != nil {
					return err
				}
				ready += q.Messages
			}
			return nil
		}); err != nil {
			return err
		}
		if ready >= messages {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%d of %d messages: %w", ready, messages, ctx.Err())
		case <-time.After(100 * time.Millisecond):
		}
	}
}
