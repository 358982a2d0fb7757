package timer_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/timer"
)

// event returns a message without a delay.
func event(key, body string) timer.Timer {
	return timer.Timer{Destination: "mail", Key: key, Body: []byte(body)}
}

// bodies returns the bodies of all timers, sorted.
func (s *site) bodies() string {
	s.Helper()
	return s.ask(s.pool, `SELECT coalesce(string_agg(convert_from(body, 'UTF8'), ' ' ORDER BY body), '')
		FROM (SELECT body FROM ladder.timers UNION ALL SELECT body FROM ladder.outbox) AS stored`)
}

// eachWayToStore runs a test with one call for each timer, and with one call for all.
func eachWayToStore(t *testing.T, test func(s *site, store func(timer.DB, ...timer.Timer) []timer.Scheduled)) {
	t.Helper()
	t.Run("Schedule", func(t *testing.T) {
		t.Parallel()
		s := newSite(t)
		test(s, func(db timer.DB, timers ...timer.Timer) (all []timer.Scheduled) {
			for _, one := range timers {
				scheduled, err := s.timers.Schedule(t.Context(), db, one)
				require.NoError(t, err)
				all = append(all, scheduled)
			}
			return all
		})
	})
	t.Run("ScheduleMany", func(t *testing.T) {
		t.Parallel()
		s := newSite(t)
		test(s, func(db timer.DB, timers ...timer.Timer) []timer.Scheduled {
			all, err := s.timers.ScheduleMany(t.Context(), db, timers)
			require.NoError(t, err)
			return all
		})
	})
}

func TestUndelayedMessageReplacesButIsNeverReplaced(t *testing.T) {
	t.Parallel()
	eachWayToStore(t, func(s *site, store func(timer.DB, ...timer.Timer) []timer.Scheduled) {
		reminder := timer.Timer{Destination: "mail", Key: "order:1", Delay: time.Hour, Body: []byte("reminder")}
		store(s.pool, reminder)
		all := store(s.pool, event("order:1", "a"), event("order:1", "b"))
		all = append(all, store(s.pool, event("order:1", "c"), reminder)...)
		require.Equal(s, "a b c reminder", s.bodies())

		wantKeys := map[string]string{all[3].MessageID: "order:1"}
		for i, scheduled := range all {
			require.Equal(s, "order:1", scheduled.Key)
			require.Equal(s, i == 0, scheduled.Replaced, "call %d", i)
			require.False(s, scheduled.Kept)
			if i < 3 {
				wantKeys[scheduled.MessageID] = "order:1@" + scheduled.MessageID
			}
		}
		keys := map[string]string{}
		for _, e := range s.list("mail", timer.ListOptions{}) {
			keys[e.MessageID] = e.Key
		}
		require.Equal(s, wantKeys, keys)

		require.Equal(s, timer.Cancelled, s.cancel("mail", "order:1"))
		require.Equal(s, "a b c", s.bodies())
		require.Equal(s, timer.Changes{Changed: 3}, s.cancelAll("order:"))
	})
}

func TestMessagesWithOneKeyArriveInOrder(t *testing.T) {
	t.Parallel()
	eachWayToStore(t, func(s *site, store func(timer.DB, ...timer.Timer) []timer.Scheduled) {
		b := backlog{site: s, url: brokertest.VHost(s), total: 300}
		b.channel = bindQueue(s, b.url)
		var events []timer.Timer
		for i := range b.total {
			events = append(events, event("order:1", fmt.Sprint(i)))
		}
		tx := s.openTx()
		store(tx, events[:100]...)
		store(tx, events[100:]...)
		require.NoError(s, tx.Commit(s.Context()))
		stop := s.relay(newPublisher(s, b.url), timer.RelayConfig{})
		b.awaitEmpty()
		stop()
		b.requireOnceAndInOrder()
	})
}

func TestUndelayedMessageIsKeptInAnyState(t *testing.T) {
	t.Parallel()
	eachWayToStore(t, func(s *site, store func(timer.DB, ...timer.Timer) []timer.Scheduled) {
		store(s.pool, event("unsendable:", "a"))
		s.claim(1)
		s.run(`UPDATE ladder.outbox SET retry_at = '-infinity'`)
		store(s.pool, event("moved:", "b"))
		s.moveAll("moved:", time.Hour)
		tx := s.openTx()
		store(tx, keyed(0, numberedKeys("filler:", 500)...)...)
		store(tx, event("beyond the group:", "c"))
		require.NoError(s, tx.Commit(s.Context()))
		s.cancelAll("filler:")

		for _, scheduled := range store(s.pool, event("unsendable:", "d"), event("moved:", "e"), event("beyond the group:", "f")) {
			require.False(s, scheduled.Replaced, scheduled.Key)
		}
		require.Equal(s, "a b c d e f", s.bodies())
	})
}

func TestOverdueTimerIsStillReplaced(t *testing.T) {
	t.Parallel()
	eachWayToStore(t, func(s *site, store func(timer.DB, ...timer.Timer) []timer.Scheduled) {
		store(s.pool, timer.Timer{Destination: "mail", Key: "a", Delay: -time.Second}, timer.Timer{Destination: "mail", Key: "b", At: time.Now()})
		for _, scheduled := range store(s.pool, event("a", "a"), event("b", "b")) {
			require.True(s, scheduled.Replaced, scheduled.Key)
		}
		require.Equal(s, 2, s.count("timers"))
	})
}

