package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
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
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// A mishapFixture is a ladder of one level with a journal. Its queue "mailer" is bound to "mail".
type mishapFixture struct {
	journalFixture
	ladder *ladder.Ladder
	log    fixture.LockedBuffer
}

func newMishapFixture(t *testing.T, unit time.Duration) *mishapFixture {
	t.Helper()
	l, err := ladder.New(ladder.Config{Levels: 1, Unit: unit, Journal: true})
	require.NoError(t, err)
	s := &mishapFixture{journalFixture: newJournalFixture(t, "--queue-type=quorum", "--unit="+unit.String()), ladder: l}
	brokertest.UseLevels(t, s.address)
	s.do("declare --consumer mailer=mail")
	return s
}

func (s *mishapFixture) connection(address string) *ladder.Connection {
	c := fixture.Patient(address)
	c.Logger = slog.New(slog.NewTextHandler(&s.log, nil))
	return c
}

// consume starts a consumer of "mailer" whose handler always returns result.
func (s *mishapFixture) consume(config ladder.ConsumerConfig, result error) {
	s.Helper()
	config.Connection, config.Queue = s.connection(s.address), "mailer"
	config.Retry = ladder.FixedSteps{s.ladder.Config().Unit}
	fixture.Start(s.T, s.ladder, config, func(context.Context, *ladder.Delivery) error { return result })
}

// send publishes n messages to "mail" with the shortest delay.
func (s *mishapFixture) send(n int) {
	s.Helper()
	route, err := s.ladder.Route(s.ladder.Config().Unit, "mail")
	require.NoError(s, err)
	ch := channel(s.T, s.address)
	for range n {
		require.NoError(s, ch.PublishWithContext(s.Context(), route.Exchange, route.Key, false, false, amqp.Publishing{}))
	}
}

func (s *mishapFixture) setPolicy(pattern string, definition map[string]any) {
	s.Helper()
	policy := brokertest.Policy{Pattern: pattern, ApplyTo: "queues", Definition: definition}
	require.NoError(s, brokertest.For(s.T).Broker.SetPolicy(s.Context(), fixture.VHostOf(s.T, s.address), "mishap", policy))
}

// addDatabase makes "status" check the timers of a new schema.
func (s *mishapFixture) addDatabase() *timerFixture {
	s.Helper()
	db := newTimerFixture(s.T)
	s.flags = slices.Concat(s.flags, []string{"--database", db.url, "--schema", db.schema})
	return db
}

func (s *mishapFixture) status() (shown statusJSON) {
	s.Helper()
	r := s.try("status -o json")
	require.NoError(s, json.Unmarshal([]byte(r.out), &shown), r.err)
	return shown
}

func (s *mishapFixture) awaitLog(text string) {
	s.Helper()
	require.True(s, testwait.Poll(limit, func() bool { return strings.Contains(s.log.String(), text) }), "%s", &s.log)
}

