package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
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
	"github.com/rabbitladder/ladder/ops"
)

func TestStopWrongReminders(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	flags = append(flags, "--levels=2", "--unit=1h", "--journal", "--operator=anna")
	do := succeeding(t, flags)
	do("declare --consumer mailer")
	do("bind mailer reminder invoice")
	for _, line := range []string{"reminder 2h --body order-17", "reminder 2h --body order-18", "reminder 2h --body order-19", "invoice 2h --body order-17"} {
		do("publish " + line)
	}
	assert.Equal(t, "Nothing is stopped.\n", do("stopped list").out)
	r := answering(t, func() string { return "no" }, append(flags, "delayed", "scan")...)
	assert.Equal(t, exitUsage, r.code)
	assert.Regexp(t, `(?s)killed.*clock.*disk.*The levels have 4 messages`, r.err)

	r = do("delayed scan --yes")
	assert.Regexp(t, `\nreminder +3 .*\ninvoice +1 `, r.out)
	assert.Contains(t, r.err, "fell due")
	assert.Contains(t, do("delayed scan --yes --search order-18").err, "The scan has finished, and has found 1 message among 4 that were waiting.")
	assert.Contains(t, do("delayed stop --yes --search order-20").err, "you need not repeat it")
	assert.Equal(t, []string{"reminder", "invoice"}, csvColumn(t, do("delayed scan --yes --search ORDER-17 -o csv"), "destination"))
	assert.Contains(t, do("delayed stop --yes --destination reminder --sent-since 2h --rate 100 --note ticket").out, "stopped 3, kept 1\n")
	assert.Regexp(t, `(?s)earlier stops, 4 messages.*until it stops nothing`, do("delayed stop --yes --all").err)
	do("stopped replay --destination invoice")
	assert.Len(t, decoded[delayedJSON](t, do("stopped list -o json")), 3)
	assert.Contains(t, do("stopped list --destination remindr").err, `Did you mean "reminder"?`)
	assert.Regexp(t, `(?s)order-18.*stopped by anna +ticket`, do("stopped show --search order-18").out)

	assert.Equal(t, "dropped 1, kept 2\n", do("stopped drop --search order-18 --note wrong --yes").out)
	assert.Equal(t, "replayed 1, kept 1\n", do("stopped replay --search order-19 --now --to invoice").out)
	assert.Equal(t, "replayed 1, kept 0\n", do("stopped replay").out)
	fixture.WaitForCount(t, address, "ladder.2x1h.level-01", 2)
	fixture.WaitForCount(t, address, "mailer", 1)
	assert.Regexp(t, `(?s)anna\|scan\|\|4\|.*anna\|stop\|\|3\|all messages for destination "reminder" sent since .*, at most 100 a second\|ticket`,
		strings.Join(actionsOf(t, do("actions -o json")), "\n"))
}

func TestStopBesideAReplayFailsOnlyIfItStopsNothing(t *testing.T) {
	t.Parallel()
	const warning = "a replay may be putting"
	flags, address := at(t)
	flags = append(flags, "--levels=1", "--unit=1h")
	do := succeeding(t, flags)
	do("declare --consumer mailer")
	do("bind mailer reminder")
	do("publish reminder 1h --body first")
	do("delayed stop --yes --all")
	_, found, err := channel(t, address).Get("ladder.1x1h.stopped", false) // as a replay does
	require.NoError(t, err)
	require.True(t, found)

	do("publish reminder 1h --body second")
	assert.Regexp(t, `^stopped 1, kept 0\n.*`+warning, do("delayed stop --yes --all").out)
	r := command(t, append(flags, "delayed", "stop", "--yes", "--all")...)
	assert.Equal(t, exitNegative, r.code)
	assert.Regexp(t, `(?s)^stopped 0, kept 0\n.*`+warning, r.out)
	assert.NotContains(t, r.err, "need not repeat")
}

