package timer_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// withJobs returns a configuration with a job for each text, such as "digest @daily".
func withJobs(texts ...string) timer.RelayConfig {
	config := timer.RelayConfig{JobPrefix: "job:"}
	for _, text := range texts {
		name, cron, _ := strings.Cut(text, " ")
		config.Jobs = append(config.Jobs, timer.Recurring{Destination: "mail", Key: "job:" + name, Cron: cron, Body: []byte(name)})
	}
	return config
}

// storedJobs describes the stored schedules as withJobs takes them.
func (s *site) storedJobs() (texts []string) {
	s.Helper()
	for _, e := range s.schedules(timer.ListOptions{Prefix: "job:"}) {
		texts = append(texts, strings.TrimPrefix(e.Key, "job:")+" "+e.Cron)
	}
	return texts
}

// A keeper is the check of its jobs that a relay repeats.
type keeper func(context.Context) error

func (s *site) keeper(config timer.RelayConfig) keeper {
	s.Helper()
	check, err := timer.NewJobKeeper(s.timers, s.pool, config)
	require.NoError(s, err)
	return check
}

// checkInterval is a little more than a relay waits between two checks.
const checkInterval = 5100 * time.Millisecond

func (s clockSite) advance(d time.Duration) {
	s.Helper()
	s.run(fmt.Sprintf(`UPDATE ladder.clock SET at = at + interval '%d ms'`, d.Milliseconds()))
}

// keep lets the relays check their jobs at the same moments, for a time on the database's clock.
func (s clockSite) keep(d time.Duration, relays ...keeper) {
	s.Helper()
	for range max(d/checkInterval, 1) {
		s.advance(checkInterval)
		var group errgroup.Group
		for _, check := range relays {
			group.Go(func() error { return check(s.Context()) })
		}
		require.NoError(s, group.Wait())
	}
}

func TestJobsFollowTheSurvivingRelays(t *testing.T) {
	t.Parallel()
	before := []string{"changed @daily", "removed @daily", "same @daily"}
	after := []string{"added @daily", "changed @hourly", "same @daily"}
	for name, survivors := range map[string][]string{"deployment": after, "rollback": before, "no job is left": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newClockSite(t, "2021-02-10T00:00Z")
			s.repeat(timer.Recurring{Key: "jobless", Cron: "@daily"})
			older, newer := s.keeper(withJobs(before...)), s.keeper(withJobs(after...))
			s.keep(0, older)
			s.keep(0, newer)
			both := []string{"added @daily", "changed @daily", "removed @daily", "same @daily"}
			require.Equal(t, both, s.storedJobs(), "a new job is stored at once")
			s.keep(90*time.Second, slices.Repeat([]keeper{older, newer}, 3)...)
			require.Equal(t, both, s.storedJobs())

			s.keep(time.Minute, s.keeper(withJobs(survivors...)))
			require.Equal(t, survivors, s.storedJobs())
			require.Equal(t, 1, s.count(`recurring WHERE key = 'jobless'`))
		})
	}
}

func TestTimeWithoutRelaysEndsNoJob(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	older, newer := s.keeper(withJobs()), s.keeper(withJobs("billing "+onThe15th))
	s.keep(10*time.Second, newer, older)
	s.setClock("2021-03-20T00:00Z")
	s.keep(30*time.Second, slices.Repeat([]keeper{older}, 10)...)
	s.keep(time.Minute, newer, older)
	inbox := s.start(timer.RelayConfig{})
	s.pass("2021-03-21T00:00Z")
	require.Equal(t, []string{"billing 02-15 00:00 UTC to 04-15 00:00"}, s.spans(inbox), "the missed runs are sent")
}

func TestJobEndsAfterTheClockWasSetBack(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	s.keep(0, s.keeper(withJobs("a @daily")))
	s.setClock("2021-02-09T00:00Z")
	s.keep(time.Minute, s.keeper(withJobs()))
	require.Empty(t, s.storedJobs())
}

func TestSyncedSchedulesAreTakenOverUnchanged(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	config := withJobs("overdue @daily", "paused @daily")
	config.Jobs[0].Headers = map[string]string{"b": "é", "aa": "\u2028"}
	config.Jobs[0].SkipLate = 100 * 24 * time.Hour
	config.Jobs[1].Body = nil
	s.sync(s.pool, "job:", config.Jobs)
	s.do(s.timers.PauseRepeat, "job:paused")
	require.False(t, s.schedules(timer.ListOptions{})[0].Job)
	const rows = `SELECT string_agg(r::text || xmin, ' ' ORDER BY key) FROM ladder.recurring AS r`
	const counts = `SELECT string_agg(xmin::text, ' ' ORDER BY key) FROM ladder.recurring_jobs`
	stored := s.ask(s.pool, rows)

	s.setClock("2021-03-20T00:00Z")
	s.keep(0, s.keeper(config))
	counted := s.ask(s.pool, counts)
	s.keep(time.Minute, s.keeper(config))
	require.Equal(t, stored, s.ask(s.pool, rows))
	require.Equal(t, counted, s.ask(s.pool, counts), "relays that agree write nothing")
	require.True(t, s.schedules(timer.ListOptions{})[0].Job)
}

