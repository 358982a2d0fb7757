package main

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/timer"
)

// The tests in this file follow the recipes of docs/changes.md, and read their commands from it.

func TestChangeAddsADestination(t *testing.T) {
	t.Parallel()
	s := newChangingService(t, shortLadder)
	stopPublisher := s.publish("refund")
	s.awaitLength(s.ladder.ParkingQueue(), 3)
	s.replica(mailerOf("refund"))
	s.awaitTraffic()
	replay := s.recipe("Add a destination")[0]
	s.follow(replay)
	stopPublisher()
	s.awaitAll(replay)
}

func TestChangeAddsADestinationDuringARollout(t *testing.T) {
	t.Parallel()
	s := newChangingService(t, shortLadder)
	stopOld := s.replica(mailerOf("reminder"))
	s.replica(mailerOf("reminder", "refund"))
	stopPublisher := s.publish("refund")
	s.awaitTraffic()
	stopOld()
	s.awaitTraffic()
	stopPublisher()
	require.Zero(t, s.length(channel(t, s.address), "mailer.failed"))
	s.awaitAll()
}

func TestChangeRemovesADestination(t *testing.T) {
	t.Parallel()
	s := newChangingService(t, shortLadder)
	config := mailerOf("reminder", "notice")
	config.Retry = ladder.FixedSteps{1600 * time.Millisecond} // outlasts the binding
	stop := s.replica(config)
	db := s.withTimers()
	_, err := db.timers.Schedule(t.Context(), db.pool, timer.Timer{Destination: "reminder", Key: "order:1", Delay: time.Hour})
	require.NoError(t, err)
	stopReminders, stopNotices := s.publish("reminder"), s.publish("notice")
	s.awaitTraffic()

	stopReminders()
	s.follow(s.recipe("Remove a destination")[0])
	s.removeReminder(stop)
	stopNotices()
	s.awaitAll()
}

func TestChangeRenamesADestination(t *testing.T) {
	t.Parallel()
	s := newChangingService(t, shortLadder)
	stop := s.replica(mailerOf("reminder"))
	db := s.withTimers()
	stopReminders := s.publish("reminder")
	s.awaitTraffic()

	stop = s.deploy(stop, mailerOf("reminder", "notice"))
	stopNotices := s.publish("notice")
	stopReminders()
	require.NoError(t, pgx.BeginFunc(t.Context(), db.pool, func(tx pgx.Tx) error {
		_, err := db.timers.EndRepeat(t.Context(), tx, "reminder", "weekly")
		require.NoError(t, err)
		_, err = db.timers.Repeat(t.Context(), tx, timer.Recurring{Destination: "notice", Key: "weekly", Cron: "0 0 29 2 *", Body: s.expect("notice", 1, 2)})
		return err
	}))
	_, err := db.timers.RunNow(t.Context(), db.pool, "notice", "weekly")
	require.NoError(t, err)
	eventually(t, func() bool { return !strings.Contains(s.follow(s.recipe("Rename a destination")[0]), "trial:") })
	s.removeReminder(stop)
	stopNotices()
	s.awaitAll()
}

// withAndWithoutIsolation runs a test for both ways in which messages reach a queue.
func withAndWithoutIsolation(t *testing.T, levels int, test func(s *changingService)) {
	t.Helper()
	for _, way := range []string{"default", "isolated"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			s := newChangingService(t, levels)
			if way == "isolated" {
				s.do("isolate", "--all")
			}
			test(s)
		})
	}
}

func TestChangeMovesADestination(t *testing.T) {
	t.Parallel()
	withAndWithoutIsolation(t, shortLadder, func(s *changingService) {
		stop := s.replica(mailerOf("reminder", "refund"))
		stopPublisher := s.publish("refund")
		s.awaitTraffic()

		steps := s.recipe("Move a destination to another service")
		s.deploy(stop, mailerOf("reminder"), "refund")
		s.follow(steps[0])
		s.awaitLength(s.ladder.ParkingQueue(), 3)
		s.replica(ladder.ConsumerConfig{Queue: "billing", Destinations: []string{"refund"}})
		s.awaitTraffic()
		s.follow(steps[1])
		stopPublisher()
		s.awaitAll(steps[1])
	})
}

func TestFaultLongChangeConvertsAQueue(t *testing.T) {
	t.Parallel()
	withAndWithoutIsolation(t, longLadder, func(s *changingService) {
		stopPublisher := s.busyClassicQueue()
		s.emptyAndDelete(20)
		s.replica(mailerOf("reminder"))
		replays := s.recipe("Convert a classic queue to a quorum queue")[0]
		s.follow(replays)
		s.do("failed", "replay", "mailer")
		s.awaitTraffic()
		stopPublisher()
		s.hurry("mailer")
		s.awaitAll(replays)
		s.do("verify", "--no-warnings")
		_, err := channel(s.T, s.address).QueueDeclare("mailer", true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int32(1<<31 - 1)})
		require.NoError(s, err)
	})
}