// The message is too new for the statistics when the first stop begins.
func TestFaultLongStopAndScanCountHeldMessages(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	flags = append(flags, "--levels=1", "--unit=1h")
	brokertest.UseHolding(t, address)
	do := succeeding(t, flags)
	do("declare --consumer mailer=reminder")
	l, err := ladder.New(ladder.Config{Levels: 1, Unit: time.Hour})
	require.NoError(t, err)
	require.NoError(t, l.DeclareHolding(t.Context(), channel(t, address)))
	require.NotEqual(t, l.HoldingQueue("reminder"), l.HoldingQueue("invoice"))
	p := fixture.HoldingPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(address)})
	require.NoError(t, p.PublishDelayed(t.Context(), "reminder", 10*time.Minute, amqp.Publishing{}))
	incomplete := func(line string) ran {
		r := command(t, slices.Concat(flags, strings.Fields(line))...)
		assert.Equal(t, exitNegative, r.code, r.out+r.err)
		assert.NotContains(t, r.err, "need not repeat")
		assert.NotContains(t, r.err, "no message was found")
		return r
	}

	assert.Contains(t, incomplete("delayed stop --yes --destination reminder").out, "found 1 message there")
	assert.Contains(t, incomplete("delayed scan --yes").err, "found 1 message there")
	r := incomplete("delayed stop --yes --all -o json")
	assert.Regexp(t, `"holding": 1,`, r.out)
	if brokertest.For(t).Broker.Holds() {
		assert.Regexp(t, `"holding_last_due": "2`, r.out)
	}
	for _, filter := range []string{"--queue mailer", "--destination invoice"} {
		assert.Contains(t, do("delayed stop --yes "+filter).err, "you need not repeat it")
	}
}

func TestFiltersRuleOutHoldingQueues(t *testing.T) {
	t.Parallel()
	one := []string{"a"}
	for _, c := range []struct {
		selection delayedSelection
		want      ops.Scope
	}{
		{delayedSelection{Search: one}, ops.Scope{}},
		{delayedSelection{Destination: one}, ops.Scope{Destination: "a"}},
		{delayedSelection{Exchange: one}, ops.Scope{ToExchange: "a"}},
		{delayedSelection{Queue: one}, ops.Scope{OnlyRetries: true}},
		{delayedSelection{ForKey: one}, ops.Scope{OnlyRetries: true}},
		{delayedSelection{DueSince: []string{"2099-01-02"}}, ops.Scope{DueSince: time.Date(2099, 1, 2, 0, 0, 0, 0, time.Local)}},
	} {
		f, err := c.selection.filter()
		require.NoError(t, err)
		assert.Equal(t, c.want, f.scope())
	}
}

func TestAdviceAfterAStopBesideHeldMessages(t *testing.T) {
	t.Parallel()
	for _, result := range []ops.Result{{Holding: 10}, {HoldingUnknown: true}} {
		result.Errors = []error{ops.ErrHolding}
		var out strings.Builder
		adviseAfterStop(t.Context(), &out, nil, result, nil)
		assert.Contains(t, out.String(), "will still be delivered")
		assert.NotContains(t, out.String(), "need not repeat")
	}
	assert.Equal(t, exitNegative, exitCode(ops.ErrHolding))
}

func TestFaultLongRecipeForWrongRemindersSparesCorrectOnes(t *testing.T) {
	t.Parallel()
	s, fixed := newChangingService(t, 14), time.Now().Add(-time.Minute)
	remind := func(id string, sent time.Time) error {
		return s.publisher.PublishDelayed(context.Background(), "order.reminder", 20*time.Minute, amqp.Publishing{MessageId: id, Timestamp: sent})
	}
	require.NoError(t, remind("older", fixed.Add(-3*time.Hour)))
	for _, id := range []string{"wrong-1", "order-17", "wrong-2"} {
		require.NoError(t, remind(id, fixed.Add(-time.Hour)))
	}
	correct := []string{"older", "order-17"}
	stopPublisher := s.start(func(ctx context.Context) (err error) {
		for tick := time.Tick(50 * time.Millisecond); err == nil && ctx.Err() == nil; <-tick {
			id := fmt.Sprint("new-", len(correct))
			correct, err = append(correct, id), remind(id, time.Now())
		}
		return err
	})

	recipe := s.recipeIn("operations.md", "Stop waiting messages")
	window := strings.NewReplacer("2026-12-24 09:00", fixed.Add(-2*time.Hour).Format(time.RFC3339), "2026-12-24 11:00", fixed.Format(time.RFC3339))
	assert.Contains(t, s.follow(window.Replace(recipe[0])), "stopped 3,")
	assert.Contains(t, s.follow(window.Replace(recipe[0])), "stopped 0,")
	assert.Contains(t, s.follow(recipe[1]), "dropped 2,")
	stopPublisher()
	assert.ElementsMatch(t, correct, csvColumn(t, s.do("delayed", "scan", "--yes", "-o", "csv"), "message_id"), brokertest.LostOrEarly)
}

