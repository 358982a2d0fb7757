package operating_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultLongJournalListsWhatReallyWaits(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(testing.TB, string){"levels": brokertest.UseLevels, "holding queues": brokertest.UseHolding} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const messages = 3000
			s, ctx := newSite(t, brokertest.For(t).Broker, fixture.WithHolding(journalled)), fixture.Unhurried(t)
			use(t, s.url)
			require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "hooks", Destinations: []string{"hook"}}))
			var batch []ladder.Message
			for i := range messages {
				batch = append(batch, ladder.Message{Destination: "hook", Publishing: amqp.Publishing{MessageId: strconv.Itoa(i)}})
			}
			require.NoError(t, fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}).PublishBatch(ctx, batch))

			type retry struct {
				Reason string
				Due    time.Time
			}
			var mu sync.Mutex
			arrived, repaired := map[string]retry{}, make(chan struct{})
			for range 3 {
				config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "hooks", Retry: ladder.FixedSteps{1600 * time.Millisecond}}
				fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
					if i, _ := strconv.Atoi(d.MessageId); d.Attempt == 1 {
						return fmt.Errorf("order %d: %s", i, []string{"timeout", "status 503", "no such host"}[i%3])
					}
					select {
					case <-repaired:
					case <-t.Context().Done():
					}
					mu.Lock()
					defer mu.Unlock()
					arrived[d.MessageId] = retry{d.Failure.Reason, d.NotBefore}
					return nil
				})
			}
			r := s.operator.JournalReader(time.Time{})
			j := awaitJournal(t, r, func(c *assert.CollectT, j *ops.Journal) { assert.Len(c, retriesIn(j), messages) })
			listed := map[string]retry{}
			for _, n := range retriesIn(j) {
				listed[n.MessageID] = retry{n.Reason, n.Next}
			}
			causes := map[string]int{}
			for _, f := range j.Failures(ops.Query{Queue: "hooks"}, 0, nil) {
				causes[f.Cause] = f.Attempts()
			}
			assert.Equal(t, map[string]int{"order …: timeout": 1000, "order …: status 503": 1000, "order …: no such host": 1000}, causes)

			close(repaired)
			awaitJournal(t, r, func(c *assert.CollectT, j *ops.Journal) { assert.Empty(c, retriesIn(j)) })
			mu.Lock()
			defer mu.Unlock()
			assert.Equal(t, arrived, listed)
		})
	}
}

// A sufferer is a consumer whose journal may not work. Each of its messages fails once.
type sufferer struct {
	ladder.NopObserver
	site      *site
	consumer  *ladder.Consumer
	publisher *ladder.Publisher
	stop      func() error
	log       fixture.LockedBuffer
	retries   chan *ladder.Delivery

	dropped, disturbed atomic.Int64
}

func (w *sufferer) NotesDropped(e ladder.JournalEvent)    { w.dropped.Add(int64(e.Notes)) }
func (w *sufferer) ConnectionLost(ladder.ConnectionEvent) { w.disturbed.Add(1) }
func (w *sufferer) Blocked(ladder.ConnectionEvent)        { w.disturbed.Add(1) }

func newSufferer(t *testing.T, s *site, url string, passive bool) *sufferer {
	t.Helper()
	w := &sufferer{site: s, retries: make(chan *ladder.Delivery, 100)}
	connection := fixture.Patient(url)
	connection.Observer, connection.Logger = w, slog.New(slog.NewTextHandler(&w.log, nil))
	var err error
	w.consumer, err = ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{
		Connection: connection, Queue: "hooks", Passive: passive, Retry: ladder.FixedSteps{200 * time.Millisecond},
	})
	require.NoError(t, err)
	w.stop = fixture.StartConsumer(t, w.consumer, func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return errors.New("busy")
		}
		w.retries <- d
		return nil
	})
	w.publisher = fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Passive: true})
	return w
}

// retriesOnTime sends a message, and waits for its retry.
func (w *sufferer) retriesOnTime(id string) {
	t := w.site
	t.Helper()
	require.NoError(t, w.publisher.Publish(fixture.Unhurried(t), t.ladder.RetryDestination("hooks"), amqp.Publishing{MessageId: id}))
	d := fixture.Receive(t, w.retries)
	assert.Equal(t, id, d.MessageId)
	assert.Equal(t, 200*time.Millisecond, d.NotBefore.Sub(d.Failure.Last))
	assert.GreaterOrEqual(t, d.Lateness, time.Duration(0))
	t.Logf("retry %s was %v late", id, d.Lateness)
	assert.NoError(t, w.consumer.Healthy())
	assert.Zero(t, w.disturbed.Load())
}