func TestChangedJobKeepsItsPauseAndItsSpan(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	inbox := s.start(timer.RelayConfig{})
	s.keep(0, s.keeper(withJobs("a "+onThe15th)))
	s.pass("2021-02-15T00:00Z")
	s.do(s.timers.PauseRepeat, "job:a")
	s.keep(time.Minute, s.keeper(withJobs("a "+onThe1st)), s.keeper(withJobs()))
	require.True(t, s.schedules(timer.ListOptions{})[0].Paused)
	s.do(s.timers.ResumeRepeat, "job:a")
	s.pass("2021-03-01T00:00Z")
	require.Equal(t, []string{"a 02-15 00:00 UTC to 03-15 00:00", "a 03-15 00:00 UTC to 04-01 00:00"}, s.spans(inbox))
}

func TestDeletedJobReturnsWithItsState(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	inbox := s.start(timer.RelayConfig{})
	s.change("job:changed", onThe15th)
	s.change("job:paused", onThe15th)
	s.do(s.timers.PauseRepeat, "job:paused")
	s.pass("2021-02-15T00:00Z")
	s.change("job:changed", onThe1st)
	config := withJobs("changed "+onThe1st, "paused "+onThe15th)
	relay := s.keeper(config)
	s.keep(time.Minute, relay)

	s.sync(s.pool, "job:", nil)
	s.keep(10*time.Second, s.keeper(withJobs()))
	s.keep(0, s.keeper(config), relay)
	require.True(t, s.schedules(timer.ListOptions{})[1].Paused)
	s.pass("2021-03-01T00:00Z")
	s.do(s.timers.ResumeRepeat, "job:paused")
	s.pass("2021-03-02T00:00Z")
	require.Equal(t, []string{
		"job:changed 02-15 00:00 UTC to 03-15 00:00",
		"changed 03-15 00:00 UTC to 04-01 00:00",
		"paused 02-15 00:00 UTC to 03-15 00:00",
	}, s.spans(inbox))
}

func TestJobThatIsDeletedRightAfterARunDoesNotRepeatIt(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-14T23:59:50Z")
	inbox := s.start(timer.RelayConfig{})
	relay := s.keeper(withJobs("a " + onThe15th))
	s.keep(0, relay)
	s.pass("2021-02-15T00:00Z")
	s.do(s.timers.EndRepeat, "job:a")
	s.keep(0, relay)
	s.pass("2021-02-16T00:00Z")
	s.pass("2021-03-15T00:00Z")
	require.Equal(t, []string{"a 02-15 00:00 UTC to 03-15 00:00", "a 03-15 00:00 UTC to 04-15 00:00"}, s.spans(inbox))
}

func TestDeletedJobSendsItsMissedRun(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	relay := s.keeper(withJobs("a " + onThe15th))
	s.keep(0, relay)
	s.setClock("2021-02-20T00:00Z")
	s.sync(s.pool, "job:", nil)
	s.keep(0, relay)
	inbox := s.start(timer.RelayConfig{})
	s.pass("2021-02-21T00:00Z")
	require.Equal(t, []string{"a 02-15 00:00 UTC to 03-15 00:00"}, s.spans(inbox))
}

func TestJobReturnsWithTheStateOfItsLastMoment(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	relay := s.keeper(withJobs("a @daily"))
	s.keep(0, relay)
	for i, change := range []func(context.Context, timer.DB, string, string) (bool, error){s.timers.PauseRepeat, s.timers.ResumeRepeat} {
		s.do(change, "job:a")
		s.do(s.timers.EndRepeat, "job:a")
		s.keep(0, relay)
		require.Equal(t, i == 0, s.schedules(timer.ListOptions{})[0].Paused)
	}
}

func TestEndedJobKeepsItsPauseForAnHour(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	older, newer := s.keeper(withJobs()), s.keeper(withJobs("a @daily"))
	s.keep(0, newer)
	s.do(s.timers.PauseRepeat, "job:a")
	for _, absence := range []time.Duration{55 * time.Minute, 65 * time.Minute} {
		s.keep(time.Minute, older)
		require.Empty(t, s.storedJobs())
		s.advance(absence)
		s.keep(0, newer)
		require.Equal(t, absence < time.Hour, s.schedules(timer.ListOptions{})[0].Paused, "after %v", absence)
	}
	s.keep(time.Minute, older)
	s.advance(time.Hour)
	s.keep(0, older)
	require.Zero(t, s.count("recurring_jobs"))
}

func TestLockedScheduleHarmsNoOtherJob(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	s.keep(0, s.keeper(withJobs("kept @daily", "locked @daily")))
	relay := s.keeper(withJobs("deleted @daily", "kept @daily"))
	s.keep(41*time.Second, relay)
	tx := s.open(`SELECT FROM ladder.recurring WHERE key = 'job:locked' FOR UPDATE`)
	s.run(`UPDATE ladder.recurring_jobs SET misses = 3 WHERE key = 'job:kept'`)
	s.do(s.timers.EndRepeat, "job:deleted")
	require.ErrorContains(t, relay(t.Context()), "lock timeout")
	require.Contains(t, s.storedJobs(), "deleted @daily")
	require.Equal(t, "0", s.ask(s.pool, `SELECT misses FROM ladder.recurring_jobs WHERE key = 'job:kept'`))
	require.NoError(t, tx.Rollback(t.Context()))
	s.keep(0, relay)
	require.Equal(t, []string{"deleted @daily", "kept @daily"}, s.storedJobs())
}

