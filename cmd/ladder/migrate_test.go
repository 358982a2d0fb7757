package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops"
)

// migrating declares a ladder and returns a function that migrates from it to new.13x100ms. The
// function runs as a user who only has an operator's permissions for both ladders.
func migrating(t *testing.T) (address string, in func(name string, arguments ...string), migrate func(arguments ...string) ran) {
	t.Helper()
	flags, address := at(t)
	flags = append(flags, "--levels", "13") // time enough on a busy machine
	in = func(name string, arguments ...string) {
		t.Helper()
		r := command(t, slices.Concat(flags, []string{"--name", name}, arguments)...)
		require.Equal(t, 0, r.code, r.out+r.err)
	}
	in("old", "declare", "--consumer", "inbox=email")
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	const both = `^(old|new)\.13x100ms\.`
	broker, user := brokertest.For(t).Broker, rand.Text()
	require.NoError(t, broker.AddUser(t.Context(), user, "secret", uri.Vhost, both, both, both))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), user)) })
	limited := slices.Clone(flags)
	limited[slices.Index(limited, address)] = broker.UserURL(user, "secret", uri.Vhost)
	return address, in, func(arguments ...string) ran {
		return command(t, slices.Concat(limited, []string{"--name", "new", "migrate", "--from-name", "old"}, arguments)...)
	}
}

// Messages of both ladders arrive exactly once, and none is early.
func TestMigrate(t *testing.T) {
	t.Parallel()
	address, in, migrate := migrating(t)
	brokertest.UseLevels(t, address)
	in("old", "isolate", "inbox")
	r := migrate("--switched", "--yes")
	require.Equal(t, 1, r.code, r.out+r.err)
	assert.Contains(t, r.err, "ladder-missing: ladder new.13x100ms")
	assert.Contains(t, r.err, "Nothing was moved. Run the same command without --switched")
	r = migrate()
	require.Equal(t, 1, r.code, r.out+r.err)
	assert.Contains(t, r.out, "destination-unbound: destination email\n")
	assert.Contains(t, r.out, "destination-unbound: destination ladder-retry.inbox\n")
	assert.Contains(t, r.out, "Consumers bind their destinations when you deploy them with new.13x100ms")
	in("new", "declare", "--consumer", "inbox=email")
	r = migrate("--output", "json")
	assert.NotRegexp(t, `"early": [1-9]`, r.out, brokertest.LostOrEarly)
	require.Equal(t, 0, r.code, r.out+r.err)
	assert.Contains(t, r.out, `"findings": []`, "that both share a queue is none")
	assert.Regexp(t, "inbox is isolated only in old.13x100ms.*ACCESS_REFUSED", r.err)
	assert.Contains(t, r.out, "Deploy the publishers with new.13x100ms. Then run the same command with --switched.")

	// Messages of an old publisher are moved, or delivered by the old ladder.
	const each = 25
	arrived := collect(t, address)
	publish(t, address, "old", each)
	in("old", "publish", "email", "13m", "--body", "x") // still waits on a busy machine
	publish(t, address, "new", each)
	in("old", "publish", "emial", "0s", "--body", "x")
	// This one is parked without a destination, so it cannot move.
	require.NoError(t, channel(t, address).Publish("old.13x100ms.delivery", "", false, false, amqp.Publishing{}))
	assert.Equal(t, 2, migrate("--switched").code, "it does not ask where there is no terminal")
	r = migrate("--switched", "--yes")
	require.Equal(t, 1, r.code, r.out+r.err)
	assert.Regexp(t, `^moved [1-9]\d*, kept 1\n$`, r.out)
	assert.Contains(t, r.err, "The parking queue of new.13x100ms got 1 parked message.")
	assert.Contains(t, r.err, "1 in old.13x100ms.parking")
	assert.Contains(t, r.err, "replay or drop the parked messages")
	in("old", "parking", "drop", "--note", "typing error", "--yes")
	r = migrate("--switched", "--yes")
	require.Equal(t, 0, r.code, r.out+r.err)
	assert.Equal(t, "moved 0, kept 0\nold.13x100ms is removed\n", r.out)
	r = migrate("--switched", "--yes")
	require.Equal(t, 0, r.code, r.out+r.err)
	assert.Contains(t, r.err, "nothing is left to do")
	assert.NotContains(t, r.err, "declare", "the old ladder must not come back")
	r = migrate()
	assert.Equal(t, 1, r.code, r.out)
	assert.Contains(t, r.err, "ladder-missing: ladder old.13x100ms")

	times := map[string]int{}
	for len(times) < 2*each {
		select {
		case id := <-arrived:
			times[id]++
		case <-time.After(limit):
			t.Fatalf("%sonly %d messages have arrived", brokertest.LostOrEarly, len(times))
		}
	}
	for id, n := range times {
		assert.Equal(t, 1, n, id)
	}
	assert.Empty(t, arrived)
}