func (w *sufferer) awaitLog(text string) {
	w.site.Helper()
	require.True(w.site, testwait.Poll(2*testwait.Limit, func() bool { return strings.Contains(w.log.String(), text) }), "%q is not in %s", text, &w.log)
}

func (w *sufferer) awaitStory(id string) {
	w.site.Helper()
	awaitJournal(w.site, w.site.operator.JournalReader(time.Time{}), func(c *assert.CollectT, j *ops.Journal) {
		assert.Equal(c, []ops.NoteKind{ops.NoteRetried, ops.NoteSucceeded}, storyOf(j, id))
	})
}

func TestJournalIsDeclaredAgainWhenItWasDeleted(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, journalled)
	w := newSufferer(t, s, s.url, false)
	w.retriesOnTime("before")
	w.awaitStory("before")
	s.deleteJournalStream()
	w.retriesOnTime("after")
	w.awaitStory("after")
}

func TestJournalThatIsRefusedHarmsNoMessage(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, journalled)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: "hooks"}))
	without := journalled
	without.Journal = false
	p := ops.ConsumerPermissions(fixture.MustLadder(t, without), []string{"hooks"}, true)
	w := newSufferer(t, s, fixture.AsUser(t, s.url, p.Configure, p.Write, p.Read), true)
	w.awaitLog("cannot write to the journal")
	assert.Contains(t, w.log.String(), "--journal")
	w.retriesOnTime("unnoted")
	require.NoError(t, w.stop())
	assert.EqualValues(t, 2, w.dropped.Load())
}

func TestFaultJournalWithoutAMajorityHarmsNoMessage(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	config := journalled
	config.QueueType = ladder.Classic // its queues are on the first node, so the fault is the journal's alone
	s := newSiteIn(t, nodes[0], nodes[0].AMQPURL(), config, withoutAPI)
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare("hooks", true, false, false, false, amqp.Table{"x-queue-type": "classic"})
		if err == nil {
			_, err = ch.QueueDeclare(s.ladder.JournalStream(), true, false, false, false, amqp.Table{"x-queue-type": "stream", "x-initial-cluster-size": 2})
		}
		return err
	})
	w := newSufferer(t, s, s.url, false)
	w.retriesOnTime("before")
	w.awaitStory("before")

	// One of the other nodes has the second replica.
	read := func(on ...*brokertest.Broker) error {
		o := s.newOperator(withoutAPI, func(c *ops.Config) {
			c.Connection.URLs = nil
			for _, node := range on {
				c.Connection.URLs = append(c.Connection.URLs, node.AMQPURL())
			}
		})
		_, err := o.JournalReader(time.Time{}).Read(testwait.Context(t))
		return err
	}
	member, other := nodes[1], nodes[2]
	if read(member) != nil {
		member, other = other, member
	}
	assert.ErrorContains(t, read(other), "add_replica --vhost ")
	for range 5 {
		require.NoError(t, read(other, member))
	}

	require.NoError(t, member.Stop(testwait.Context(t)))
	w.retriesOnTime("unconfirmed")
	w.awaitLog("cannot write to the journal")
	w.retriesOnTime("buffered")
	second := newSufferer(t, s, s.url, false)
	require.NoError(t, second.stop())

	require.NoError(t, member.Start(t.Context()))
	w.awaitLog("writing to the journal works again")
	w.awaitStory("unconfirmed")
	w.awaitStory("buffered")
}

func TestFaultWithoutAJournalTheBrokerSeesNothingOfIt(t *testing.T) {
	t.Parallel()
	without := journalled
	without.Journal = false
	s, ctx := newSite(t, brokertest.Controlled(t), without), fixture.Unhurried(t)
	w := newSufferer(t, s, s.url, false)
	w.retriesOnTime("unnoted")
	for _, o := range []*ops.Operator{s.operator, s.newOperator(withoutAPI)} {
		require.NoError(t, o.Resume(ctx, "hooks"))
		_, err := o.ReplayFailed(ctx, "hooks", nil)
		require.NoError(t, err)
	}
	require.NoError(t, w.stop())
	assert.NotContains(t, s.exchanges(), s.ladder.JournalStream())
	log, err := s.broker.Log(ctx)
	require.NoError(t, err)
	assert.NotRegexp(t, regexp.QuoteMeta(s.ladder.JournalStream()+"' in vhost '"+s.vhost), log)
	assert.NotContains(t, w.log.String(), "journal")
}
