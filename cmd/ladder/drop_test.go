package main

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// A dropFixture has a queue of failed, parked or stopped messages.
type dropFixture struct {
	findFixture
	queue string
	drop  string // the command line that drops the messages
	add   func(bodies ...string)
}

// onEachDrop runs a test for each kind of drop. The messages have no ID, so equal bodies make
// twins.
func onEachDrop(t *testing.T, test func(*testing.T, dropFixture)) {
	t.Helper()
	const stopped = "ladder.1x100ms.stopped"
	kinds := []struct{ name, drop, queue string }{
		{"failed", "failed drop mailer", "mailer.failed"},
		{"parked", "parking drop", "ladder.1x100ms.parking"},
		{"stopped", "stopped drop", stopped},
	}
	for _, kind := range kinds {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			s := newFindFixture(t, "--queue-type=quorum")
			if kind.queue == stopped {
				s.do("delayed stop --all --yes") // declares the queue
			}
			add := func(bodies ...string) {
				for _, body := range bodies {
					s.fail(kind.queue, "timeout", 1, amqp.Publishing{AppId: "mailer", Body: []byte(body)})
				}
			}
			test(t, dropFixture{
				findFixture: s,
				queue:       kind.queue,
				drop:        kind.drop + " --note=n",
				add:         add,
			})
		})
	}
}

// confirmAfter runs a drop, calls meanwhile at its prompt, and then confirms.
func confirmAfter(t *testing.T, flags []string, drop string, meanwhile func()) ran {
	t.Helper()
	answer := func() string {
		meanwhile()
		return "drop"
	}
	r := answering(t, answer, slices.Concat(flags, strings.Fields(drop))...)
	require.Zero(t, r.code, r.out+r.err)
	return r
}

func TestDropDeletesOnlyCountedMessages(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	onEachDrop(t, func(t *testing.T, s dropFixture) {
		t.Helper()
		s.add("wrong-1", "wrong-2", "late")
		r := confirmAfter(t, s.flags, s.drop, func() {
			s.do(s.drop + " --yes --search=wrong")
			s.add("good-1", "good-2")
		})
		assert.Contains(t, r.err, "3 of 3 ")
		assert.Contains(t, r.out, "dropped 1, kept 2\n")
		assert.Contains(t, r.err, "ladder: 2 counted messages had left the queue, or had failed again.\n")
		assert.Contains(t, s.do(s.drop+" --yes --search=good").out, "dropped 2, kept 0\n")
	})
}

func TestDropLeavesLongerNumbers(t *testing.T) {
	t.Parallel()
	onEachDrop(t, func(t *testing.T, s dropFixture) {
		t.Helper()
		s.add("customer=17", "customer=1799", "customer=18")
		s.fail(s.queue, "timeout", 1, amqp.Publishing{AppId: "mailer", MessageId: "other", Body: []byte("customer=170")})
		drop := s.drop + " --search=customer=17"
		r := answering(t, func() string { return "drop" }, slices.Concat(s.flags, strings.Fields(drop))...)
		assert.Equal(t, exitNegative, r.code)
		assert.Contains(t, r.err, "1 of 4 ")
		assert.Contains(t, r.err, "2 more messages")
		assert.Contains(t, r.err, "--inside-numbers")
		assert.Contains(t, r.out, "dropped 1, kept 3\n")
		assert.Contains(t, r.out, "message other")

		list := strings.NewReplacer("drop", "list", " --note=n", "").Replace(drop)
		assert.Contains(t, s.do(list).err, "Found 2 of 3 ")
		assert.Equal(t, exitNegative, s.try(drop+" --yes").code)
		assert.Equal(t, "dropped 2, kept 1\n", s.do(drop+" --yes --inside-numbers").out)
	})
}

func TestStopLeavesLongerNumbers(t *testing.T) {
	t.Parallel()
	s := newJournalFixture(t, "--levels=2", "--unit=1h", "--queue-type=quorum")
	s.do("declare --consumer mailer=mail")
	for _, id := range []string{"order-17", "order-170"} {
		s.do("publish mail 2h --body=x --message-id=" + id)
	}
	const stop = "delayed stop --yes --search=order-17"
	r := s.try(stop)
	assert.Equal(t, exitNegative, r.code)
	assert.Contains(t, r.out, "stopped 1, kept 1\n")
	assert.Contains(t, r.out, "message order-170")
	assert.Contains(t, r.err, "--inside-numbers")
	assert.Contains(t, s.do("delayed scan --yes --search=order-17").out, "order-170")
	assert.Contains(t, s.do(stop+" --inside-numbers").out, "stopped 1, kept 0\n")
}

