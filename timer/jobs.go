package timer

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// Relays keep the stored schedules equal to their RelayConfig.Jobs. During a deployment, their lists
// differ, and no relay can tell which list is the right one: after a rollback, it is the older one.
// So a stored schedule stays as it is for as long as any relay has exactly that job.
//
// Each relay checks the schedules with its prefix at every jobsInterval. If a schedule is not in its
// list as it is stored, the relay counts a miss. All relays together count at most one miss in each
// interval. A relay that has the job resets the count. Unlike a time of expiry, the count stands
// still while no relay reaches the database.
const (
	jobsInterval = 5 * time.Second
	// missesToChange is the count at which a relay stores its own version of a job. It is lower
	// than missesToEnd, so that a changed job is not ended by a third relay that lacks the job.
	missesToChange = 5
	// missesToEnd is the count at which a relay ends a schedule that its list lacks.
	missesToEnd = 8
	// deletedJobMemory is how long a deleted job can return with its pause and its missed runs. That
	// covers a replica that keeps crashing. A job that was removed for longer owes no runs.
	deletedJobMemory = time.Hour
	// maxJobs is low, because each check sends the whole list to the database.
	maxJobs = 1000
)

// A jobList is the validated JobPrefix and Jobs of a [RelayConfig].
type jobList struct {
	prefix    string
	schedules []storage.Recurring
}

// newJobList returns nil if the relay is to leave all schedules as they are.
func (t *Timers) newJobList(config RelayConfig) (*jobList, error) {
	switch {
	case len(config.Jobs) > maxJobs:
		return nil, fmt.Errorf("%w: Jobs has %d schedules, the limit is %d: store schedules that belong to your data with Repeat",
			ladder.ErrInvalidConfig, len(config.Jobs), maxJobs)
	case config.JobPrefix == "" && len(config.Jobs) > 0:
		return nil, fmt.Errorf(`%w: Jobs needs a JobPrefix, such as "job:", with which all their keys begin`, ladder.ErrInvalidConfig)
	case config.JobPrefix == "":
		return nil, nil //nolint:nilnil // most relays have no jobs
	}
	schedules, err := t.checkSync(config.JobPrefix, config.Jobs)
	if err != nil {
		return nil, fmt.Errorf("%w: JobPrefix and Jobs: %w", ladder.ErrInvalidConfig, err)
	}
	for i := range schedules {
		schedules[i].Body = bytes.Clone(schedules[i].Body)
	}
	return &jobList{prefix: config.JobPrefix, schedules: schedules}, nil
}

// A jobState compares one schedule in the database with a relay's list.
type jobState struct {
	ScheduleName
	Place        *int `json:"place"` // the job's index in the list, or nil if the list lacks it
	IsStored     bool `json:"is_stored"`
	IsEqual      bool `json:"is_equal"`   // the schedule is stored as the list has it
	IsCounted    bool `json:"is_counted"` // the table recurring_jobs has a row for it
	Misses       int  `json:"misses"`
	IsRemembered bool `json:"is_remembered"` // the schedule was deleted within deletedJobMemory
}

// A jobPlan says what a relay does after a check.
type jobPlan struct {
	confirm, miss []ScheduleName
	add, change   []storage.Recurring
	end, forget   []ScheduleName
}

func (l *jobList) plan(states []jobState) (p jobPlan) {
	for _, s := range states {
		if s.Place == nil {
			p.planUnlisted(s)
		} else {
			p.planListed(s, l.schedules[*s.Place])
		}
	}
	return p
}

func (p *jobPlan) planListed(s jobState, job storage.Recurring) {
	switch {
	case !s.IsStored:
		p.add = append(p.add, job)
	case s.IsEqual:
		if s.Misses > 0 || !s.IsCounted {
			p.confirm = append(p.confirm, s.ScheduleName)
		}
	case s.Misses >= missesToChange:
		p.change = append(p.change, job)
	default:
		p.miss = append(p.miss, s.ScheduleName)
	}
}

func (p *jobPlan) planUnlisted(s jobState) {
	switch {
	case !s.IsStored:
		if !s.IsRemembered {
			p.forget = append(p.forget, s.ScheduleName)
		}
	case s.Misses >= missesToEnd:
		p.end = append(p.end, s.ScheduleName)
	default:
		p.miss = append(p.miss, s.ScheduleName)
	}
}

func namesOf(schedules []storage.Recurring) []ScheduleName {
	names := make([]ScheduleName, len(schedules))
	for i, s := range schedules {
		names[i] = ScheduleName{Destination: s.Destination, Key: s.Key}
	}
	return names
}

// checkJobsAtStart returns an error if the relay can't keep its jobs. It changes nothing.
func (r *Relay) checkJobsAtStart(ctx context.Context) error {
	if r.jobs == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	if err := r.timers.countMisses(ctx, r.pool, nil, nil); err != nil {
		return err
	}
	return r.timers.checkZones(ctx, r.pool, r.jobs.schedules)
}

// keepJobs checks the schedules once. While they equal the lists of all relays, it only reads.
func (r *Relay) keepJobs(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	states, err := r.timers.readJobs(ctx, r.pool, r.jobs)
	if err != nil {
		return jobsInterval, err
	}
	plan := r.jobs.plan(states)
	// Each step commits by itself, so that one locked schedule can't make other jobs end or wait.
	if len(plan.confirm)+len(plan.miss) > 0 {
		err = r.timers.countMisses(ctx, r.pool, plan.confirm, plan.miss)
	}
	if err == nil && len(plan.add) > 0 {
		err = r.addJobs(ctx)
	}
	if err == nil && len(plan.change)+len(plan.end)+len(plan.forget) > 0 {
		err = r.changeJobs(ctx)
	}
	return jobsInterval, err
}

func (r *Relay) addJobs(ctx context.Context) error {
	plan, err := r.applyUnderLock(ctx, r.timers.applyAdditions)
	r.logJobs(ctx, "stored a job", namesOf(plan.add))
	return err
}

func (r *Relay) changeJobs(ctx context.Context) error {
	plan, err := r.applyUnderLock(ctx, r.timers.applyChanges)
	r.logJobs(ctx, "changed a job", namesOf(plan.change))
	r.logJobs(ctx, "ended a schedule that no relay has among its jobs", plan.end)
	return err
}

// applyUnderLock plans again under a lock, and returns the plan if apply has taken effect. If another
// session has the lock, the work is left to the next check.
func (r *Relay) applyUnderLock(ctx context.Context, apply func(context.Context, pgx.Tx, jobPlan) error) (jobPlan, error) {
	var plan jobPlan
	options := pgx.TxOptions{BeginQuery: r.pool.beginSQL() + `; ` + jobsLockTimeoutSQL}
	err := pgx.BeginTxFunc(ctx, r.pool, options, func(tx pgx.Tx) error {
		if locked, err := r.timers.tryLockJobs(ctx, tx, r.jobs.prefix); err != nil || !locked {
			return err
		}
		states, err := r.timers.readJobs(ctx, tx, r.jobs)
		if err != nil {
			return err
		}
		plan = r.jobs.plan(states)
		return apply(ctx, tx, plan)
	})
	if err != nil {
		return jobPlan{}, err
	}
	return plan, nil
}

func (r *Relay) logJobs(ctx context.Context, event string, names []ScheduleName) {
	for _, name := range names {
		r.logger.InfoContext(ctx, "timer relay: "+event, "destination", name.Destination, "key", name.Key)
	}
}