// Relays with random lists start and stop, and outages pass in between.
func TestJobsOfRandomRelays(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-02-10T00:00Z")
	random := rand.New(rand.NewPCG(1, 0))
	running := map[int][]string{}
	for step := range 40 {
		replica := random.IntN(4)
		delete(running, replica)
		if random.IntN(3) > 0 {
			running[replica] = []string{}
			for _, name := range []string{"a", "b", "c"} {
				if cron := []string{"", "@daily", "@hourly"}[random.IntN(3)]; cron != "" {
					running[replica] = append(running[replica], name+" "+cron)
				}
			}
		}
		var relays []keeper
		for _, list := range running {
			relays = append(relays, s.keeper(withJobs(list...)))
		}
		listed := slices.Concat(slices.Collect(maps.Values(running))...)
		s.advance(time.Duration(random.IntN(2)) * time.Hour)
		s.keep(0, relays...)
		s.keep(0, relays...) // a relay leaves its changes to the next check if another one has the lock
		if random.IntN(3) > 0 || len(relays) == 0 {
			continue
		}
		s.keep(50*time.Second, relays...)
		stored := s.storedJobs()
		require.Subset(t, listed, stored, "step %d", step)
		for _, job := range listed {
			require.Equal(t, 1, s.count(`recurring WHERE key = 'job:`+job[:1]+`'`), "step %d: %s", step, job)
		}
		s.keep(30*time.Second, relays...)
		require.Equal(t, stored, s.storedJobs(), "step %d: the stored versions don't alternate", step)
	}
}

func TestInvalidJobsAreRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	daily := withJobs("a @daily").Jobs
	for want, config := range map[string]timer.RelayConfig{
		"Jobs needs a JobPrefix":            {Jobs: daily},
		`use "job:"`:                        {Jobs: daily, JobPrefix: "job"},
		`must begin with the prefix "task:`: {Jobs: daily, JobPrefix: "task:"},
		"schedule 0 has it too":             withJobs("a @daily", "a @hourly"),
		`(schedule 0, key "job:a")`:         withJobs("a never"),
		"the limit is 1000":                 {Jobs: numberedJobs(1001), JobPrefix: "job:"},
	} {
		_, err := s.timers.NewRelay(s.pool, newPublisher(t, "amqp://127.0.0.1:1"), config)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, want)
	}
}

func TestRelayThatCannotKeepItsJobsDoesNotStart(t *testing.T) {
	start := func(s *site, config timer.RelayConfig) error {
		relay, err := s.timers.NewRelay(s.pool, newPublisher(t, "amqp://127.0.0.1:1"), config)
		require.NoError(t, err)
		return relay.Run(testwait.Context(t))
	}
	s := newSiteOfVersion3(t)
	user := s.asUser(grantsIn(t, "../docs/reference/database.md")...)
	s.change("job:a", "@daily")
	require.ErrorContains(t, start(s, withJobs("a @daily")), "call Migrate")
	require.NoError(t, s.timers.Migrate(testwait.Context(t), s.pool))
	require.ErrorContains(t, start(user, withJobs("a @daily")), "also on those that Migrate has added")
	require.Equal(t, []string{"a @daily"}, user.storedJobs(), "a list needs no new grant")
	require.NoError(t, s.keeper(withJobs("a @daily"))(t.Context()))
	require.True(t, user.do(user.timers.EndRepeat, "job:a"), "nor does a deletion")
	require.ErrorIs(t, start(s, withJobs("a TZ=EST @daily")), timer.ErrInvalidSchedule)
}

// An old replica restarts once while a new one runs. Then an operator ends the new job.
func TestFaultNewJobOutlivesAnOldReplica(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	publisher := newPublisher(t, brokertest.VHost(t))
	logged := make(brokertest.Log, 100)
	newer := withJobs("billing @monthly", "digest @daily")
	newer.Logger = slog.New(slog.NewTextHandler(logged, nil))
	stopOlder := s.relay(publisher, withJobs("digest @daily"))
	stopNewer := s.relay(publisher, newer)
	logged.WaitFor(t, `stored a job" destination=mail key=job:billing`)
	stopOlder()
	s.relay(publisher, withJobs("digest @daily"))
	s.do(s.timers.EndRepeat, "job:billing")
	logged.WaitFor(t, `stored a job" destination=mail key=job:billing`)
	require.Equal(t, []string{"billing @monthly", "digest @daily"}, s.storedJobs())

	stopNewer()
	require.True(t, testwait.Poll(2*testwait.Limit, func() bool { return len(s.storedJobs()) == 1 }), "the rollback ends the job")
}
