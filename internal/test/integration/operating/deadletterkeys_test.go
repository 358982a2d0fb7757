package operating_test

import (
	"context"
	"encoding/json"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

// leaveRetry runs a consumer of "billing" until the message that send publishes has failed. Its
// retry then arrives in the queue and stays there. A message with the body "final" goes to the
// failed queue instead. leaveRetry returns the consumer's log.
func (s *site) leaveRetry(t *testing.T, url string, destinations []string, send func()) string {
	t.Helper()
	var log fixture.LockedBuffer
	var handled fixture.Handled
	connection := fixture.ConnectionTo(url)
	connection.Logger, connection.Observer = slog.New(slog.NewTextHandler(&log, nil)), &handled
	config := ladder.ConsumerConfig{
		Connection: connection, Queue: "billing", Destinations: destinations,
		Retry: ladder.ExponentialBackoff{Initial: 50 * time.Millisecond, Max: 50 * time.Millisecond, MaxAttempts: 1 << 20},
	}
	stop := fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
		if string(d.Body) == "final" {
			return ladder.Permanent(fixture.ErrTest)
		}
		return fixture.ErrTest
	})
	send()
	s.until("the message has failed", func() bool {
		events := handled.List() // a consumer's first retry can be due before it is sent, and skip the levels
		return len(events) > 2 || len(events) > 0 && events[0].Outcome == ladder.OutcomeFailed
	})
	require.NoError(t, stop())
	return log.String()
}

// kill dead-letters the next message of "billing", as its TTL or its length limit would.
func (s *site) kill() {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		if err := s.next(ch, "billing").Reject(false); err != nil {
			return err
		}
		fixture.WaitForCount(s, s.url, "dead", 1)
		return nil
	})
}

func TestRetriesAndReplaysReachTheDeadLetterQueue(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		arguments          amqp.Table
		kind, binding, key string
	}{
		"classic, topic":    {amqp.Table{"x-dead-letter-exchange": "shop.dead"}, "topic", "order.*", "order.created"},
		"quorum, empty key": {amqp.Table{"x-queue-type": "quorum", "x-dead-letter-exchange": "shop.dead"}, "direct", "", ""},
		// Another queue has the name of this key.
		"by a policy": {nil, "direct", boundQueue, boundQueue},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t, c.arguments)
			s.routeTo("shop.dead", c.kind, c.binding, "dead", nil)
			if c.arguments == nil {
				s.putPolicy("dead", "^billing$", 0, map[string]any{"dead-letter-exchange": "shop.dead"})
			}
			for _, body := range []string{"retried", "final"} {
				s.leaveRetry(t, s.url, nil, func() { s.publish("shop", c.key, amqp.Publishing{Body: []byte(body)}) })
				if body == "final" {
					s.replayBilling(1)
				}
				s.kill()
				seen := make(chan *ladder.Delivery, 1)
				stop := fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(s.url), Queue: "dead"},
					func(_ context.Context, d *ladder.Delivery) error { seen <- d; return nil })
				d := fixture.Receive(t, seen)
				require.NoError(t, stop())
				assert.Equal(t, []any{body, "shop.dead", c.key, 1}, []any{string(d.Body), d.Exchange, d.RoutingKey, d.Attempt})
				require.Len(t, d.Deaths, 1)
				assert.Equal(t, []any{"billing", "shop", []string{c.key}}, []any{d.Deaths[0].Queue, d.Deaths[0].Exchange, d.Deaths[0].RoutingKeys})
			}
			assert.Zero(t, fixture.MessageCount(t, s.url, boundQueue))
		})
	}
}

func TestMessagesForADestinationReachTheDeadLetterQueue(t *testing.T) {
	t.Parallel()
	const destination = "invoice"
	s := newShop(t, nil)
	s.routeTo("shop.dead", "direct", destination, "dead", nil)
	s.putPolicy("dead", "^billing$", 0, map[string]any{"dead-letter-exchange": "shop.dead"})
	p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url)})
	publish := func(body string, delay time.Duration) {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), destination, delay, amqp.Publishing{Body: []byte(body)}))
	}
	arrives := func(body string) {
		s.kill()
		dead := s.take("dead")[0]
		assert.Equal(t, body, string(dead.Body))
		assert.Equal(t, destination, dead.Destination, body)
		assert.NotContains(t, dead.Headers, "BCC", body)
	}

	log := s.leaveRetry(t, s.url, []string{destination}, func() { publish("retried", 0) })
	assert.NotContains(t, log, "dead-letter-routing-key")
	arrives("retried")

	s.leaveRetry(t, s.url, []string{destination}, func() { publish("final", 0) })
	s.replayBilling(1)
	arrives("final")

	publish("undelayed", 0)
	arrives("undelayed")
	publish("delayed", 3*s.ladder.Config().Unit)
	arrives("delayed")
}

