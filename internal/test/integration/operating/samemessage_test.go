package operating_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// login returns the user of the site's connection.
func (s *site) login() string {
	s.Helper()
	uri, err := amqp.ParseURI(s.url)
	require.NoError(s, err)
	return uri.Username
}

// unchanging returns what docs/reference/consumers.md promises to be the same at every attempt.
func unchanging(d *ladder.Delivery) ladder.Delivery {
	same := ladder.Delivery{Delivery: d.Delivery, Destination: d.Destination, Deaths: d.Deaths}
	same.Acknowledger, same.ConsumerTag, same.DeliveryTag, same.MessageCount, same.Redelivered = nil, "", 0, 0, false
	same.Expiration, same.DeliveryMode = "", 0
	same.Headers = maps.Clone(d.Headers)
	maps.DeleteFunc(same.Headers, func(name string, _ any) bool { return strings.HasPrefix(name, "ladder-") || name == "CC" })
	return same
}

func randomText(r *rand.Rand) string {
	texts := []string{"", "", "a", "0", "amqp-1.0", "grüße 世界", "\xff\x00", strings.Repeat("long ", 51)}
	return texts[r.IntN(len(texts))]
}

func randomValue(r *rand.Rand, depth int) any {
	values := []any{
		nil, r.IntN(2) == 0, int8(-3), byte(200), int16(-300), r.Int32(), r.Int64(), r.Float32(), r.Float64(), randomText(r),
	}
	values = append(values, []byte{0, 1, 255}, time.Unix(r.Int64N(1<<32), 0), amqp.Decimal{Scale: 2, Value: r.Int32()})
	if depth > 0 {
		values = append(values, []any{randomValue(r, depth-1), randomValue(r, depth-1)}, amqp.Table{"inner": randomValue(r, depth-1)})
	}
	return values[r.IntN(len(values))]
}

func randomMessage(r *rand.Rand, number int, user string) amqp.Publishing {
	pick := func(texts ...string) string { return texts[r.IntN(len(texts))] }
	msg := amqp.Publishing{
		Headers: amqp.Table{}, Body: []byte(strconv.Itoa(number)), ContentType: randomText(r), ContentEncoding: randomText(r),
		CorrelationId: randomText(r), ReplyTo: randomText(r), MessageId: randomText(r), Type: randomText(r), AppId: randomText(r),
		UserId: pick("", user), Expiration: pick("", "3600000"), Priority: uint8(r.IntN(3) * 5), DeliveryMode: uint8(r.IntN(3)),
	}
	if r.IntN(2) == 0 {
		msg.Timestamp = time.Unix(1+r.Int64N(1<<32), 0)
	}
	for range r.IntN(6) {
		msg.Headers[pick("traceparent", "x-tenant", "x-stream-filter-value", "größe", "ladder", "a.b")] = randomValue(r, 2)
	}
	if r.IntN(5) == 0 {
		msg.Headers["CC"] = []any{"copy"}
	}
	return msg
}

// TestMessagesComeBackAsTheyLeft sends random messages through a retry, the failed queue, a list, a
// replay and another retry. Some have been dead-lettered before, and some come from another user.
func TestMessagesComeBackAsTheyLeft(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	const n, seed = 150, 2026
	s := newShop(t, nil)
	s.routeTo("early", "fanout", "", "waiting", amqp.Table{"x-message-ttl": int64(0), "x-dead-letter-exchange": "shop"})
	_, url := s.as("consumer", "")
	seen, _ := s.failing(t, "billing", fixture.ConnectionTo(url))
	r, ch := rand.New(rand.NewPCG(seed, 0)), fixture.ChannelOn(t, s.conn)
	for number := range n {
		keys := []string{"order.created", "", "billing", "inbox", "1.0.1.0." + boundDestination, "order.1", "größe.*", strings.Repeat("k", 255)}
		exchange, key := []string{"shop", "shop", "early", ""}[r.IntN(4)], keys[r.IntN(len(keys))]
		if exchange == "" {
			key = "billing"
		}
		require.NoError(t, ch.Publish(exchange, key, false, false, randomMessage(r, number, s.login())))
	}

	first := map[string]ladder.Delivery{}
	twice := func() {
		attempts := map[string]int{}
		for range 2 * n {
			d := fixture.Receive(t, seen)
			number := string(d.Body)
			attempts[number]++
			require.Equal(t, attempts[number], d.Attempt, "message %s", number)
			if _, known := first[number]; !known {
				first[number] = unchanging(d)
			}
			require.Equal(t, first[number], unchanging(d), "message %s, attempt %d", number, d.Attempt)
		}
	}
	twice()
	fixture.WaitForCount(t, s.url, "billing.failed", n)
	listed, err := s.operator.ListFailed(testwait.Context(t), "billing", n)
	require.NoError(t, err)
	require.Len(t, listed, n)
	for _, d := range listed {
		want := first[string(d.Body)]
		assert.Equal(t, []any{want.Exchange, want.RoutingKey, want.Deaths}, []any{d.Exchange, d.RoutingKey, d.Deaths})
		if want.UserId != "" {
			assert.Contains(t, fmt.Sprint(d.Headers), want.UserId)
		}
	}
	s.replayBilling(n)
	twice()

	assert.Zero(t, fixture.MessageCount(t, s.url, boundQueue), "a first routing key has led a message to another queue")
	assert.Zero(t, fixture.MessageCount(t, s.url, s.ladder.ParkingQueue()))
	assert.False(t, slices.ContainsFunc(s.exchanges(), func(name string) bool { return strings.Contains(name, "replay") }), "the replay has left its exchange")
	var users, deaths int
	for _, d := range first {
		users, deaths = users+min(len(d.UserId), 1), deaths+len(d.Deaths)
	}
	assert.Greater(t, min(users, deaths), n/10)
}

