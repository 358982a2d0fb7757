package timer_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// Relays, the broker and the database are killed at random, while the database's clock runs fast.
// In this night, Berlin's clocks go forward and Asunción's go back. The clock then jumps to the
// ends of months, and once past one. The spans that take effect must follow each other without a
// gap or an overlap.
func TestFaultSchedulesSurviveEverything(t *testing.T) {
	t.Parallel()
	const (
		each  = 11
		fast  = 600 // ten minutes a second
		slow  = 30  // while a server restarts, so that a slow machine does not miss the night
		steps = 24
		night = 5 * time.Hour
	)
	database, broker := postgrestest.Private(t), brokertest.Private(t)
	s := withClock(newSiteAt(t, database.URL()), "2021-03-27T23:30Z")
	for _, zone := range []string{"Europe/Berlin", "America/Asuncion"} {
		for _, cron := range []string{"30 2 * * *", "30 23 * * *", "*/5 * * * *", "@hourly", "15,45 23-3 * * *", "@every 7m", "0 0 L * *"} {
			for i := range each {
				s.repeat(timer.Recurring{Key: fmt.Sprint(zone, " ", cron, " ", i), Cron: cron, Zone: zone})
			}
		}
	}
	s.run(`CREATE TABLE ladder.effects (key text, since timestamptz, until timestamptz);
		CREATE TABLE ladder.first AS SELECT key, next FROM ladder.recurring`)
	consume(t, broker.AMQPURL(), func(ctx context.Context, d *ladder.Delivery) error {
		return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
			first, err := s.timers.FirstTime(ctx, tx, d.Queue, d.MessageId)
			if from, until, _ := timer.Span(d); first {
				_, err = tx.Exec(ctx, `INSERT INTO effects VALUES ($1, $2, $3)`, string(d.Body), from, until)
			}
			return err
		})
	})

	relays := []func(){s.startRelay(broker.AMQPURL()), s.startRelay(broker.AMQPURL()), s.startRelay(broker.AMQPURL())}
	defer func() {
		for _, kill := range relays {
			kill()
		}
	}()
	type server interface {
		Kill(ctx context.Context) error
		Start(ctx context.Context) error
	}
	order := rand.Perm(steps)
	victims := map[int]server{order[0]: broker, order[1]: broker, order[2]: database, order[3]: database, order[4]: database}
	const setSpeed = `UPDATE ladder.clock SET at = clock_timestamp(), since = pg_catalog.clock_timestamp(), speed = %d`
	for step := range steps {
		s.run(fmt.Sprintf(setSpeed, fast))
		time.Sleep(night / fast / steps)
		i := rand.IntN(len(relays))
		relays[i]()
		relays[i] = s.startRelay(broker.AMQPURL())
		if victim := victims[step]; victim != nil {
			s.run(fmt.Sprintf(setSpeed, slow))
			require.NoError(t, victim.Kill(t.Context()))
			require.NoError(t, victim.Start(t.Context()))
			s.pool.Reset()
		}
	}
	s.run(fmt.Sprintf(setSpeed, slow))
	until := func(condition, otherwise string) {
		t.Helper()
		require.Eventually(t, func() bool { return s.ask(s.pool, condition) == "true" }, 3*testwait.Limit, 100*time.Millisecond, otherwise)
	}
	until(`SELECT min(next) > '2021-03-28T04:30Z' FROM ladder.recurring`, "schedules have stopped")
	for _, at := range []string{"2021-03-31T12:00Z", "2021-05-02T12:00Z", "2021-05-31T12:00Z"} {
		s.run(`UPDATE ladder.clock SET at = '` + at + `', since = pg_catalog.clock_timestamp()`)
		i := rand.IntN(len(relays))
		relays[i]()
		relays[i] = s.startRelay(broker.AMQPURL())
		until(`SELECT min(next) > '`+at+`' FROM ladder.recurring`, "schedules have stopped")
	}
	s.run(`UPDATE ladder.recurring SET paused = true`)
	awaitAllRuns(s.site, broker)

	require.Equal(t, "0", s.ask(s.pool, `SELECT count(*) FROM (
		SELECT since, lag(until) OVER (PARTITION BY key ORDER BY since) AS previous FROM ladder.effects) AS runs WHERE since <> previous`), "runs overlap")
	for schedule, want := range map[string]string{"Europe/Berlin 30 2 ": "01:30", "America/Asuncion 30 23 ": "02:30"} {
		require.Equal(t, strings.Repeat(want, each), s.ask(s.pool, `SELECT string_agg(to_char(since AT TIME ZONE 'UTC', 'HH24:MI'), '')
			FROM ladder.effects WHERE starts_with(key, '`+schedule+`') AND since < '2021-03-28T12:00Z'`), schedule)
	}
	require.Equal(t, strings.Repeat("03-31 04-30 05-31 ", each), s.ask(s.pool, `SELECT string_agg(to_char(since AT TIME ZONE 'Europe/Berlin', 'MM-DD '), '' ORDER BY key, since)
		FROM ladder.effects WHERE starts_with(key, 'Europe/Berlin 0 0 L')`), "the last days of the months")
	require.Equal(t, "0", s.ask(s.pool, `SELECT max(abs(extract(epoch FROM since - '2023-01-01 00:00+01')::bigint % 420))
		FROM ladder.effects WHERE starts_with(key, 'Europe/Berlin @every 7m')`), "the interval has left its grid")
	t.Log("runs:", s.count("effects"))
}

// awaitAllRuns waits until each run of the paused schedules has had its effect. It waits as long as
// runs arrive, so that a backlog on a busy machine does not count as a loss.
func awaitAllRuns(s *site, broker *brokertest.Broker) {
	s.Helper()
	const gaps = `(SELECT key, next FROM ladder.first UNION SELECT key, until FROM ladder.effects)
		EXCEPT (SELECT key, next FROM ladder.recurring UNION SELECT key, since FROM ladder.effects)`
	complete := func() bool {
		return s.ask(s.pool, `NOT EXISTS (SELECT FROM ladder.outbox) AND NOT EXISTS (`+gaps+`)`) == "true"
	}
	for before, now := -1, s.count("effects"); now > before; before, now = now, s.count("effects") {
		s.Log("runs so far:", now)
		if testwait.Poll(3*testwait.Limit, complete) {
			return
		}
	}
	s.Log(broker.Ctl(testwait.Context(s), "list_queues", "name", "messages", "messages_ready", "messages_unacknowledged", "consumers"))
	s.Log(broker.Log(testwait.Context(s)))
	s.Fatalf("%sruns are missing, and the outbox has %d: %.2000s", brokertest.LostOrEarly, s.count("outbox"),
		s.ask(s.pool, `ARRAY(SELECT gap FROM (`+gaps+`) AS gap ORDER BY next)`))
}
