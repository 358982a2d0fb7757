package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"math"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/shelltest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// A holdingHost is a virtual host for a ladder of two levels, on a broker that can hold messages.
type holdingHost struct{ eventsHost }

func newHoldingHost(t *testing.T) holdingHost {
	t.Helper()
	h := holdingHost{newEventsHost(t)}
	brokertest.UseHolding(t, h.url)
	return h
}

func (h holdingHost) queues() []string {
	h.t.Helper()
	all, err := h.broker.Queues(h.t.Context(), h.vhost)
	require.NoError(h.t, err)
	return all
}

func (h holdingHost) shortDelays(flags string) ops.HoldingReason {
	h.t.Helper()
	var report ops.Report
	require.NoError(h.t, json.Unmarshal([]byte(h.do("-o json inspect "+flags).out), &report))
	return report.ShortDelays.Reason
}

func (h holdingHost) addUser(tags, configure, write, read string) string {
	h.t.Helper()
	user := rand.Text()
	require.NoError(h.t, h.broker.AddTaggedUser(h.t.Context(), user, "secret", tags, h.vhost, configure, write, read))
	h.t.Cleanup(func() { assert.NoError(h.t, h.broker.DeleteUser(context.Background(), user)) })
	return user
}

func TestDeclareAddsHoldingQueuesByDefault(t *testing.T) {
	t.Parallel()
	h := newHoldingHost(t)
	canary := "canary --max-delay 100ms --tolerance " + limit.String()
	brokertest.UseLevels(t, h.url)
	assert.Empty(t, h.do("declare").err)
	assert.Contains(t, h.do("declare --max-holding-delay 1m").err, "older than RabbitMQ 4.4")
	assert.Contains(t, h.do("inspect").out, "short delays use the levels: the broker is older")
	levels := h.queues()

	brokertest.UseHolding(t, h.url)
	assert.Empty(t, h.do("declare --max-holding-delay off").err)
	assert.Equal(t, ops.HoldingNotDeclared, h.shortDelays(""))
	assert.Equal(t, ops.HoldingNotDeclared, h.shortDelays("--management-url="))
	assert.ElementsMatch(t, levels, h.queues())
	r := h.do(canary)
	assert.Regexp(t, `holding +skipped +they are not declared`, r.out)
	assert.NotContains(t, r.err, "WARN")

	assert.Empty(t, h.do("declare").err)
	assert.Subset(t, h.queues(), []string{"ladder.2x100ms.hold-7", "ladder.2x100ms.hold-echo"})
	assert.Equal(t, ops.HoldingAvailable, h.shortDelays(""))
	h.do("verify")
}

func TestDeclareDoesWithoutRefusedHoldingQueues(t *testing.T) {
	t.Parallel()
	t.Run("limit", func(t *testing.T) {
		t.Parallel()
		h := newHoldingHost(t)
		const needed = 10 // the subscriber, the ladder's 3, the consumer's 3, the exchange's 2, the journal
		require.NoError(t, h.broker.LimitQueues(t.Context(), h.vhost, needed+3))
		assert.Empty(t, h.do("declare --consumer mailer --exchange shop.events --journal").err)
		assert.Len(t, h.queues(), needed, "the queues that fitted must not use up the limit")
		assert.Equal(t, ops.HoldingQueueLimit, h.shortDelays(""))
		assert.Contains(t, h.run("declare --max-holding-delay 1m").err, "queue limit")
	})
	t.Run("permission", func(t *testing.T) {
		t.Parallel()
		h := newHoldingHost(t)
		const pattern = `^ladder\.2x100ms\.(?!hold-)`
		h.url = h.broker.UserURL(h.addUser("", pattern, pattern, pattern), "secret", h.vhost)
		assert.Empty(t, h.do("declare").err)
		assert.Len(t, h.queues(), 4)
		assert.Regexp(t, `holding +skipped`, h.do("canary --max-delay 100ms --tolerance "+limit.String()).out)
		assert.Contains(t, h.run("declare --max-holding-delay 1m").err, "ACCESS_REFUSED")
	})
}