func TestRetriesAndReplaysKeepTheirCCKeys(t *testing.T) {
	t.Parallel()
	s := newShop(t, amqp.Table{"x-dead-letter-exchange": "shop.dead"})
	s.routeTo("shop.dead", "direct", "order.created", "dead", nil)
	for _, body := range []string{"retried", "final"} {
		s.leaveRetry(t, s.url, nil, func() {
			s.publish("shop", "billing", amqp.Publishing{Headers: amqp.Table{"CC": []any{"order.created"}}, Body: []byte(body)})
		})
		if body == "final" {
			s.replayBilling(1)
		}
		s.kill()
		assert.Equal(t, body, string(s.take("dead")[0].Body))
	}
}

func TestReplayThatCannotKeepTheKeySaysSo(t *testing.T) {
	t.Parallel()
	s := newShop(t, nil)
	s.leaveRetry(t, s.url, nil, func() { s.publish("shop", "order.created", amqp.Publishing{Body: []byte("final")}) })
	fixture.WaitForCount(t, s.url, "billing.failed", 1)
	url := fixture.AsUser(t, s.url, "^billing", `^amq\.default$`, "^billing")
	result, err := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(url) }).ReplayFailed(testwait.Context(t), "billing", nil)
	require.NoError(t, err)
	assert.Equal(t, 1, result.Done)
	assert.Contains(t, strings.Join(result.Unseen, "\n"), "dead-letter exchange of queue billing")
	assert.Equal(t, "order.created", s.ladder.ParseDelivery(s.next(fixture.ChannelOn(t, s.conn), "billing")).RoutingKey)
}

func TestBindingsThatCatchOrKeepKeys(t *testing.T) {
	t.Parallel()
	// No retry within an hour waits in a level of this ladder, so it can carry "order.1".
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 2, Unit: 2 * time.Hour})
	s.routeTo("shop", "topic", "order.*", "billing", amqp.Table{"x-dead-letter-exchange": "shop.dead"})
	s.routeTo("shop.dead", "topic", "order.*", "dead", nil)
	for _, at := range []*site{s, s.beside(ladder.Config{Name: "other", Levels: 3})} {
		require.NoError(t, at.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: "billing"}))
	}
	s.do(func(ch *amqp.Channel) error {
		return ch.QueueBind(boundQueue, "#.created", s.ladder.DeliveryExchange(), false, nil)
	})
	_, report := s.reports(ops.DestinationOverlap, "", "another queue's retry")
	for _, found := range report.Findings {
		assert.NotEqual(t, ops.DeadLetterKeyLost, found.Code, found.Problem)
	}
}

var setsPolicy = regexp.MustCompile(`rabbitmqctl set_policy -p \S+ --priority (\d+) --apply-to queues (\S+) '(.+?)' '(.+)'`)

// setPrintedPolicy sets the policy in a finding's remedy, and waits until the finding is gone.
func (s *site) setPrintedPolicy(found ops.Finding) (definition map[string]any) {
	s.Helper()
	command := setsPolicy.FindStringSubmatch(found.Remedy)
	require.NotNil(s, command, found.Remedy)
	require.NoError(s, json.Unmarshal([]byte(command[4]), &definition))
	priority, err := strconv.Atoi(command[1])
	require.NoError(s, err)
	s.putPolicy(command[2], command[3], priority, definition)
	s.until("the finding is gone", func() bool {
		return !slices.ContainsFunc(s.inspect().Findings, func(f ops.Finding) bool { return f.Code == found.Code })
	})
	return definition
}

