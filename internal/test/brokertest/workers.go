package brokertest

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"strings"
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
	} else {
		b.guarded = true
	}
	return b, nil
}

// reportOrphans prints the queue of each dead-letter worker that was left without its queue.
// .ci/run repeats these lines at its end. An orphan does not fail the run, because a starved broker
// also leaves one when a correct declaration times out.
func (b *Broker) reportOrphans(out io.Writer) {
	if !b.guarded {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), logTimeout)
	defer cancel()
	output, err := b.evaluate(ctx, listOrphans)
	var queues []byte
	if err == nil {
		queues, err = base64.StdEncoding.DecodeString(strings.Trim(strings.TrimPrefix(output, "{ok,"), " \"[]}\n"))
	}
	if err != nil {
		_, _ = fmt.Fprintln(out, "brokertest: cannot look for orphaned dead-letter workers:", err)
	}
	for queue := range strings.Lines(string(queues)) {
		_, _ = fmt.Fprintf(out, "brokertest: ORPHANED WORKER of %s: without the guard, it would end dead-lettering on RabbitMQ %s\n",
			strings.TrimSpace(queue), b.version)
	}
}

// listOrphans returns one line for each orphan's queue, in Base64 because erl_call escapes strings.
// It includes workers that are still running: on RabbitMQ 4.3, an orphan takes five minutes to
// crash. A healthy worker also outlives its queue for a moment, so each gets two seconds to end.
const listOrphans = `
[begin
	Ended = monitor(process, Worker),
	receive {'DOWN', Ended, _, _, _} -> ok after 2000 -> ets:insert(brokertest_guard, {Q, orphan}) end
end || {Q, Worker} <- ets:tab2list(brokertest_guard), is_pid(Worker), is_process_alive(Worker),
	rabbit_amqqueue:lookup(Q) == {error, not_found}],
base64:encode_to_string(iolist_to_binary([["queue ", Name, " in virtual host ", VHost, 10] ||
	{{resource, VHost, queue, Name}, orphan} <- lists:sort(ets:tab2list(brokertest_guard))])).`

// guardWorkers keeps one deleted queue from failing all later tests.
//
// RabbitMQ restarts a dead-letter worker that has crashed, even if its queue has been deleted. The
// worker then crashes at each start, until the supervisor of all workers gives up. From then on,
// the node dead-letters nothing, and refuses each new level with cluster_not_formed. That is rare,
// but a run of the tests deletes thousands of queues on a busy machine.
//
// The guard replaces the supervisor's start function. For a missing queue, it starts a process that
// ends after a second, and is restarted only if the queue exists by then. The table
// brokertest_guard notes each queue with its workers, or with "orphan", for reportOrphans.
const guardWorkers = `
Parse = fun(Text) -> {ok, Tokens, _} = erl_scan:string(Text), {ok, Form} = erl_parse:parse_form(Tokens), Form end,
{ok, Guard, Code} = compile:forms(lists:map(Parse, ["-module(brokertest_guard).", "-export([start_link/1]).", "
	start_link(Q) ->
		case rabbit_amqqueue:lookup(Q) of
			{ok, _} ->
				{ok, Worker} = rabbit_fifo_dlx_worker:start_link(Q),
				ets:insert(brokertest_guard, {Q, Worker}),
				{ok, Worker};
			Missing -> {ok, spawn_link(fun() ->
				ets:insert(brokertest_guard, {Q, orphan}),
				timer:sleep(1000),
				Missing = rabbit_amqqueue:lookup(Q),
				supervisor:terminate_child(rabbit_fifo_dlx_sup, self())
			end)}
		end."])),
{module, Guard} = code:load_binary(Guard, "", Code),
ets:give_away(ets:new(Guard, [named_table, public, bag]), spawn(timer, sleep, [infinity]), keep),
sys:replace_state(rabbit_fifo_dlx_sup, fun
	Replace({rabbit_fifo_dlx_worker, start_link, []}) -> {Guard, start_link, []};
	Replace(T) when is_tuple(T) -> list_to_tuple(lists:map(Replace, tuple_to_list(T)));
	Replace(M) when is_map(M) -> maps:map(fun(_, V) -> Replace(V) end, M);
	Replace(Other) -> Other
end),
{ok, #{start := {Guard, _, _}}} = supervisor:get_childspec(rabbit_fifo_dlx_sup, rabbit_fifo_dlx_worker),
ok.`