func TestFaultLongStopNamesTheBacklog(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := succeeding(t, append(flags, "--levels=2"))
	do("declare --consumer mailer")
	do("bind mailer reminder")
	for range 3 {
		do("publish reminder 0s --body due")
	}
	fixture.WaitForCount(t, address, "mailer", 3)
	_, _, err := channel(t, address).Get("mailer", false) // a handler has this one
	require.NoError(t, err)
	notices := func(line string) string { return strings.Join(strings.Fields(do(line).err), " ") }
	require.Contains(t, notices("delayed stop --yes --queue deleted"), "if that queue still exists")
	for _, line := range []string{"delayed stop --yes --queue mailer", "delayed scan --yes --queue mailer"} {
		eventually(t, func() bool { return strings.Contains(notices(line), "backlog was 3 messages") })
	}
	assert.NotContains(t, notices("delayed stop --yes --all"), "backlog")
}

func TestDelayedCommandsRefuseBadInput(t *testing.T) {
	t.Parallel()
	for line, says := range map[string]string{
		"delayed stop --yes":                               "or --all",
		"delayed stop --yes --all --queue a":               "or --all",
		"delayed stop --yes --destination=":                `--destination "": must not be empty`,
		"delayed stop --yes --queue a --queue b":           "only once",
		"delayed stop --yes --sent-since someday":          `--sent-since "someday"`,
		"delayed scan --yes --rate 0":                      "must be positive",
		"delayed scan --yes --most 0":                      "at least 1",
		"delayed scan --management-url=":                   "management",
		"delayed scan --format celery":                     "other programs",
		"delayed scan --management-url http://127.0.0.1:1": "pass --yes",
		"stopped list --format celery":                     "another library",
		"stopped replay --to a.#":                          "a.#",
		"failed list ladder.25x1s.level-06":                "delayed scan",
	} {
		r := command(t, strings.Fields(line)...)
		assert.Equal(t, exitUsage, r.code, line)
		assert.Contains(t, r.err, says, line)
	}
}

func TestDelayedFilter(t *testing.T) {
	t.Parallel()
	m := ops.Delayed{Destination: "paid", Queue: "mailer", Sent: time.Now().Add(-time.Hour), NotBefore: time.Now().Add(time.Hour)}
	twoHours := []string{"2h"}
	for want, selections := range map[bool][]delayedSelection{
		true:  {{SentSince: twoHours}, {DueUntil: twoHours}, {Destination: []string{"paid"}, Queue: []string{"mailer"}}},
		false: {{SentUntil: twoHours}, {DueSince: twoHours}, {Exchange: []string{"paid"}}, {Queue: []string{"mailer"}, Except: []string{"paid"}}},
	} {
		for _, selection := range selections {
			f, err := selection.filter()
			require.NoError(t, err)
			assert.Equal(t, want, f.matches(m), f)
			assert.False(t, f.matches(ops.Delayed{}), "a message without times and names: %s", f)
		}
	}
}

func TestSpooledListIsPrintedAfterReading(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	parts := []string{"a", strings.Repeat("b", 2*listBufferSize), "c"}
	require.NoError(t, printSpooled(&out, func(w io.Writer, list iter.Seq[string]) (err error) {
		for part := range list {
			_, err = io.WriteString(unescaped(w), part)
		}
		return err
	}, func(yield func(string) bool) error {
		slices.Values(parts)(yield)
		assert.Zero(t, out.Len())
		return nil
	}))
	assert.Zero(t, strings.Compare(strings.Join(parts, ""), out.String()))
}

func TestCommandsPrintThePolicyThatLiftsADeliveryLimit(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	policy := brokertest.Policy{Pattern: ".*", ApplyTo: "queues", Definition: map[string]any{"delivery-limit": 3}}
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(t.Context(), uri.Vhost, "guard", policy))
	do, ch := succeeding(t, flags), channel(t, address)
	do("declare --consumer mailer")
	require.NoError(t, ch.PublishWithContext(t.Context(), "", "mailer.failed", false, false, amqp.Publishing{}))
	fixture.WaitForCount(t, address, "mailer.failed", 1)
	for _, line := range []string{"failed list mailer", "failed replay mailer", "failed drop mailer --yes --note test"} {
		r := command(t, slices.Concat(flags, strings.Fields(line))...)
		assert.Equal(t, exitFailed, r.code, line)
		assert.Contains(t, r.err, `--priority 1 --apply-to queues 'mailer.failed.delivery-limit' '^mailer\.failed$' '{"delivery-limit":2147483647}'`)
	}
	fixture.WaitForCount(t, address, "mailer.failed", 1)
}