func TestDeadLetterAmongThoseOfAnotherQueueIsReported(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"classic", "quorum"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 3, Unit: 20 * time.Millisecond})
			s.routeTo("rest", "fanout", "", "rest", nil)
			s.do(func(ch *amqp.Channel) error {
				return ch.ExchangeDeclare("dead", "topic", true, false, false, false, amqp.Table{"alternate-exchange": "rest"})
			})
			s.putPolicy("dead", "^(audit|billing)$", 3, map[string]any{"dead-letter-exchange": "dead"})
			bindDead := func(queue, key string) {
				s.durableQueue(queue, nil)
				s.do(func(ch *amqp.Channel) error { return ch.QueueBind(queue, key, "dead", false, nil) })
			}
			for _, queue := range []string{"audit", "billing"} {
				s.durableQueue(queue, amqp.Table{"x-queue-type": kind})
				s.do(func(ch *amqp.Channel) error { return s.ladder.Bind(fixture.Unhurried(t), ch, queue, "billing") })
				bindDead(queue+".dead", queue)
			}
			found := s.findsSaying(ops.DeadLetterMisrouted, "queue audit", "billing.dead")
			assert.Equal(t, ops.Error, found.Severity)

			p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url)})
			reaches := func(queues ...string) {
				t.Helper()
				require.NoError(t, p.Publish(testwait.Context(t), "billing", amqp.Publishing{}))
				s.do(func(ch *amqp.Channel) error {
					require.NoError(t, s.next(ch, "audit").Reject(false))
					for _, queue := range queues {
						require.NoError(t, s.next(ch, queue).Ack(false))
					}
					return nil
				})
				for _, queue := range []string{"rest", "audit.dead", "billing.dead"} {
					assert.Empty(t, s.take(queue), queue)
				}
			}
			reaches("billing.dead") // instead of the alternate exchange
			bindDead("by-ladder-key", "*.*.*.billing")
			reaches("billing.dead", "by-ladder-key")
			s.setPrintedPolicy(found)
			reaches("audit.dead")
		})
	}
}

func TestRetryWithoutItsKeyIsReported(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		destinations []string
		says         string
	}{
		"a destination": {[]string{"order.1"}, `their destination as a key, but not one such as "order.1"`},
		"a bit":         {nil, `not one such as "order.1"`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 3, Unit: 20 * time.Millisecond})
			s.routeTo("shop", "topic", "order.*", "billing", amqp.Table{"x-dead-letter-exchange": "shop.dead"})
			s.routeTo("shop.dead", "topic", "order.*", "dead", nil)
			s.putPolicy("limit", "^billing$", 3, map[string]any{"max-length": 100})
			log := s.leaveRetry(t, s.url, c.destinations, func() { s.publish("shop", "order.1", amqp.Publishing{}) })
			assert.Equal(t, 1, strings.Count(log, "give the queue a policy with dead-letter-routing-key"), log)

			found := s.findsSaying(ops.DeadLetterKeyLost, "queue billing", c.says)
			assert.Equal(t, ops.Error, found.Severity)
			assert.Contains(t, s.setPrintedPolicy(found), "max-length", "the queue keeps the rest of its policy")
			s.kill()
		})
	}
}

// The queue has no Consumer, and so no retries. Its own loop would reject messages.
func TestDestinationWithoutADeadLetterBindingIsReported(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 3, Unit: 20 * time.Millisecond})
	s.routeTo("shop", "topic", "invoice", "billing", amqp.Table{"x-dead-letter-exchange": "shop.dead"})
	s.routeTo("shop.dead", "direct", "order", "dead", nil)
	s.do(func(ch *amqp.Channel) error { return s.ladder.Bind(fixture.Unhurried(t), ch, "billing", "invoice") })
	s.findsSaying(ops.DeadLetterKeyLost, "queue billing", `no binding matches "invoice"`)

	s.do(func(ch *amqp.Channel) error { return ch.QueueBind("dead", "invoice", "shop.dead", false, nil) })
	s.until("the finding is gone", func() bool {
		return !slices.ContainsFunc(s.inspect().Findings, func(f ops.Finding) bool { return f.Code == ops.DeadLetterKeyLost })
	})
}

// TestTopicPermissionsDoNotStopRetries allows only the ladder's keys.
func TestTopicPermissionsDoNotStopRetries(t *testing.T) {
	t.Parallel()
	s := newShop(t, nil)
	user, url := s.as("consumer", "")
	exchanges := append(fixture.HoldingExchanges(t, s.ladder, s.url), s.ladder.DeliveryExchange())
	for level := range s.ladder.Config().Levels {
		exchanges = append(exchanges, s.ladder.Level(level))
	}
	for _, exchange := range exchanges {
		require.NoError(t, s.broker.PermitTopics(testwait.Context(t), user, s.vhost, exchange, "ladder-retry|#", ".*"))
	}
	var log fixture.LockedBuffer
	connection := fixture.ConnectionTo(url)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	seen, _ := s.failing(t, "billing", connection)
	s.publish("shop", "order.created", amqp.Publishing{})
	for attempt := 1; attempt <= 2; attempt++ {
		d := fixture.Receive(t, seen)
		assert.Equal(t, []any{attempt, "order.created"}, []any{d.Attempt, d.RoutingKey})
	}
	fixture.WaitForCount(t, s.url, "billing.failed", 1)
	if version.AtLeast(s.broker.Version(), 4, 0, 3) { // earlier versions check only the first key
		assert.Eventually(t, func() bool { return strings.Contains(log.String(), "a topic permission keeps retries") }, testwait.Limit, 50*time.Millisecond)
	}
}
