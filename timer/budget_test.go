package timer_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

func TestBudgetWaitsOnlyForLargeMessages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		take, wait := timer.NewPunctualBudget()
		waited := func() time.Duration {
			began := time.Now()
			require.NoError(t, wait(t.Context()))
			return time.Since(began)
		}
		release := take(5 << 20)
		require.Zero(t, waited())
		take(5 << 20)
		time.AfterFunc(time.Millisecond, func() { release(3 << 20) })
		require.Equal(t, time.Millisecond, waited())

		release = take(30 << 20)
		require.Equal(t, time.Second, waited(), "stuck messages count for a limited time")
		require.Zero(t, waited(), "they hold up only one claim")
		release(30 << 20)
		take(10 << 20)
		require.Equal(t, time.Second, waited(), "they are released only once")
	})
}

// A trigger notes how many messages the relay holds after each claim. Another notes the errors of
// unsent rows, because these rows are gone by the end of the test.
func TestRelayHoldsOneClaimOfLargeMessages(t *testing.T) {
	t.Parallel()
	b := newBacklog(t, 0, 0, 0)
	large := timer.Timer{ // neither the bodies nor the headers alone exceed the budget
		Destination: "mail", Body: make([]byte, 10_000), Headers: map[string]string{"trace": strings.Repeat("x", 10_000)},
	}
	for range 2 {
		b.scheduleMany(slices.Repeat([]timer.Timer{large}, 500))
	}
	b.run(`UPDATE ladder.timers SET due = due - interval '1 h';
		CREATE TABLE ladder.claims (held int, at timestamptz);
		CREATE FUNCTION ladder.note() RETURNS trigger LANGUAGE plpgsql
			AS 'BEGIN INSERT INTO ladder.claims SELECT count(*), now() FROM ladder.outbox; RETURN NULL; END';
		CREATE TRIGGER claimed AFTER INSERT ON ladder.outbox EXECUTE FUNCTION ladder.note()`)
	b.run(`CREATE TABLE ladder.errors (error text, at timestamptz);
		CREATE FUNCTION ladder.note_error() RETURNS trigger LANGUAGE plpgsql
			AS 'BEGIN INSERT INTO ladder.errors VALUES (NEW.error, now()); RETURN NULL; END';
		CREATE TRIGGER unsent AFTER UPDATE OF error ON ladder.outbox FOR EACH ROW EXECUTE FUNCTION ladder.note_error()`)
	defer func() {
		if !t.Failed() {
			return
		}
		t.Log("claims:", b.ask(b.pool, `SELECT coalesce(json_agg(claims ORDER BY at), '[]') FROM ladder.claims`))
		t.Log("unsent rows:", b.ask(b.pool, `SELECT coalesce(json_agg(unsent ORDER BY at), '[]')
			FROM (SELECT at, error, count(*) FROM ladder.errors GROUP BY at, error) AS unsent`))
	}()
	b.relay(pacedPublisher(t, b.url, ".mail", 2*time.Millisecond), timer.RelayConfig{})
	b.await(func() bool { return b.count("timers") == 0 }, "the second half is not claimed")
	require.Equal(t, "500", b.ask(b.pool, `SELECT max(held) FROM ladder.claims WHERE at < (SELECT min(at) FROM ladder.claims) + interval '10 s'`))
}

// The large messages fail after ten seconds, and the small ones must be sent before that.
func TestFaultLargeMessagesForADeadQueueHoldUpNoPunctualOnes(t *testing.T) {
	t.Parallel()
	for name, insert := range map[string]string{
		"timers": `INSERT INTO ladder.timers SELECT $1, i::text, now(), gen_random_uuid(), '', '{}', $2 FROM generate_series(1, $3) AS i`,
		"schedules": `INSERT INTO ladder.recurring (destination, key, cron, zone, skip_late, next, content_type, headers, body)
			SELECT $1, i::text, '0 0 29 2 *', 'UTC', '0', now(), '', '{}', $2 FROM generate_series(1, $3) AS i`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, observer := newBacklog(t, 0, 0, 0), newWatcher()
			store := func(destination string, n, size int) {
				_, err := b.pool.Exec(t.Context(), b.inSchema(insert), destination, make([]byte, size), n)
				require.NoError(t, err)
			}
			publisher := pacedPublisher(t, b.url, ".mail", time.Hour)
			require.NoError(t, publisher.Ping(testwait.Context(t)))
			b.relay(publisher, timer.RelayConfig{Observer: observer})
			store("mail", 500, 20_000)
			b.await(func() bool { return b.count("outbox") == 500 }, "nothing is claimed")
			store("other", 1, 0)
			b.await(func() bool { return observer.look(func() bool { return observer.sent["other"] == 1 }) }, "the small message waits")
			require.True(t, observer.look(func() bool { return len(observer.failed) == 0 }), "it has waited for the large ones")
		})
	}
}
