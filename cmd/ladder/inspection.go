package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// An inspection is the report about the broker, with the timers if a database is configured. Its
// exported fields are the JSON of "inspect".
type inspection struct {
	*ops.Report
	Timers          *timersCheck     `json:"timers,omitempty"`
	ParkedSchedules []parkedSchedule `json:"parked_schedules,omitempty"`

	journal *overview.Journal // nil if there is none, or it could not be read
	stats   map[string]ops.Backlog
	unread  []string // what could not be checked, in addition to Report.Unseen

	needsManagementURL bool
}

// An inspector makes inspections. With --watch, it reads only the journal's new notes each time.
type inspector struct {
	flags          *ladderFlags
	operator       *ops.Operator
	journal        *ops.JournalReader // nil skips the journal and the statistics
	journalTimeout time.Duration
	awaitsDatabase bool   // wait the whole --timeout for a database that is down
	onlyQueue      string // the argument of "status"
	// hasJournal saves repeating a check that, without the management API, makes the broker log an
	// error.
	hasJournal bool
}

func (i *inspector) inspect(ctx context.Context, report func(context.Context) (*ops.Report, error)) (found inspection, err error) {
	// Allow extra time, because detecting stuck dead letters can take twelve seconds.
	ctx, cancel := deadline.Within(ctx, i.flags.Timeout+30*time.Second)
	defer cancel()
	var wg sync.WaitGroup
	var journalErr error
	wg.Go(func() { found.Timers = i.flags.checkTimers(ctx, i.awaitsDatabase) })
	if i.journal != nil {
		wg.Go(func() { found.journal, journalErr = i.readJournal(ctx) })
	}
	if found.Report, err = report(ctx); err != nil {
		cancel()
		wg.Wait()
		return inspection{}, err
	}
	if i.journal != nil && found.Queues != nil {
		ctx, cancel := deadline.Within(ctx, i.flags.shortTimeout())
		defer cancel()
		// Ask only for the queues that are shown, and not for their failed queues, to save time.
		shown := slices.DeleteFunc(slices.Clone(found.Queues), func(q ops.ConsumerQueue) bool { return !i.includes(q) })
		if found.stats, err = overview.ReadStats(ctx, i.operator, &ops.Report{Queues: shown}, 10*time.Minute); err != nil {
			found.addUnread("whether backlogs grow or shrink", err)
		}
	}
	wg.Wait()
	if journalErr != nil {
		found.addUnread("retries and holds, because the journal could not be read", journalErr)
	}
	if text := overview.New(found.Report, found.journal, found.stats, i.onlyQueue).Undecided(); text != "" {
		found.unread = append(found.unread, text)
	}
	found.addUnreadQueues("the consumers of %s, which RabbitMQ has not counted yet", func(q ops.ConsumerQueue) bool {
		return q.Consumers == nil && !q.Paused && i.includes(q)
	})
	found.needsManagementURL = i.flags.needsManagementURL()
	found.ParkedSchedules = i.flags.parkedSchedules(ctx, found.Report, found.Timers)
	return found, nil
}

func (i *inspector) includes(q ops.ConsumerQueue) bool {
	return i.onlyQueue == "" || i.onlyQueue == q.Queue
}

// readJournal returns nil if the ladder has no journal.
func (i *inspector) readJournal(ctx context.Context) (*overview.Journal, error) {
	ctx, cancel := deadline.Within(ctx, i.journalTimeout)
	defer cancel()
	if !i.hasJournal {
		var err error
		if i.hasJournal, err = i.operator.HasJournal(ctx); !i.hasJournal {
			return nil, err
		}
	}
	j, err := i.journal.Read(ctx)
	if err != nil {
		return nil, err
	}
	return overview.SummarizeJournal(j, ops.Query{}, func(ops.Note) {}), nil
}

func (r *inspection) addUnread(what string, err error) {
	r.unread = append(r.unread, what+": "+redactPasswords(commandline.WithoutPrefixes(err.Error()), false))
}

// addUnreadQueues adds a line about the selected queues, if there are any.
func (r *inspection) addUnreadQueues(format string, selects func(ops.ConsumerQueue) bool) {
	queues := slices.DeleteFunc(slices.Clone(r.Queues), func(q ops.ConsumerQueue) bool { return !selects(q) })
	if len(queues) == 1 {
		r.unread = append(r.unread, fmt.Sprintf(format, queues[0].Queue))
	} else if len(queues) > 1 {
		r.unread = append(r.unread, fmt.Sprintf(format, queues[0].Queue+" and "+pluralize(len(queues)-1, "more queue")))
	}
}

// allUnseen lists everything that could not be checked.
func (r *inspection) allUnseen() []string {
	return slices.Concat(r.Unseen, r.unread, r.Timers.unseen())
}

func (r *inspection) timerProblems() []ops.Finding {
	all := r.Timers.problems()
	for _, s := range r.ParkedSchedules {
		all = append(all, s.problem())
	}
	return all
}

const (
	failuresUnseen  = "Failing handlers can't be seen without the journal (Journal: true in ladder.Config), so read the consumers' log."
	timersUnchecked = "Timers were not checked, because LADDER_DATABASE is not set."
)

// verdict sums up an inspection that has found no problem. It says "All is well" only if nothing
// was left unchecked or needs a remark. Most ladders have no timers, so those get only a footer.
func (r *inspection) verdict(totals *overview.Overview, hasRemarks bool) cell {
	switch {
	case r.Stranded != "":
		return cell{text: "No problems were found in this ladder, but messages are stranded in another.", style: warn}
	case len(totals.Unbound) > 0:
		return cell{text: "No problems were found in the ladder, but an unbound queue has messages.", style: warn}
	case totals.HidesFailures:
		return cell{text: "No problems were found in the parts that could be checked. " + failuresUnseen}
	case len(r.allUnseen()) > 0:
		return cell{text: "No problems were found in the parts that could be checked."}
	case totals.HasRetries:
		return cell{text: "Some messages wait for a retry. No other problems were found."}
	case hasRemarks || len(totals.Busy) > 0:
		return cell{text: "No problems were found."}
	case totals.OnlyQueue != "":
		return cell{text: "All is well with " + totals.OnlyQueue + ".", style: good}
	}
	return cell{text: "All is well.", style: good}
}