func TestHandlerLearnsWhereAMessageDied(t *testing.T) {
	t.Parallel()
	s := newShop(t, amqp.Table{"x-dead-letter-exchange": "shop.dead"})
	s.routeTo("shop.dead", "topic", "order.*", "dead", nil)
	s.publish("shop", "order.created", amqp.Publishing{})
	require.NoError(t, s.next(fixture.ChannelOn(t, s.conn), "billing").Reject(false))
	seen, _ := s.failing(t, "dead", fixture.ConnectionTo(s.url))
	for range 2 {
		d := fixture.Receive(t, seen)
		require.Len(t, d.Deaths, 1)
		assert.WithinDuration(t, time.Now(), d.Deaths[0].Time, time.Hour)
		assert.Equal(t, ladder.Death{
			Queue: "billing", Reason: "rejected", Exchange: "shop", RoutingKeys: []string{"order.created"}, Count: 1, Time: d.Deaths[0].Time,
		}, d.Deaths[0])
		assert.Equal(t, "shop.dead", d.Exchange)
		assert.NotContains(t, d.Headers, "x-death")
	}
}

// TestDeadLetteredIntoTheFailedQueue lets RabbitMQ move a message there, as a delivery limit does.
func TestDeadLetteredIntoTheFailedQueue(t *testing.T) {
	t.Parallel()
	s := newShop(t, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "billing.failed"})
	_, stop := s.failing(t, "billing", fixture.ConnectionTo(s.url))
	require.NoError(t, stop())
	s.publish("shop", "order.created", amqp.Publishing{})
	require.NoError(t, s.next(fixture.ChannelOn(t, s.conn), "billing").Reject(false))
	fixture.WaitForCount(t, s.url, "billing.failed", 1)
	listed, err := s.operator.ListFailed(testwait.Context(t), "billing", 1)
	require.NoError(t, err)
	require.Len(t, listed, 1)
	require.Len(t, listed[0].Deaths, 1)
	assert.Equal(t, "rejected", listed[0].Deaths[0].Reason)
	s.replayBilling(1)
	seen, _ := s.failing(t, "billing", fixture.ConnectionTo(s.url))
	for _, d := range []*ladder.Delivery{listed[0], fixture.Receive(t, seen)} {
		assert.Equal(t, []string{"shop", "order.created", "order.created"}, []string{d.Exchange, d.RoutingKey, d.Destination})
	}
}

func TestUserCannotBeForged(t *testing.T) {
	t.Parallel()
	s := newShop(t, nil)
	_, url := s.as("consumer", "")
	var log fixture.LockedBuffer
	connection := fixture.ConnectionTo(url)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	seen, _ := s.failing(t, "billing", connection)
	s.publish("shop", "payment.made", amqp.Publishing{UserId: s.login(), Headers: amqp.Table{"to": "alice"}, Body: []byte("10 euros")})
	for range 2 {
		require.Equal(t, s.login(), fixture.Receive(t, seen).UserId)
	}
	stored := s.next(fixture.ChannelOn(t, s.conn), "billing.failed")
	require.Empty(t, stored.UserId, "other programs must not take the consumer for the sender")

	_, url = s.as("forger", "")
	forger := fixture.OpenChannel(t, url)
	retry, err := s.ladder.Route(0, s.ladder.RetryDestination("billing"))
	require.NoError(t, err)
	for name, change := range map[string]func(msg *amqp.Publishing, origin amqp.Table){
		"body":   func(msg *amqp.Publishing, _ amqp.Table) { msg.Body = []byte("1000 euros") },
		"header": func(msg *amqp.Publishing, _ amqp.Table) { msg.Headers["to"] = "mallory" },
		"ID":     func(msg *amqp.Publishing, _ amqp.Table) { msg.MessageId = "another" },
		"user":   func(_ *amqp.Publishing, origin amqp.Table) { origin["user"] = "admin" },
		"proof":  func(_ *amqp.Publishing, origin amqp.Table) { delete(origin, "proof") },
		"key":    func(_ *amqp.Publishing, origin amqp.Table) { origin["routing-key"] = "payment.refunded" },
	} {
		for _, to := range []ladder.Route{{Key: "billing"}, {Exchange: "shop", Key: "payment.made"}, retry} {
			msg := amqp.Publishing{MessageId: stored.MessageId, Headers: maps.Clone(stored.Headers), Body: stored.Body}
			origin, _ := stored.Headers["ladder.origin"].(amqp.Table)
			origin = maps.Clone(origin)
			msg.Headers["ladder.origin"], msg.Headers[ladder.HeaderAttempt] = origin, int64(1)
			change(&msg, origin)
			require.NoError(t, forger.Publish(to.Exchange, to.Key, false, false, msg))
			for range 2 { // the consumer must not sign the claim when it retries the message
				d := fixture.Receive(t, seen)
				assert.Empty(t, d.UserId, "another %s, through %q", name, to.Exchange)
				assert.NotContains(t, d.Headers, "ladder.origin")
			}
		}
	}
	assert.Equal(t, 1, strings.Count(log.String(), "without its UserId"))
}

