package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/holding"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

const uncheckedWithoutAPI = "bindings, policies, alarms, stopped messages, messages in dead-letter workers, and queues without a leader, which look empty: "

const uncheckedOutOfTime = "some of the ladder's queues and exchanges: no time was left, but `ladder inspect` waits longer"

// Read takes a snapshot.
func Read(ctx context.Context, client *broker.Client) (*Snapshot, error) {
	s := New()
	s.VHost = client.VHost
	if client.Management == nil {
		s.Unchecked = append(s.Unchecked, uncheckedWithoutAPI+"this needs the management API, and no URL of it is configured")
	} else if err := readFromAPI(ctx, client, s); err != nil {
		if !broker.CanContinueWithoutAPI(ctx, err) || errors.Is(err, ladder.ErrNotConnected) {
			return nil, err
		}
		s.APIError = err
		s.Unchecked = append(s.Unchecked, uncheckedWithoutAPI+err.Error())
	}
	s.applyLeaders()
	err := client.WithSession(ctx, func(sess *session.Session) error {
		if s.Broker.Version == "" {
			s.Broker.Version = sess.Version()
		}
		s.Broker.Cluster = cmp.Or(s.Broker.Cluster, sess.Cluster())
		s.Holding.Supported = holding.Supported(client.Ladder, sess)
		return readFromAMQP(ctx, client, sess, s)
	})
	onlyAMQPAnswered := len(s.Depths.Ready) > 0 && !s.UsedAPI
	if err != nil && onlyAMQPAnswered && deadline.Remaining(ctx) == 0 {
		s.Depths.OutOfTime = true
		s.Unchecked = append(s.Unchecked, uncheckedOutOfTime)
		err = nil
	}
	if err != nil && errors.Is(s.APIError, management.ErrUnreachable) && errors.As(s.APIError, new(deadline.Error)) {
		err = fmt.Errorf("%w; the management API has not answered either", err)
	}
	return s, err
}

func readFromAPI(ctx context.Context, client *broker.Client, s *Snapshot) error {
	ctx, cancel := withAPIBudget(ctx)
	defer cancel()
	err := s.RunSteps(ctx, client,
		ReadOverview, listLadders, readTopology, readSharedEntry, readDestinations,
		Optional("feature flags", readFeatureFlags),
		Optional("memory and disk alarms", readAlarms),
		Optional("which nodes run, and since when", ReadNodes),
		Optional("policies", ReadPolicies),
		Optional("the routes of short-lived queues", readPresences),
		Optional("where the bound queues dead-letter", readDeadLetterRoutes),
		readConnectedExchanges, readOtherLadders, readFailedQueues, readConsumerQueues, findLeftovers,
		Optional("whether dead-letter queues exist", readDeadLetterTargets),
		Optional("the journal", readJournal),
		Optional("quorum queues without a leader", readLeaders),
		readLevelHistories, findCrashedWorkers, sampleDeadLetters,
	)
	s.UsedAPI = err == nil
	s.Legacy = legacyQueues(client.Ladder, s)
	s.reportMissingStatistics()
	return err
}

// readFromAMQP reads the queues' depths. Without the management API, it also verifies the topology.
func readFromAMQP(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) error {
	if err := ReadDepths(ctx, client, sess, s); err != nil || s.Depths.OutOfTime {
		return err
	}
	if err := findBlockedHolding(ctx, client, sess, s); err != nil || s.UsedAPI || s.Depths.Aborted {
		return err
	}
	if err := verifyObjects(ctx, client, sess, s); err != nil {
		return err
	}
	findLegacySibling(ctx, client, sess, s)
	return readJournalByAMQP(ctx, client, sess, s)
}