func TestStatusNamesMishaps(t *testing.T) {
	t.Parallel()
	refused := errors.New("refused")
	for name, c := range map[string]struct {
		code       ops.Code
		says, logs string
		cause      func(s *mishapFixture)
	}{
		"attempts run out": {
			code: "failed-not-empty", says: "Consumers have given up on 1 message.", logs: "handler failed, message goes to the failed queue",
			cause: func(s *mishapFixture) {
				s.consume(ladder.ConsumerConfig{}, refused)
				s.send(1)
			},
		},
		"provider is down": {
			code: "holding-back", says: "mailer has been holding back since", logs: "a dependency is unavailable, consumer holds back",
			cause: func(s *mishapFixture) {
				s.consume(ladder.ConsumerConfig{}, ladder.UnavailableFor(refused, time.Hour))
				s.send(1)
			},
		},
		"customer is down": {
			code: "keys-held", says: `mailer holds back 1 key: "acme"`, logs: "a key is unavailable, its messages wait in the ladder",
			cause: func(s *mishapFixture) {
				s.consume(ladder.ConsumerConfig{Key: func(*ladder.Delivery) string { return "acme" }}, ladder.UnavailableFor(refused, time.Hour))
				s.send(1)
			},
		},
		"queue is full": {
			code: "entry-stuck", says: "queue mailer: It is full",
			cause: func(s *mishapFixture) {
				s.setPolicy("^mailer$", map[string]any{"max-length": 1, "overflow": "reject-publish"})
				s.send(100)
			},
		},
		"level is deleted": {
			code: "queue-missing", says: "level-00: It does not exist. The messages that were in it are lost.",
			cause: func(s *mishapFixture) {
				_, err := channel(s.T, s.address).QueueDelete(s.ladder.Level(0), false, false, false)
				require.NoError(s, err)
			},
		},
		"levels have a TTL policy": {
			code: "policy-ttl", says: "Messages leave these levels early.",
			cause: func(s *mishapFixture) { s.setPolicy(`\.level-\d+$`, map[string]any{"message-ttl": 10}) },
		},
		"exchange is deleted": {
			code: "exchange-missing", says: "exchange events: It does not exist.",
			cause: func(s *mishapFixture) {
				ch := channel(s.T, s.address)
				require.NoError(s, ch.ExchangeDeclare("events", "topic", true, false, false, false, nil))
				s.do("declare --exchange events")
				require.NoError(s, ch.ExchangeDelete("events", false, false))
			},
		},
		"queue is paused": {
			code: "queue-paused", says: "mailer is paused",
			cause: func(s *mishapFixture) { s.do("pause mailer") },
		},
		"relay has stopped": {
			code: "timers-overdue", says: "A timer or schedule is overdue by 2h",
			cause: func(s *mishapFixture) {
				db := s.addDatabase()
				db.repeat("mail", "digest")
				db.exec(`UPDATE ladder.recurring SET next = now() - interval '2 h'`)
			},
		},
		"timer is unsendable": {
			code: "timers-unsendable", says: "Relays have given up on 1 unsendable timer.",
			cause: func(s *mishapFixture) { s.addDatabase().leaving("mail", "order-17", never, 1) },
		},
		"schedule is paused": {
			code: "schedules-paused", says: "1 paused schedule missed a run.",
			cause: func(s *mishapFixture) {
				db := s.addDatabase()
				db.repeat("mail", "digest")
				db.exec(`UPDATE ladder.recurring SET next = now() - interval '2 h', paused = true`)
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newMishapFixture(t, 100*time.Millisecond)
			c.cause(s)
			assert.Equal(t, exitNegative, s.awaitOutput("status", c.says).code)
			eventually(t, func() bool { return hasFinding(s.status().Problems, c.code) })
			s.awaitLog(c.logs)
		})
	}
}

// This test is slow because a trend needs several samples of the broker's statistics.
func TestFaultStatusNamesSlowConsumers(t *testing.T) {
	t.Parallel()
	s := newMishapFixture(t, 100*time.Millisecond)
	config := ladder.ConsumerConfig{Connection: s.connection(s.address), Queue: "mailer", Concurrency: 1}
	fixture.Start(t, s.ladder, config, func(context.Context, *ladder.Delivery) error { time.Sleep(time.Second / 2); return nil })
	ch := channel(t, s.address)
	eventually(t, func() bool {
		for range 50 {
			require.NoError(t, ch.PublishWithContext(t.Context(), "", "mailer", false, false, amqp.Publishing{}))
		}
		return hasFinding(s.status().Problems, "falling-behind") && strings.Contains(s.try("status").out, "mailer is falling behind")
	})
}

func TestStatusCannotSeeAPurge(t *testing.T) {
	t.Parallel()
	s := newMishapFixture(t, time.Hour)
	s.send(3)
	eventually(t, func() bool { return s.status().Delayed == 3 })
	_, err := channel(t, s.address).QueuePurge(s.ladder.Level(0), false)
	require.NoError(t, err)
	eventually(t, func() bool { return s.status().Delayed == 0 })
	assert.Empty(t, s.status().Problems)
}

func TestStatusAndLogSayWhyConnectingFails(t *testing.T) {
	t.Parallel()
	s := newMishapFixture(t, time.Hour)
	proxy, unreachable := brokertest.Proxied(t, s.address)
	proxy.Refuse()
	mistyped, err := amqp.ParseURI(s.address)
	require.NoError(t, err)
	mistyped.Password = "mistyped"
	for _, c := range []struct {
		address, says, level string
		code                 int
	}{
		{unreachable, "the broker cannot be reached", "WARN", exitUnreachable},
		{mistyped.String(), "username or password not allowed", "ERROR", exitFailed},
	} {
		r := command(t, "status", "--url", c.address, patient)
		assert.Equal(t, c.code, r.code)
		assert.Contains(t, r.err, c.says)
		fixture.Connecting(t, s.ladder, ladder.PublisherConfig{Connection: s.connection(c.address)})
		s.awaitLog(c.level + ` msg="ladder: connecting failed, retrying"`)
	}
}