// publish sends messages through a ladder, with delays up to 25 seconds. The body says when each is
// due.
func publish(t *testing.T, address, name string, messages int) {
	t.Helper()
	l, err := ladder.New(ladder.Config{Name: name, Unit: 100 * time.Millisecond, Levels: 13})
	require.NoError(t, err)
	p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{address}})})
	require.NoError(t, err)
	batch := make([]ladder.Message, messages)
	for i := range batch {
		due := time.Now().Add(25 * time.Second * time.Duration(i+1) / time.Duration(messages+1))
		batch[i] = ladder.Message{Destination: "email", At: due, Publishing: amqp.Publishing{
			MessageId: fmt.Sprint(name, i), Body: []byte(due.Format(time.RFC3339Nano)),
		}}
	}
	require.NoError(t, p.PublishBatch(t.Context(), batch))
	require.NoError(t, p.Close(t.Context()))
}

// collect returns the identifiers of messages as they arrive, and fails if one is early.
func collect(t *testing.T, address string) <-chan string {
	t.Helper()
	deliveries, err := channel(t, address).Consume("inbox", "", true, false, false, false, nil)
	require.NoError(t, err)
	arrived := make(chan string, 1000)
	go func() {
		for d := range deliveries {
			due, err := time.Parse(time.RFC3339Nano, string(d.Body))
			if early := time.Until(due); err != nil || early > 0 {
				t.Errorf("%s%s came %s too soon: %v", brokertest.LostOrEarly, d.MessageId, early, err)
			}
			arrived <- d.MessageId
		}
	}()
	return arrived
}

// A policy makes messages of the new ladder early. Without the management API, only the canary
// detects that.
func TestMigrateStopsAtABrokenLadder(t *testing.T) {
	t.Parallel()
	address, in, migrate := migrating(t)
	in("new", "declare", "--consumer", "inbox=email")
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(t.Context(), uri.Vhost, "hurry", brokertest.Policy{
		Pattern: `^new\..*level`, ApplyTo: "queues", Definition: map[string]any{"message-ttl": 1},
	}))
	eventually(t, func() bool { return strings.Contains(migrate().out, "ERROR policy-ttl") })
	r := migrate()
	assert.Equal(t, 1, r.code, r.err)
	assert.NotContains(t, r.out, "lateness", "no canary is sent")

	r = migrate("--management-url=")
	assert.Equal(t, 1, r.code, r.err)
	assert.Regexp(t, `[1-9]\d* early`, r.out)
	assert.Contains(t, r.out, "NOT SEEN: whether all destinations are bound")
	assert.NotContains(t, r.out, "--switched")
	r = migrate("--management-url=", "--switched", "--yes")
	assert.Equal(t, 2, r.code, r.out)
	assert.Contains(t, r.err, "the management URL of old.13x100ms is missing")
	r = migrate("--management-url=", "--from-management-url", brokertest.For(t).Broker.ManagementURL(), "--switched", "--yes")
	assert.Equal(t, 1, r.code, r.out)
	assert.Contains(t, r.err, "Nothing was moved", "it does not see what is bound in the new ladder")
}

func TestMigrateNoticesAReaderOfTheParkingQueue(t *testing.T) {
	t.Parallel()
	_, address := at(t)
	var operators []*ops.Operator
	for _, name := range []string{"old", "new"} {
		flags := ladderFlags{Format: "ladder", Name: &name, Levels: new(1), QueueType: new("classic"), URL: []string{address}, Timeout: limit}
		o, _, err := flags.operator()
		require.NoError(t, err)
		t.Cleanup(o.Close)
		require.NoError(t, o.Declare(t.Context()))
		operators = append(operators, o)
	}
	_, err := channel(t, address).Consume(operators[0].Ladder().ParkingQueue(), "", false, false, false, false, nil)
	require.NoError(t, err)
	result, err := moveWaitingAndParked(t.Context(), operators[0], operators[1], streams{err: io.Discard}, ops.DropUserIDs(false))
	require.NoError(t, err)
	assert.True(t, result.Shared)
}