// ReadSummary reads only what Operator.Glance needs from the management API. It returns the number
// of stuck dead letters by queue, without searching for their causes.
func ReadSummary(ctx context.Context, client *broker.Client, s *Snapshot) (stuck map[string]int64, err error) {
	ctx, cancel := withAPIBudget(ctx)
	defer cancel()
	if err := s.RunSteps(ctx, client, ReadOverview, readDelivery); err != nil {
		return nil, err
	}
	parking := client.Ladder.ParkingQueue()
	s.Queue[parking], err = client.Management.Queue(ctx, client.VHost, parking)
	if err != nil && !errors.Is(err, management.ErrNotFound) {
		return nil, err
	}
	s.Queue[parking] = s.withTotals(s.Queue[parking])
	// A refusal is acceptable, because each queue also reports its effective policy.
	if err := ReadPolicies(ctx, client, s); err != nil && !errors.Is(err, management.ErrRefused) {
		return nil, err
	}
	if err := listLadders(ctx, client, s); err != nil {
		return nil, err
	}
	for _, q := range s.Ladders.listed {
		unreadable := q.Held() + optional.OrZero(q.Delayed)
		isLevelWithUnreadable := unreadable > 0 && strings.HasPrefix(q.Name, client.Ladder.String()+".level-")
		if isLevelWithUnreadable || slices.Contains(s.Holding.Queues, q.Name) {
			s.Queue[q.Name] = q
		}
	}
	if len(s.Ladders.listed) > 0 {
		s.reportMissingStatistics()
	}
	s.Ladders.Siblings = findSiblings(client, s)
	readLeadersBestEffort(ctx, client, s)
	err = s.RunSteps(ctx, client, readLevelHistories, readFullestEntries, readFailedQueues, readConsumerQueues)
	stuck, unchecked := s.StuckDeadLetters(client.Ladder, NoCause)
	s.Unchecked = append(s.Unchecked, unchecked...)
	return stuck, err
}

// ReadRoutes reads only which queues are bound to which destinations, from the management API.
func ReadRoutes(ctx context.Context, client *broker.Client) (*Snapshot, error) {
	s := New()
	err := s.RunSteps(ctx, client, ReadOverview, readDelivery, listLadders, readDestinations, readConsumerQueues)
	s.UsedAPI = err == nil
	return s, err
}

// readDelivery reads the bindings of the delivery exchange.
func readDelivery(ctx context.Context, client *broker.Client, s *Snapshot) error {
	if err := readBindings(ctx, client, s, []string{client.Ladder.DeliveryExchange()}); err != nil {
		return err
	}
	return followDelivery(ctx, client, s)
}

// A Step fills a part of a snapshot. It can use the results of earlier steps.
type Step = func(context.Context, *broker.Client, *Snapshot) error

// RunSteps runs steps in order, and stops at the first error.
func (s *Snapshot) RunSteps(ctx context.Context, client *broker.Client, steps ...Step) error {
	for _, step := range steps {
		if err := step(ctx, client, s); err != nil {
			return err
		}
	}
	return nil
}

// Optional wraps a step so that a refusal or a timeout only adds a line to Snapshot.Unchecked. The
// step gets half a DialTimeout, because RabbitMQ's health checks hang while a node is frozen.
func Optional(subject string, step Step) Step {
	return func(ctx context.Context, client *broker.Client, s *Snapshot) error {
		limited, cancel := deadline.Within(ctx, stepTimeout(ctx, client))
		defer cancel()
		err := step(limited, client, s)
		_, refused := errors.AsType[*management.StatusError](err)
		timedOut := err != nil && limited.Err() != nil && ctx.Err() == nil
		if refused || timedOut {
			s.Unchecked = append(s.Unchecked, subject+": "+err.Error())
			return nil
		}
		return err
	}
}

// stepTimeout limits a step that may hang, so that time is left for the later steps.
func stepTimeout(ctx context.Context, client *broker.Client) time.Duration {
	return min(client.Session.DialTimeout, deadline.Remaining(ctx)) / 2
}

// withAPIBudget returns the context for the management API. It leaves AMQP one second of the
// caller's budget, or half of a short budget.
func withAPIBudget(ctx context.Context) (context.Context, context.CancelFunc) {
	left := deadline.Remaining(ctx)
	return deadline.WithBudget(ctx, max(left-time.Second, left/2))
}
