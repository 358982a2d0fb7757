package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestCommandLeavesAnotherUsersMessage(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]struct{ first, left, second string }{
		"realign":                   {"realigned 1, kept 1", "1 message", "realigned 2, kept 0"},
		"parking replay --to email": {"replayed 1, kept 1", "1 message", "replayed 1, kept 0"},
		"failed replay inbox":       {"replayed 1, kept 1", "1 message", "replayed 1, kept 0"},
		"move --to-name new --yes":  {"moved 1, kept 1", "1 message", "moved 1, kept 0"},

		"--name new migrate --from-name old --switched --yes": {"moved 2, kept 2", "2 messages", "moved 2, kept 0\nold.1x1h is removed"},
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			flags := withAnotherUsersMessages(t)
			r := command(t, slices.Concat(flags, strings.Fields(line))...)
			require.Equal(t, exitNegative, r.code, r.out+r.err)
			assert.Contains(t, r.out, want.first)
			assert.Regexp(t, want.left+` stayed(?s:.*)--drop-user-ids`, r.err)

			r = command(t, slices.Concat(flags, strings.Fields(line), []string{"--drop-user-ids"})...)
			require.Equal(t, exitOK, r.code, r.out+r.err)
			assert.Contains(t, r.out, want.second)
			assert.Contains(t, r.err, want.left+" lost the UserId")
		})
	}
}

// withAnotherUsersMessages declares the ladders "old" and "new". It puts two messages each into the
// old level, the old parking queue and a failed queue. The first of each pair has a UserId, which
// the user in the returned flags may not set.
func withAnotherUsersMessages(t *testing.T) (flags []string) {
	t.Helper()
	flags, address := at(t)
	brokertest.UseLevels(t, address)
	flags = append(flags, "--levels", "1", "--unit", "1h", "--name", "old")
	succeeding(t, flags)("declare --consumer inbox=email")
	succeeding(t, flags)("--name new declare --consumer inbox=email")
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	ch := channel(t, address)
	for queue, route := range map[string]ladder.Route{
		"old.1x1h.level-00": {Exchange: "old.1x1h.level-00", Key: "1.email"},
		"old.1x1h.parking":  {Exchange: "old.1x1h.delivery", Key: "0.emial"},
		"inbox.failed":      {Key: "inbox.failed"},
	} {
		for _, user := range []string{uri.Username, ""} {
			m := amqp.Publishing{UserId: user, Headers: amqp.Table{
				ladder.HeaderNotBefore:    time.Now().Add(30 * time.Minute).UnixMilli(),
				ladder.HeaderFailureQueue: "inbox",
			}}
			require.NoError(t, ch.Publish(route.Exchange, route.Key, false, false, m))
		}
		fixture.WaitForCount(t, address, queue, 2)
	}
	flags[slices.Index(flags, address)] = fixture.AsUser(t, address, ".*", ".*", ".*")
	return flags
}