func TestMessageWithoutAKeyCanBeCorrected(t *testing.T) {
	t.Parallel()
	eachWayToStore(t, func(s *site, store func(timer.DB, ...timer.Timer) []timer.Scheduled) {
		wrong := store(s.pool, event("", "wrong"))[0]
		s.claim(1)
		s.run(`UPDATE ladder.outbox SET retry_at = '-infinity'`)
		require.True(s, store(s.pool, event(wrong.Key, "right"))[0].Replaced)
		require.Equal(s, "right", s.bodies())
	})
}

func TestCancelTakesOnlyTheNewestUnsendableMessage(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, body := range []string{"a", "b"} {
		s.schedule(event("order:1", body))
		s.claim(1)
	}
	s.run(`UPDATE ladder.outbox SET retry_at = '-infinity'`)
	s.schedule(event("order:1", "c"))
	for _, left := range []string{"a b", "a", ""} {
		require.Equal(t, timer.Cancelled, s.cancel("mail", "order:1"))
		require.Equal(t, left, s.bodies())
	}
}

func TestKeyWithAMessageIDCancelsThatMessage(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var names []string
	for _, body := range []string{"a", "b", "c"} {
		names = append(names, "order:1@"+s.schedule(event("order:1", body)).MessageID)
		s.claim(1)
	}
	s.run(`UPDATE ladder.outbox SET retry_at = '-infinity' WHERE body <> 'c'`)
	waiting := s.schedule(event("order:1", "d"))

	require.Equal(t, timer.Cancelled, s.cancel("mail", names[0]))
	require.Equal(t, timer.Absent, s.cancel("mail", names[0]))
	require.Equal(t, timer.TooLate, s.cancel("mail", names[2]))
	require.Equal(t, timer.Absent, s.cancel("mail", "order:2@"+waiting.MessageID))
	require.Equal(t, "b c d", s.bodies())
	require.Equal(t, timer.Cancelled, s.cancel("mail", "order:1@"+waiting.MessageID))
	require.Equal(t, "b c", s.bodies())
}

func TestChangeThatWaitsForANewerTimerTakesThatTimer(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for want, change := range map[timer.Verdict]func(key string) (timer.Verdict, error){
		timer.Cancelled: func(key string) (timer.Verdict, error) { return s.timers.Cancel(t.Context(), s.pool, "mail", key) },
		timer.Moved: func(key string) (timer.Verdict, error) {
			return s.timers.Move(t.Context(), s.pool, "mail", key, time.Now())
		},
	} {
		key := string(want)
		s.schedule(event(key, "event"))
		tx := s.openTx()
		_, err := s.timers.Schedule(t.Context(), tx, timer.Timer{Destination: "mail", Key: key, Delay: time.Hour})
		require.NoError(t, err)
		var verdict timer.Verdict
		finish := s.blockedBy(tx, func() (err error) {
			verdict, err = change(key)
			return err
		})
		finish()
		require.Equal(t, want, verdict)
	}
	require.Equal(t, 2, s.count(`timers WHERE body = 'event'`))
}

func TestOlderMessageWithTheLongestKeyCanBeListedAndCancelled(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	key := strings.Repeat("k", 254) + ":"
	s.scheduleMany([]timer.Timer{event(key, "a"), event(key, "b"), event(key, "c")})
	older := s.list("mail", timer.ListOptions{After: key, Limit: 1})[0]
	require.Len(t, s.list("mail", timer.ListOptions{After: older.Key}), 1)
	_, err := s.timers.ListDue(t.Context(), s.pool, timer.Filter{}, timer.DueOptions{After: timer.DueEntry{Entry: older}})
	require.NoError(t, err)
	require.Equal(t, timer.Cancelled, s.cancel("mail", older.Key))
	require.Equal(t, timer.Changes{Changed: 2}, s.cancelAll(key))
}

func TestConcurrentEventsWithOneKeyAllArrive(t *testing.T) {
	t.Parallel()
	const writers, each = 6, 20
	s := newSite(t)
	inbox := clockSite{s}.start(timer.RelayConfig{})
	ids := make(chan string, 3*writers*each)
	var group errgroup.Group
	for range writers {
		group.Go(func() error {
			for range each {
				err := pgx.BeginFunc(t.Context(), s.pool, func(tx pgx.Tx) error {
					one, err := s.timers.Schedule(t.Context(), tx, event("order:1", "paid"))
					if err != nil {
						return err
					}
					more, err := s.timers.ScheduleMany(t.Context(), tx, []timer.Timer{event("order:1", "packed"), event("order:1", "shipped")})
					for _, scheduled := range append(more, one) {
						ids <- scheduled.MessageID
					}
					return err
				})
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, group.Wait())
	close(ids)
	fates := map[string]fate{}
	for id := range ids {
		fates[id] = delivered
	}
	for _, a := range inbox.wait(t, cap(ids)) {
		require.Equal(t, "order:1", a.TimerKey)
	}
	s.expect(inbox, fates, nil)
}