func TestVerifyReportsBypassedTopicPermissions(t *testing.T) {
	t.Parallel()
	h := newHoldingHost(t)
	h.do("declare --max-holding-delay off")
	user := h.addUser("monitoring", ".*", ".*", ".*")
	require.NoError(t, h.broker.PermitTopics(t.Context(), user, h.vhost, "ladder.2x100ms.level-00", "news$", ".*"))
	r := h.run("-o json verify")
	require.Equal(t, exitNegative, r.code, r.out+r.err)
	var report ops.Report
	require.NoError(t, json.Unmarshal([]byte(r.out), &report))
	require.Len(t, report.Findings, 1)
	require.Equal(t, ops.TopicPermissionBypassed, report.Findings[0].Code)

	api, err := url.Parse(h.broker.ManagementURL())
	require.NoError(t, err)
	api.User = url.UserPassword(user, "secret")
	assert.Contains(t, h.do("-o json verify --management-url", api.String()).out, "whether holding queues bypass topic permissions")

	// The remedy satisfies both the broker and the check.
	words := shelltest.Words(t, strings.Split(report.Findings[0].Remedy, "`")[1])
	patterns := words[len(words)-3:]
	require.NoError(t, h.broker.AddUser(t.Context(), user, "secret", h.vhost, patterns[0], patterns[1], patterns[2]))
	assert.Empty(t, h.do("verify").out)
	h.url = h.broker.UserURL(user, "secret", h.vhost)
	h.do("declare")
	assert.Contains(t, h.run("declare --max-holding-delay 1m").err, "ACCESS_REFUSED")
}

func TestDefinitionsIncludeHoldingQueuesOnRequest(t *testing.T) {
	t.Parallel()
	assert.NotContains(t, command(t, "definitions").out, "hold-")
	assert.NotContains(t, command(t, "definitions", "--max-holding-delay", "0").out, "hold-")
	with := command(t, "definitions", "--holding").out
	assert.Contains(t, with, "ladder.25x1s.hold-7")

	// Suggested commands repeat a program's setting, up to the ladder's longest delay.
	l, err := ladder.New(ladder.Config{MaxHoldingDelay: math.MaxInt64})
	require.NoError(t, err)
	assert.Equal(t, "--max-holding-delay 9320h40m31s ", commandline.Flags(l))
	assert.Equal(t, with, command(t, strings.Fields(commandline.Flags(l)+"definitions")...).out)

	l, err = ladder.New(ladder.Config{MaxHoldingDelay: -1})
	require.NoError(t, err)
	assert.Equal(t, "--max-holding-delay off ", commandline.Flags(l))
	assert.Equal(t, command(t, "definitions").out, command(t, strings.Fields(commandline.Flags(l)+"definitions")...).out)
}

func TestExplainMentionsAHoldingQueueUpToTheLimit(t *testing.T) {
	t.Parallel()
	for arguments, held := range map[string]bool{
		"15m":                        true,
		"901s":                       false,
		"15m --max-holding-delay 0":  true,
		"1s --max-holding-delay off": false,
		"1s --max-holding-delay -1s": false,
		"1s --max-holding-delay=-1s": false,
		"60s --max-holding-delay 1m": true,
		"61s --max-holding-delay 1m": false,
		"0s --max-holding-delay 1m":  false,
		"60s --max-holding-delay 1m --queue-type classic": false,
	} {
		r := command(t, strings.Fields("explain "+arguments)...)
		require.Equal(t, 0, r.code, r.err)
		assert.Equal(t, held, strings.Contains(r.out, "holding queue"), arguments)
	}
}

func TestMaxHoldingDelayInTheConfiguration(t *testing.T) {
	t.Parallel()
	assert.Contains(t, withConfig(t, `{"max-holding-delay": "7d"}`).out, "holding queue")
	assert.Contains(t, withConfig(t, `{"max-holding-delay": 60}`).err, `line 1: "max-holding-delay" must be a duration`)
	for _, value := range []string{`"-1s"`, `"off"`, `"0"`, `0`} {
		r := withConfig(t, `{"max-holding-delay": `+value+`}`)
		assert.Equal(t, exitOK, r.code, r.err)
	}
}

func TestMaxHoldingDelayInTheEnvironment(t *testing.T) {
	for value, held := range map[string]bool{"off": false, "-1s": false, "0": true} {
		t.Setenv("LADDER_MAX_HOLDING_DELAY", value)
		r := command(t, "explain", "1s")
		require.Equal(t, exitOK, r.code, r.err)
		assert.Equal(t, held, strings.Contains(r.out, "holding queue"), value)
	}
}