func TestFaultLongChangeRenamesAQueue(t *testing.T) {
	t.Parallel()
	withAndWithoutIsolation(t, longLadder, func(s *changingService) {
		stopPublisher := s.busyClassicQueue()
		s.emptyAndDelete(20)
		s.replica(ladder.ConsumerConfig{Queue: "notifier", Destinations: []string{"reminder"}})
		block := s.recipe("Rename a queue")[0]
		s.follow(block)
		s.awaitTraffic()
		stopPublisher()
		s.hurry("notifier")
		s.awaitAll(regexp.MustCompile(`.* parking replay .*\n`).FindAllString(block, -1)...)
		s.do("verify", "--no-warnings")
	})
}

// The old queue has a backlog and retries that exist nowhere else, among copies of the new queue's
// messages.
func TestFaultLongChangeRepairsAHastyRename(t *testing.T) {
	t.Parallel()
	withAndWithoutIsolation(t, longLadder, func(s *changingService) {
		const each = 10
		send := func(attempts ...int) (bodies []string) {
			for range each {
				body := s.expect("reminder", attempts...)
				require.NoError(s, s.publisher.Publish(s.Context(), "reminder", amqp.Publishing{Body: body}))
				bodies = append(bodies, string(body))
			}
			return bodies
		}
		config := mailerOf("reminder")
		config.Retry = ladder.FixedSteps{2 * time.Second}
		stop := s.replica(config)
		s.failOne(1, 1)
		s.retryMuchLater()
		retried := send(1, 2)
		s.awaitCalls(retried, 1)
		stop()
		send(1, 2) // the backlog

		s.replica(ladder.ConsumerConfig{Queue: "notifier", Destinations: []string{"reminder"}})
		copied := send(1, 2, 1) // the last attempt is that of the copy in the old queue
		s.awaitCalls(copied, 2)
		s.awaitLength("mailer", 2*each)

		s.emptyAndDelete(0)
		block := s.recipe("Rename a queue")[0]
		s.follow(block)
		send(1, 2)
		s.hurry("notifier")
		s.awaitAll(regexp.MustCompile(`.* parking replay .*\n`).FindAllString(block, -1)...)
		s.do("verify", "--no-warnings")
	})
}

func TestFaultLongChangeRetiresAQueue(t *testing.T) {
	t.Parallel()
	withAndWithoutIsolation(t, shortLadder, func(s *changingService) {
		stop := s.replica(mailerOf("reminder"))
		s.failOne(1)
		stopPublisher := s.publish("reminder")
		s.awaitTraffic()
		stopPublisher()
		s.awaitAll()

		s.replica(ladder.ConsumerConfig{Queue: "billing", Destinations: []string{"refund"}})
		stopPublisher = s.publish("refund")
		stop()
		s.emptyAndDelete(0)
		_, err := channel(s.T, s.address).QueueDelete("mailer.failed", false, false, false)
		require.NoError(s, err)
		eventually(s.T, func() bool { // old statistics can show messages in the entry queue
			return strings.Contains(s.follow(s.recipe("Retire a queue")[0]), s.ladder.EntryQueue("mailer"))
		})
		stopPublisher()
		s.awaitAll()
		s.do("verify", "--no-warnings")
	})
}

// Another virtual host stands for the other broker.
func TestFaultLongChangeMovesToAnotherBroker(t *testing.T) {
	t.Parallel()
	from, to := newChangingService(t, longLadder), newChangingService(t, longLadder)
	to.attemptLog = from.attemptLog
	config := mailerOf("reminder")
	config.Retry = ladder.FixedSteps{2 * time.Second}
	stopOld := from.replica(config)
	from.retryMuchLater()
	stopOldPublisher := from.publish("reminder")
	from.awaitTraffic()

	to.replica(mailerOf("reminder"))
	stopPublisher := to.publish("reminder")
	for i := range 60 {
		delay := time.Duration(i) * 100 * time.Millisecond
		require.NoError(t, from.publisher.PublishDelayed(t.Context(), "reminder", delay, amqp.Publishing{Body: from.expect("reminder", 1, 2)}))
	}
	stopOldPublisher()
	from.follow(from.recipeIn("reference/ladders.md", "Move to another broker")[0], "--to-url", to.address, "--to-management-url", brokertest.For(t).Broker.ManagementURL())
	stopPublisher()
	to.hurry("mailer")
	to.awaitAll()
	stopOld()
}

func TestRetryThatIsReplayedToAnotherQueueLeavesTheList(t *testing.T) {
	t.Parallel()
	s := newChangingService(t, shortLadder)
	s.do("--journal", "declare", "--consumer=mailer=reminder")
	s.do("unbind", "mailer", "ladder-retry.mailer")
	config := s.ladder.Config()
	config.Journal = true
	s.ladder = fixture.MustLadder(t, config)
	s.replica(ladder.ConsumerConfig{Queue: "mailer", Passive: true}, "reminder")
	s.replica(ladder.ConsumerConfig{Queue: "notifier"}, "reminder")
	require.NoError(t, s.publisher.Publish(t.Context(), "reminder", amqp.Publishing{MessageId: "order-17", Body: s.expect("reminder", 1, 2)}))
	isListed := func() bool { return strings.Contains(s.do("retries", "list", "-o", "json").out, "order-17") }
	eventually(t, isListed)
	s.awaitAll("ladder parking replay --destination ladder-retry.mailer --to ladder-retry.notifier")
	eventually(t, func() bool { return !isListed() })
}
