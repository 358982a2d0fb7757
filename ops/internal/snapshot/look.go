package snapshot

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

const onlyManaged = "bindings, policies, alarms, messages in dead-letter workers, and queues without a leader, which look empty: "

// Read takes a snapshot.
func Read(ctx context.Context, at *broker.Client) (*Snapshot, error) {
	s := New()
	s.VHost = at.VHost
	if at.Management == nil {
		s.Unseen = append(s.Unseen, onlyManaged+"this needs the management API, and no URL of it is configured")
	} else if err := lookManaged(ctx, at, s); err != nil {
		if !broker.CanContinueWithoutAPI(ctx, err) || errors.Is(err, ladder.ErrNotConnected) {
			return nil, err
		}
		s.Failure = err
		s.Unseen = append(s.Unseen, onlyManaged+err.Error())
	}
	s.applyLeaders()
	return s, at.Connected(ctx, func(with *session.Session) error {
		if s.Broker.Version == "" {
			s.Broker.Version = with.Version()
		}
		s.Broker.Cluster = cmp.Or(s.Broker.Cluster, with.Cluster())
		return lookAMQP(ctx, at, with, s)
	})
}

// lookManaged reads everything that the management API shows.
func lookManaged(ctx context.Context, at *broker.Client, s *Snapshot) error {
	err := s.Take(ctx, at,
		ReadOverview, listLadders, lookAtObjects, lookAtDestinations,
		Optional("feature flags", lookAtFlags),
		Optional("memory and disk alarms", lookAtAlarms),
		Optional("which nodes run, and since when", ReadNodes),
		Optional("policies", ReadPolicies),
		Optional("where the consumers' queues dead-letter", lookAtDeadLetterRoutes),
		lookAtOtherLadders, lookAtFailed, lookAtConsumerQueues, lookAtLeftovers,
		Optional("whether dead-letter queues exist", lookAtDeadLetterTargets),
		Optional("the journal", lookAtJournal),
		Optional("quorum queues without a leader", lookAtLeaders),
		lookAtDeadLetters, lookForCrashes, sampleDeadLetters,
	)
	s.Managed, s.Legacy = err == nil, legacyQueues(at.Ladder, s)
	s.nameMissingStatistics()
	return err
}

// lookAMQP reads the depths of the queues. Without the management API, it also checks all objects.
func lookAMQP(ctx context.Context, at *broker.Client, with *session.Session, s *Snapshot) error {
	if err := ReadDepths(ctx, at, with, s); err != nil {
		return err
	}
	if err := lookForBlocked(ctx, at, with, s); err != nil || s.Managed || s.Depths.GaveUp {
		return err
	}
	if err := verifyObjects(ctx, at, with, s); err != nil {
		return err
	}
	lookForEarlyDefault(ctx, at, with, s)
	return lookForJournal(ctx, at, with, s)
}

// GlanceManaged reads the part of the management API that a glance needs. It returns the
// dead letters that are stuck without a known cause, by queue.
func GlanceManaged(ctx context.Context, at *broker.Client, s *Snapshot) (stuck map[string]int64, err error) {
	if err := ReadOverview(ctx, at, s); err != nil {
		return nil, err
	}
	delivery, parking := at.Ladder.DeliveryExchange(), at.Ladder.ParkingQueue()
	if s.Bindings[delivery], err = at.Management.BindingsFrom(ctx, at.VHost, delivery); err != nil && !errors.Is(err, management.ErrNotFound) {
		return nil, err
	}
	if s.Queue[parking], err = at.Management.Queue(ctx, at.VHost, parking); err != nil && !errors.Is(err, management.ErrNotFound) {
		return nil, err
	}
	s.Queue[parking] = s.counted(s.Queue[parking])
	if err := ReadPolicies(ctx, at, s); err != nil && !errors.Is(err, management.ErrRefused) { // the queues name their policies, too
		return nil, err
	}
	if err := listLadders(ctx, at, s); err != nil {
		return nil, err
	}
	for _, q := range s.Ladders.listed {
		if q.Held()+OrZero(q.Delayed) > 0 && strings.HasPrefix(q.Name, at.Ladder.String()+".level-") || slices.Contains(s.Holding.Queues, q.Name) {
			s.Queue[q.Name] = q
		}
	}
	if len(s.Ladders.listed) > 0 {
		s.nameMissingStatistics()
	}
	s.Ladders.Siblings = siblingsIn(at, s)
	glanceAtLeaders(ctx, at, s)
	err = s.Take(ctx, at, lookAtDeadLetters, glanceAtEntries, lookAtFailed, lookAtConsumerQueues)
	stuck, unseen := s.JudgeDeadLetters(at.Ladder, NoCause)
	s.Unseen = append(s.Unseen, unseen...)
	return stuck, err
}

// A Step reads a part of a snapshot. It can use the parts before it.
type Step = func(context.Context, *broker.Client, *Snapshot) error

// Take runs steps that fill the snapshot, up to the first error.
func (s *Snapshot) Take(ctx context.Context, at *broker.Client, steps ...Step) error {
	for _, look := range steps {
		if err := look(ctx, at, s); err != nil {
			return err
		}
	}
	return nil
}

// Optional returns a step whose subject stays unseen if the API refuses it or takes long. Health
// checks wait for frozen nodes.
func Optional(subject string, look Step) Step {
	return func(ctx context.Context, at *broker.Client, s *Snapshot) error {
		limited, cancel := deadline.Within(ctx, at.Session.DialTimeout/2)
		defer cancel()
		err := look(limited, at, s)
		if _, refused := errors.AsType[*management.StatusError](err); refused || err != nil && limited.Err() != nil && ctx.Err() == nil {
			s.Unseen = append(s.Unseen, subject+": "+err.Error())
			return nil
		}
		return err
	}
}