// Each consumer fails the message, and the next one gets it after a replay.
func TestSigningKeyOutlastsAPassword(t *testing.T) {
	t.Parallel()
	s := newShop(t, nil)
	_, old := s.as("old", "")
	_, rotated := s.as("rotated", "")
	s.publish("shop", "payment.made", amqp.Publishing{UserId: s.login()})
	const key = "a key of 16 bytes or more"
	for _, c := range []struct{ what, url, key, want string }{
		{"as published", old, "", s.login()},
		{"signed with the password", old, key, s.login()},
		{"signed with the key", rotated, key, s.login()},
		{"signed with another key", rotated, key + ", but another", ""},
	} {
		users := make(chan string, 1)
		config := ladder.ConsumerConfig{Connection: fixture.Patient(c.url), Queue: "billing", SigningKey: c.key}
		stop := fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
			users <- d.UserId
			return ladder.Permanent(fixture.ErrTest)
		})
		assert.Equal(t, c.want, fixture.Receive(t, users), c.what)
		fixture.WaitForCount(t, s.url, "billing.failed", 1)
		require.NoError(t, stop())
		s.replayBilling(1)
	}
	_, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: fixture.Patient(old), Queue: "billing", SigningKey: "secret"})
	require.EqualError(t, err, "ladder: invalid configuration: SigningKey of 6 bytes: must have at least 16")
}

// TestImpersonatorKeepsTheUser has consumers without a common password.
func TestImpersonatorKeepsTheUser(t *testing.T) {
	t.Parallel()
	s := newShop(t, nil)
	user, url := s.as("consumer", "impersonator")
	connection := fixture.ConnectionTo(url)
	connection.SASL = func(context.Context) ([]amqp.Authentication, error) {
		return []amqp.Authentication{&amqp.PlainAuth{Username: user, Password: "secret of consumer"}}, nil
	}
	seen, _ := s.failing(t, "billing", connection)
	s.publish("shop", "payment.made", amqp.Publishing{UserId: s.login()})
	for range 2 {
		assert.Equal(t, s.login(), fixture.Receive(t, seen).UserId)
	}
	assert.Equal(t, s.login(), s.next(fixture.ChannelOn(t, s.conn), "billing.failed").UserId)
}

func TestForwardedHeadersStartAnew(t *testing.T) {
	t.Parallel()
	s := newShop(t, nil)
	seen, _ := s.failing(t, "shipping", fixture.ConnectionTo(s.url))
	ch := fixture.ChannelOn(t, s.conn)
	var once sync.Once
	config := ladder.ConsumerConfig{Connection: fixture.ConnectionTo(s.url), Queue: "billing", Retry: ladder.FixedSteps{10 * time.Millisecond}}
	fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) (err error) {
		if d.Attempt == 1 {
			return fixture.ErrTest
		}
		assert.Equal(t, int64(2), d.Headers[ladder.HeaderAttempt], "programs read these headers")
		assert.Equal(t, "order.created", d.Headers[ladder.HeaderDestination])
		once.Do(func() { err = ch.Publish("", "shipping", false, false, amqp.Publishing{Headers: d.Headers}) })
		return err
	})
	s.publish("shop", "order.created", amqp.Publishing{Headers: amqp.Table{"traceparent": "00-17"}})
	d := fixture.Receive(t, seen)
	assert.Equal(t, amqp.Table{"traceparent": "00-17"}, d.Headers)
	assert.Equal(t, []any{1, "shipping", "", true}, []any{d.Attempt, d.Destination, d.Exchange, d.NotBefore.IsZero()})
	assert.Nil(t, d.Failure)
	assert.Equal(t, 2, fixture.Receive(t, seen).Attempt)
}

func TestForwardedMessageIsReplayedWhereItFailed(t *testing.T) {
	t.Parallel()
	s := newShop(t, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "billing.failed"})
	s.durableQueue("billing.failed", nil)
	s.publish("", "billing", amqp.Publishing{Headers: amqp.Table{ladder.HeaderFailureQueue: boundQueue, "ladder-handled-in": boundQueue}})
	require.NoError(t, s.next(fixture.ChannelOn(t, s.conn), "billing").Reject(false))
	s.replayBilling(1)
	fixture.WaitForCount(t, s.url, "billing", 1)
}