func TestFaultLongDropOnABrokerThatStampsDeliveries(t *testing.T) {
	t.Parallel()
	broker := brokertest.WithStampedDeliveries(t)
	address := broker.VHost(t)
	flags := []string{"--levels=1", "--unit=100ms", "--url", address, "--management-url", broker.ManagementURL(), patient}
	do, ch := succeeding(t, flags), channel(t, address)
	do("declare --consumer mailer=mail")
	do("delayed stop --all --yes") // declares the queue
	add := func(queue, tenant string) {
		headers := amqp.Table{ladder.HeaderFailureQueue: "mailer", "x-opt-tenant": tenant}
		require.NoError(t, ch.Publish("", queue, false, false, amqp.Publishing{Headers: headers}))
	}
	for drop, queue := range map[string]string{
		"failed drop mailer": "mailer.failed",
		"parking drop":       "ladder.1x100ms.parking",
		"stopped drop":       "ladder.1x100ms.stopped",
	} {
		add(queue, "counted")
		fixture.WaitForCount(t, address, queue, 1)
		r := confirmAfter(t, flags, drop+" --note=n", func() {
			add(queue, "late")
			fixture.WaitForCount(t, address, queue, 2)
		})
		require.Contains(t, r.out, "dropped 1, kept 1\n", drop)
		fixture.WaitForCount(t, address, queue, 1)
		kept, _, err := ch.Get(queue, true)
		require.NoError(t, err)
		assert.Equal(t, "late", kept.Headers["x-opt-tenant"], drop)
		assert.Contains(t, kept.Headers, "x-opt-rabbitmq-sent-time")
	}
}

func TestDropDeletesAsManyTwinsAsItHasCounted(t *testing.T) {
	t.Parallel()
	onEachDrop(t, func(t *testing.T, s dropFixture) {
		t.Helper()
		s.add("twin", "twin")
		r := confirmAfter(t, s.flags, s.drop, func() { s.add("twin") })
		assert.Contains(t, r.out, "dropped 2, kept 1\n")
		assert.NotContains(t, r.err, "left the queue")
		fixture.WaitForCount(t, s.address, s.queue, 1)
	})
}

func TestDropSparesAMessageThatHasFailedAgain(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 1, func(int) string { return "{}" })
	r := confirmAfter(t, s.flags, "failed drop mailer --note=n", func() {
		d, found, err := s.ch.Get("mailer.failed", true)
		require.NoError(t, err)
		require.True(t, found)
		d.Headers[ladder.HeaderFailureLast] = firstFailure.UnixMilli() + 1
		again := amqp.Publishing{MessageId: d.MessageId, Headers: d.Headers, Body: d.Body}
		require.NoError(t, s.ch.Publish("", "mailer.failed", false, false, again))
		s.await("mailer.failed", 1)
	})
	assert.Equal(t, "dropped 0, kept 1\n", r.out)
	assert.Contains(t, r.err, "1 counted message had left the queue, or had failed again.")
}

func TestDropSparesAMessageThatWasRedirectedAndStoppedAgain(t *testing.T) {
	t.Parallel()
	flags, _ := at(t)
	flags = append(flags, "--levels=2", "--unit=1h")
	do := succeeding(t, flags)
	do("declare --consumer mailer=invoice")
	do("publish invoice 2h --body order-17")
	do("publish invoice 2h --body order-18")
	do("bind mailer reminder")
	do("delayed stop --all --yes")
	r := confirmAfter(t, flags, "stopped drop --note=n", func() {
		do("stopped replay --search order-18 --to reminder")
		do("delayed stop --all --yes")
	})
	assert.Equal(t, "dropped 1, kept 1\n", r.out)
	assert.Equal(t, []string{"reminder"}, csvColumn(t, do("stopped list -o csv"), "destination"))
}

func TestDropSaysThatItsCountIsIncomplete(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 3, strconv.Itoa)
	require.NoError(t, s.ch.Qos(1, 0, false))
	held, err := s.ch.Consume("mailer.failed", "", false, false, false, false, nil)
	require.NoError(t, err)
	<-held
	answer := func() string {
		require.NoError(t, s.ch.Close())
		return "drop"
	}
	r := answering(t, answer, slices.Concat(s.flags, strings.Fields("failed drop mailer --note=n"))...)
	assert.Equal(t, exitNegative, r.code)
	assert.Contains(t, r.err, "2 of 2 failed messages\n  Some messages were not counted")
	assert.Contains(t, r.out, "dropped 2, kept 1\n")
}
