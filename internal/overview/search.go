package overview

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/timersearch"
	"github.com/rabbitladder/ladder/ops"
)

// A Search looks for a text in the failed, parked and stopped messages, in the journal, and in the
// timers' tables. The command and the page only pass a Search and print its Answer.
type Search struct {
	Operator *ops.Operator
	// Text is an ID, a customer key or any text. White space around it does not count.
	Text string
	// Timeout limits the search. The places that are left at that time become gaps. Calls of Permit
	// can be slow and many, so the time for the queues begins again after them. SearchTimers can
	// restart its time too; see [deadline.Restart].
	Timeout time.Duration
	// BrokerFlags and DatabaseFlags go into the commands of the answer that need that server. Each
	// flag is followed by a space.
	BrokerFlags, DatabaseFlags string

	// ReadJournal returns nil if the ladder has no journal.
	ReadJournal func(context.Context) (*ops.Journal, error)
	// SearchTimers is nil without a database.
	SearchTimers func(ctx context.Context, text string) ([]timersearch.Table, error)
	// LockQueue, if set, is called before a queue is read.
	LockQueue func(ctx context.Context, queue string) (unlock func(), err error)
	// Permit, if set, returns an error if the user may not search a queue or a part of the journal,
	// which then becomes a gap. Only the place's Kind and Name count. Several goroutines call Permit.
	Permit func(Place) error
	// Progress, if set, is called once a second during a long search, in the goroutine of Run. It
	// gets the number of finished places and the total. The journal and the database count as one each.
	Progress func(done, total int)
}

const maxSearchBytes = 1000

// Check returns an error if the text is blank or too long.
func (s Search) Check() error {
	text := strings.TrimSpace(s.Text)
	if text == "" {
		return errors.New("the text to search for must not be empty or only white space")
	}
	if len(text) > maxSearchBytes {
		return fmt.Errorf("the text to search for has %s: must have at most %s", humanize.Count(len(text), "byte"), humanize.Number(maxSearchBytes))
	}
	return nil
}

// Run searches the queues, the journal and the database at the same time. It returns an error only
// for a bad text, if ctx ends, or if neither the broker nor the database answers.
func (s Search) Run(ctx context.Context) (*Answer, error) {
	if err := s.Check(); err != nil {
		return nil, err
	}
	s.Text = strings.TrimSpace(s.Text)
	limited, cancel := deadline.WithBudget(ctx, s.Timeout)
	defer cancel()

	var queues, journal, timers Answer
	var brokerErr, databaseErr error
	var progress searchProgress
	group := s.newGroup()
	group.Go("the search", func() {
		defer progress.isPlanned.Store(true)
		queues, brokerErr = s.searchQueues(limited, &progress)
	}, func(err error) {
		queues = noQueueRead(describeError(err))
		brokerErr = err
	})
	group.Go("the search", func() {
		defer progress.done.Add(1)
		journal = s.searchJournal(limited)
	}, func(err error) {
		journal.Places = journalGap(limited, err)
	})
	group.Go("the search", func() {
		defer progress.done.Add(1)
		timers, databaseErr = s.searchTimers(limited)
	}, func(err error) {
		timers.Places = databaseGap(limited, err)
		databaseErr = err
	})
	s.showProgressUntil(group.Wait, &progress)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	answer := newAnswer(s.Text, queues, journal, timers)
	brokerAnswered := brokerErr == nil || slices.ContainsFunc(journal.Places, Place.isWhole)
	databaseAnswered := s.SearchTimers != nil && databaseErr == nil
	switch {
	case brokerAnswered || databaseAnswered:
		return answer, nil
	case databaseErr != nil:
		return nil, fmt.Errorf("%w; %s", brokerErr, describeError(databaseErr))
	}
	return nil, brokerErr
}

func (s Search) newGroup() *safe.Group {
	return &safe.Group{Logger: inside.Of(s.Operator).Logger(s.Operator)}
}

type searchProgress struct {
	done, queues atomic.Int64
	isPlanned    atomic.Bool // the number of queues is known
}

// showProgressUntil calls s.Progress until the function wait has returned.
func (s Search) showProgressUntil(wait func(), progress *searchProgress) {
	finished := make(chan struct{})
	go func() {
		wait()
		close(finished)
	}()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-finished:
			return
		case <-ticker.C:
			const journalAndDatabase = 2
			if s.Progress != nil && progress.isPlanned.Load() {
				s.Progress(int(progress.done.Load()), int(progress.queues.Load())+journalAndDatabase)
			}
		}
	}
}

func (s Search) program(serverFlags string) suggest.Program {
	return suggest.Program{Flags: serverFlags + commandline.Flags(s.Operator.Ladder())}
}

// command returns a command line that lists something. The argument is a queue, a destination or "".
func (s Search) command(serverFlags, verb, argument, filter string) string {
	program := s.program(serverFlags)
	switch {
	case argument == "":
		return program.Command(verb + " " + filter)
	case strings.HasPrefix(argument, "-"): // no flag can follow the "--" before such an argument
		return program.Command(verb+" "+filter, argument)
	}
	return program.Command(verb, argument) + " " + filter
}

// searchCommand returns the command line that searches one place on the broker for the text.
func (s Search) searchCommand(verb, argument string) []string {
	return []string{s.command(s.BrokerFlags, verb, argument, suggest.Flag("--search", s.Text))}
}

func (s Search) statusCommand() []string {
	return []string{s.program(s.BrokerFlags).Command("status")}
}
