package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder/internal/redact"
	"github.com/rabbitladder/ladder/timer"
)

type timersCommands struct {
	List     timersListCommand     `cmd:"" help:"List or export the timers of a destination or a period, including those that are being sent or are unsendable."`
	Schedule timersScheduleCommand `cmd:"" help:"Store timers from JSON lines: all of them or none."`
	Cancel   timersCancelCommand   `cmd:"" help:"Cancel a timer, or all with a prefix. Their messages are never sent."`
	Move     timersMoveCommand     `cmd:"" help:"Change when a timer is due, or all with a prefix."`
	Resend   timersResendCommand   `cmd:"" help:"Make relays try failed timers again now."`

	Schedules timersSchedulesCommand `cmd:"" help:"List schedules and their next runs."`
	Explain   timersExplainCommand   `cmd:"" help:"Show when a cron expression or an interval would run. It needs no database."`
	Run       timersRunCommand       `cmd:"" help:"Add one run of a schedule now."`
	Pause     timersPauseCommand     `cmd:"" help:"Stop the runs of a schedule until it is resumed."`
	Resume    timersResumeCommand    `cmd:"" help:"End the pause of a schedule."`
	End       timersEndCommand       `cmd:"" help:"Delete a schedule and its unsendable runs."`
}

func (timersCommands) Help() string {
	return `A timer is a message that a program keeps in PostgreSQL until it is due. A schedule sends a message again and again, and each of
these messages is a run. Set the URL of the database, then list them:

  export LADDER_DATABASE=postgres://user:password@host/database
  ladder timers list
  ladder timers list reminders
  ladder timers schedules

These commands need no broker. If --url or --journal is set, they also note their changes in the ladder's journal, if it has one.`
}

// errDatabaseUnreachable ends a command with exit code 3.
var errDatabaseUnreachable = errors.New("the database cannot be reached")

// PostgreSQL's error codes.
const (
	undefinedTable        = "42P01"
	insufficientPrivilege = "42501"
	duplicateStatement    = "42P05"
)

// databaseConfig parses --database. Errors never quote the URL, which can contain a password.
func (f *ladderFlags) databaseConfig() (*pgx.ConnConfig, error) {
	if strings.TrimSpace(f.Database) == "" {
		return nil, fmt.Errorf("%w: set LADDER_DATABASE, or --database, to the URL of the database with the timers, such as postgres://user:password@host/database", errUsage)
	}
	pool, err := pgxpool.ParseConfig(f.Database) // unlike pgx.ParseConfig, this understands pool settings in the URL
	if err != nil || isMisparsed(pool.ConnConfig) {
		return nil, fmt.Errorf("%w: --database: must be a URL such as postgres://user:password@host/database, with / in a password written as %%2F and @ as %%40", errUsage)
	}
	return pool.ConnConfig, nil
}

// isMisparsed reports whether pgx has misread a URL. For example, if a URL is in quotes or has an
// unknown scheme, pgx takes it for a key=value setting, and would connect to its default server.
func isMisparsed(c *pgx.ConnConfig) bool {
	hosts := []string{c.Host}
	for _, fallback := range c.Fallbacks {
		hosts = append(hosts, fallback.Host)
	}
	return redact.MangledDatabase(c.User, c.Database, hosts, c.RuntimeParams)
}

func (f *ladderFlags) timersLocation(in *pgx.ConnConfig) string {
	return fmt.Sprintf("in schema %q of database %q of %s", f.Schema, in.Database, net.JoinHostPort(in.Host, strconv.Itoa(int(in.Port))))
}

// withTimers runs the callback on a new database connection, within --timeout.
func (f *ladderFlags) withTimers(ctx context.Context, do func(context.Context, *timer.Timers, *pgx.Conn) error) error {
	timers, err := timer.New(timer.Config{Schema: f.Schema})
	if err != nil {
		return err
	}
	config, err := f.databaseConfig()
	if err != nil {
		return err
	}
	ctx, cancel := f.withTimeout(ctx)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, config)
	if err == nil {
		defer func() { _ = conn.Close(ctx) }()
		err = do(ctx, timers, conn)
	}
	// Check the clock instead of ctx.Err, because the socket can time out before ctx does.
	if end, _ := ctx.Deadline(); err != nil && !time.Now().Before(end) {
		return fmt.Errorf("%w: %s", errDatabaseUnreachable, f.describeTimeout(err))
	}
	if err != nil && (conn == nil || conn.IsClosed() || ctx.Err() != nil) {
		return fmt.Errorf("%w: %w", errDatabaseUnreachable, cmp.Or(context.Cause(ctx), err))
	}
	switch answer, ok := errors.AsType[*pgconn.PgError](err); {
	case ok && answer.Code == insufficientPrivilege:
		return fmt.Errorf("user %q lacks a permission %s: grant it USAGE on the schema, and SELECT, INSERT, UPDATE and DELETE on all its tables, also on those that Migrate has added: %w",
			config.User, f.timersLocation(config), answer)
	case ok && answer.Code == duplicateStatement:
		return fmt.Errorf("%w: behind a pooler such as PgBouncer, add default_query_exec_mode=exec to --database", answer)
	case ok && answer.Code == undefinedTable:
		if _, err := timers.Destinations(ctx, conn); err == nil { // if this query works, only the newer tables are missing
			return fmt.Errorf("%w: the timer tables %s are too old for schedules: call Migrate of package timer as their owner", errUsage, f.timersLocation(config))
		}
		return fmt.Errorf("%w: there are no timer tables %s: check --schema and --database", errUsage, f.timersLocation(config))
	}
	return err
}

// changeTimers runs the callback in a transaction. Without the transaction, a statement that waits
// for a lock could still take effect after the command has exited. The text of an error says
// whether the change may have been committed.
func (f *ladderFlags) changeTimers(ctx context.Context, do func(context.Context, *timer.Timers, timer.DB) error) error {
	var committing bool
	err := f.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, conn *pgx.Conn) error {
		return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
			err := do(ctx, timers, tx)
			committing = err == nil
			return err
		})
	})
	if err != nil && committing {
		return fmt.Errorf("%w: the change may have taken effect, so check before you repeat it", err)
	}
	return withNothingChanged(err)
}

// withNothingChanged appends "nothing has changed" to err, unless err is nil or a usage error.
func withNothingChanged(err error) error {
	if err == nil || exitCode(err) == exitUsage {
		return err
	}
	return fmt.Errorf("%w: nothing has changed", err)
}

// askAboutTimers is like [confirmPrompt.ask], but names the database instead of the broker.
func (q confirmPrompt) askAboutTimers(ctx context.Context, flags *ladderFlags, stdio streams) error {
	database, err := flags.databaseConfig()
	if err != nil {
		return err
	}
	q.location = flags.timersLocation(database)
	return withNothingChanged(q.ask(ctx, flags, stdio))
}

// A timersOutcome is the output of a command that changes timers or schedules, as text and as JSON.
type timersOutcome struct {
	text   string
	json   any
	failed bool // the command exits with 1
}

func (o timersOutcome) print(flags *ladderFlags, stdio streams) (err error) {
	if flags.wantsJSON() {
		err = writeJSON(stdio.out, o.json)
	} else {
		_, err = fmt.Fprintln(stdio.out, o.text)
	}
	if err == nil && o.failed {
		return errors.Join(errNegative, errReported)
	}
	return err
}
