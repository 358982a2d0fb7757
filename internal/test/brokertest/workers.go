package brokertest

import (
	"context"
	"fmt"
	"os"
)

// startShared starts the broker that many tests share, and runs guardWorkers on it. Private brokers
// and those of benchmarks stay as RabbitMQ made them.
func startShared(ctx context.Context) (*Broker, error) {
	b, err := StartPrivate(ctx)
	if err != nil || durable.Load() {
		return b, err
	}
	if err := b.Eval(ctx, guardWorkers); err != nil { // an installation may lack erl_call
		fmt.Fprintln(os.Stderr, "brokertest: going on without a guard for dead-letter workers:", err)
	}
	return b, nil
}

// guardWorkers keeps one deleted queue from failing all later tests.
//
// RabbitMQ restarts a dead-letter worker that has crashed, even if its queue has been deleted. The
// worker then crashes at each start, until the supervisor of all workers gives up. From then on,
// the node dead-letters nothing, and refuses each new level with cluster_not_formed. That is rare,
// but a run of the tests deletes thousands of queues on a busy machine.
//
// The guard replaces the supervisor's start function. For a missing queue, it starts a process that
// ends after a second, and is restarted only if the queue exists by then.
const guardWorkers = `
Parse = fun(Text) -> {ok, Tokens, _} = erl_scan:string(Text), {ok, Form} = erl_parse:parse_form(Tokens), Form end,
{ok, Guard, Code} = compile:forms(lists:map(Parse, ["-module(brokertest_guard).", "-export([start_link/1]).", "
	start_link(Q) ->
		case rabbit_amqqueue:lookup(Q) of
			{ok, _} -> rabbit_fifo_dlx_worker:start_link(Q);
			Missing -> {ok, spawn_link(fun() ->
				timer:sleep(1000),
				Missing = rabbit_amqqueue:lookup(Q),
				supervisor:terminate_child(rabbit_fifo_dlx_sup, self())
			end)}
		end."])),
{module, Guard} = code:load_binary(Guard, "", Code),
sys:replace_state(rabbit_fifo_dlx_sup, fun
	Replace({rabbit_fifo_dlx_worker, start_link, []}) -> {Guard, start_link, []};
	Replace(T) when is_tuple(T) -> list_to_tuple(lists:map(Replace, tuple_to_list(T)));
	Replace(M) when is_map(M) -> maps:map(fun(_, V) -> Replace(V) end, M);
	Replace(Other) -> Other
end),
{ok, #{start := {Guard, _, _}}} = supervisor:get_childspec(rabbit_fifo_dlx_sup, rabbit_fifo_dlx_worker),
ok.`
