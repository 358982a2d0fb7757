package timer

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

// A Release is the steps that a program knows.
type Release []schemaStep

// ThisRelease returns the steps of Migrate.
func ThisRelease() Release { return schemaSteps }

// With returns a later release, with one more step.
func (r Release) With(alters, sql string) Release {
	return append(slices.Clone(r), schemaStep{sql: sql, alters: alters})
}

// Step returns the step that leads to a version.
func (r Release) Step(version int) (alters, sql string) {
	return r[version-1].alters, r[version-1].statements()
}

// Migrate is the release's Timers.Migrate.
func (r Release) Migrate(ctx context.Context, t *Timers, db DB) error { return t.migrate(ctx, db, r) }

// Migration is the release's Timers.Migration.
func (r Release) Migration(t *Timers) string { return t.migration(r) }

// LastAttempt returns after which attempt a relay gives up.
func LastAttempt(err error) int32 { return maxAttemptsFor(err) }

// PruneHandled prunes once, as a relay does, and returns how long the relay would then wait.
func PruneHandled(ctx context.Context, t *Timers, pool *pgxpool.Pool) (time.Duration, error) {
	return (&Relay{timers: t, pool: withoutReserve(pool)}).pruneHandled(ctx)
}

// ClaimRetriesSQL returns the statements with which a relay claims from the outbox table.
func ClaimRetriesSQL(t *Timers) string { return forceIndexScanSQL + ";" + t.inSchema(claimRetriesSQL) }

// NewPunctualBudget returns the methods of a byteBudget for punctual timers.
func NewPunctualBudget() (take func(int64) func(int64), wait func(context.Context) error) {
	b := newByteBudget(maxPunctualWait)
	return b.take, b.wait
}

// RecordGroups reports and records an attempt to send groups of outbox rows, as a relay does. Each
// group is a list of errors. The rows have the destination "mail", and are taken in order.
func RecordGroups(ctx context.Context, t *Timers, pool *pgxpool.Pool, config RelayConfig, rows []Scheduled, groups ...[]error) {
	relay := &Relay{
		timers:   t,
		pool:     withoutReserve(pool),
		logger:   cmp.Or(config.Logger, slog.New(slog.DiscardHandler)),
		observer: safeObserver{user: config.Observer, logger: config.Logger},
	}
	d := &dispatcher{Relay: relay, inFlight: map[string]int{}}
	all := outcome{recorded: func() {}}
	for _, errs := range groups {
		timers := make([]claimedTimer, len(errs))
		for i := range timers {
			timers[i].Destination = "mail"
			timers[i].key = rows[i].Key
			timers[i].Publishing.MessageId = rows[i].MessageID
		}
		rows = rows[len(errs):]
		group := newGroupOutcome(timers, errs)
		d.report(group)
		all.groups = append(all.groups, group)
	}
	d.recordOutcomes(ctx, []outcome{all})
}

// RenewLeases renews the leases of outbox rows with the destination "mail", as a relay does.
func RenewLeases(ctx context.Context, t *Timers, pool *pgxpool.Pool, rows []Scheduled) {
	relay := &Relay{
		timers: t,
		pool:   withoutReserve(pool),
		logger: slog.Default(),
	}
	d := &dispatcher{Relay: relay}
	var keys rowKeys
	for _, row := range rows {
		keys.add("mail", row.Key, row.MessageID)
	}
	d.keepLeased(&keys)
	d.renewLeases(ctx)
}

// ResendAll resends the unsendable timers, as a relay does when it starts.
func ResendAll(ctx context.Context, t *Timers, pool *pgxpool.Pool) {
	relay := &Relay{
		timers: t,
		pool:   withoutReserve(pool),
		logger: slog.Default(),
	}
	relay.resendAll(ctx)
}

// withoutReserve returns a relayPool whose reserve is empty.
func withoutReserve(pool *pgxpool.Pool) *relayPool { return newRelayPool(&reserve{shared: pool}) }

// HasReserve reports whether a reserve is registered for the pool.
func HasReserve(pool *pgxpool.Pool) bool {
	reserves.mu.Lock()
	defer reserves.mu.Unlock()
	return reserves.byPool[pool] != nil
}

// NewLoops returns the methods with which one relay repeats its steps.
func NewLoops(t *Timers, logger *slog.Logger) (loop func(context.Context, func() error), withRetry func(context.Context, func(context.Context) error) error) {
	relay := &Relay{timers: t, logger: logger}
	loop = func(ctx context.Context, step func() error) {
		relay.loop(ctx, func(context.Context) (time.Duration, error) { return pollInterval, step() })
	}
	return loop, relay.withRetry
}

// NewJobKeeper returns the check of the jobs that a relay with the configuration repeats.
func NewJobKeeper(t *Timers, pool *pgxpool.Pool, config RelayConfig) (check func(context.Context) error, err error) {
	jobs, err := t.newJobList(config)
	relay := &Relay{
		timers: t,
		pool:   withoutReserve(pool),
		logger: cmp.Or(config.Logger, slog.New(slog.DiscardHandler)),
		jobs:   jobs,
	}
	return func(ctx context.Context) error {
		_, err := relay.keepJobs(ctx)
		return err
	}, err
}
