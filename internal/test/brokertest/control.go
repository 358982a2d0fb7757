package brokertest

import (
	"context"
	"fmt"
	"io"
	"strings"
)

// do gives the node a command and returns its output.
func (b *Broker) do(ctx context.Context, command string, args ...string) (string, error) {
	if b.server == nil {
		return "", errGiven
	}
	output, err := b.server.Do(ctx, command, args...)
	if err != nil {
		return "", fmt.Errorf("brokertest: %w", err)
	}
	return output, nil
}

// Kill ends the node with SIGKILL, like a crash, and returns when it has ended.
//
// RabbitMQ saves the name of a new quorum queue about half a second after it has confirmed the
// declaration. A queue that was declared right before Kill never gets a leader again. Call
// [Broker.SaveQueues] in between to prevent that.
func (b *Broker) Kill(ctx context.Context) error {
	_, err := b.do(ctx, "kill")
	return err
}

// SaveQueues makes the node save the names of new quorum queues now.
func (b *Broker) SaveQueues(ctx context.Context) error {
	return b.Eval(ctx, "[ok = dets:sync(Table) || Table <- dets:all()].")
}

// Stop shuts the node down cleanly and returns when it has ended.
func (b *Broker) Stop(ctx context.Context) error {
	_, err := b.do(ctx, "stop")
	return err
}

// Start starts a stopped or killed node again, with the same data and ports, and returns when it is
// ready.
func (b *Broker) Start(ctx context.Context) error {
	if _, err := b.do(ctx, "start"); err != nil {
		return err
	}
	return b.waitReady(ctx)
}

// Pause freezes the node until [Broker.Resume]. It keeps its connections but answers nothing.
func (b *Broker) Pause(ctx context.Context) error {
	_, err := b.do(ctx, "pause")
	return err
}

// Resume continues a paused node.
func (b *Broker) Resume(ctx context.Context) error {
	_, err := b.do(ctx, "resume")
	return err
}

// Ctl runs rabbitmqctl on the node and returns its output. It takes one to three seconds, because
// rabbitmqctl starts its own Erlang.
func (b *Broker) Ctl(ctx context.Context, args ...string) (string, error) {
	return b.do(ctx, "ctl", args...)
}

// Eval runs Erlang expressions on the node. It is much quicker than rabbitmqctl eval, because
// erl_call does not start an Erlang VM.
func (b *Broker) Eval(ctx context.Context, code string) error {
	_, err := b.evaluate(ctx, code)
	return err
}

// evaluate is like Eval, and returns the last expression's value in the form "{ok, VALUE}".
func (b *Broker) evaluate(ctx context.Context, code string) (string, error) {
	// The official image has erl_call only beside the real erl.
	const path = `PATH="$PATH:$(dirname "$(readlink -f "$(command -v erl)")")"; `
	// Each caller needs its own name. With -r, all those of one second would get the same.
	output, err := b.Shell(ctx, path+`erl_call -h caller$$ -sname "${RABBITMQ_NODENAME:-rabbit}" -e <<'END'`+"\n"+code+"\nEND")
	if err == nil && !strings.HasPrefix(output, "{ok,") {
		return "", fmt.Errorf("brokertest: evaluating %s: %s", code, output)
	}
	return output, err
}

// Shell runs a command line in which RabbitMQ's tools reach the node, and returns its output.
func (b *Broker) Shell(ctx context.Context, line string) (string, error) {
	return b.do(ctx, "shell", line)
}

// Disconnect cuts the node off from the other nodes of its cluster until [Broker.Reconnect].
// Clients can still reach it.
//
// In Docker, packets between the nodes are lost, so both sides notice after net_ticktime, which is
// set to eight seconds. Local nodes close their connections to each other, so they notice at once.
func (b *Broker) Disconnect(ctx context.Context) error {
	_, err := b.do(ctx, "disconnect")
	return err
}

// Reconnect lets a disconnected node and its peers reach each other again.
func (b *Broker) Reconnect(ctx context.Context) error {
	_, err := b.do(ctx, "reconnect")
	return err
}

// SuspendQueue makes a queue unresponsive until [Broker.ResumeQueue], like a quorum queue without a
// leader.
func (b *Broker) SuspendQueue(ctx context.Context, vhost, queue string) error {
	return b.tellQueue(ctx, vhost, queue, "suspend")
}

// ResumeQueue continues a suspended queue. It then handles everything that was sent to it in the
// meantime.
func (b *Broker) ResumeQueue(ctx context.Context, vhost, queue string) error {
	return b.tellQueue(ctx, vhost, queue, "resume")
}

// tellQueue calls a function of Erlang's module sys with the process of a queue, or of its leader.
func (b *Broker) tellQueue(ctx context.Context, vhost, queue, function string) error {
	return b.Eval(ctx, fmt.Sprintf(`{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<%q>>, queue, <<%q>>)),
		sys:%s(case amqqueue:get_pid(Q) of {Leader, _} -> Leader; Classic -> Classic end).`, vhost, queue, function))
}

// Log returns the last 8,000 bytes of the broker's log, which has only warnings and errors.
func (b *Broker) Log(ctx context.Context) (string, error) { return b.do(ctx, "log") }

// PrintLog prints the end of the broker's log, to explain a failure. It prints nothing for the broker
// of LADDER_AMQP_URL.
func (b *Broker) PrintLog(out io.Writer) {
	if b.server == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), logTimeout)
	defer cancel()
	log, err := b.Log(ctx)
	if err != nil {
		fmt.Fprintf(out, "brokertest: the log of %s cannot be read: %v\n", b, err)
		return
	}
	fmt.Fprintf(out, "brokertest: the log of %s ends with:\n%s\n", b, log)
}
