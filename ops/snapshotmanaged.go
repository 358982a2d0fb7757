package ops

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// A step reads a part of a snapshot. It can use the parts before it.
type step func(context.Context, *snapshot) error

func (s *snapshot) take(ctx context.Context, steps ...step) error {
	for _, look := range steps {
		if err := look(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// optional returns a step whose subject stays unseen if the API refuses it or takes long. Health
// checks wait for frozen nodes.
func (o *Operator) optional(subject string, look step) step {
	return func(ctx context.Context, s *snapshot) error {
		limited, cancel := deadline.Within(ctx, o.site.Session.DialTimeout/2)
		defer cancel()
		err := look(limited, s)
		if _, refused := errors.AsType[*management.StatusError](err); refused || err != nil && limited.Err() != nil && ctx.Err() == nil {
			s.unseen = append(s.unseen, subject+": "+err.Error())
			return nil
		}
		return err
	}
}

// lookManaged reads everything that the management API shows.
func (o *Operator) lookManaged(ctx context.Context, s *snapshot) error {
	err := s.take(ctx,
		o.lookAtOverview, o.listLadders, o.lookAtObjects, o.lookAtDestinations,
		o.optional("feature flags", o.lookAtFlags),
		o.optional("memory and disk alarms", o.lookAtAlarms),
		o.optional("which nodes run, and since when", o.lookAtNodes),
		o.optional("policies", o.lookAtPolicies),
		o.lookAtOtherLadders, o.lookAtFailed, o.lookAtConsumerQueues,
		o.optional("quorum queues without a leader", o.lookAtLeaders),
		o.lookAtDeadLetters, o.lookForCrashes, o.sampleDeadLetters,
	)
	s.managed, s.legacy = err == nil, legacyQueues(o.site.Ladder, s)
	s.nameMissingStatistics()
	return err
}

func (o *Operator) lookAtOverview(ctx context.Context, s *snapshot) error {
	overview, err := o.site.Management.Overview(ctx)
	s.vhost, s.version, s.cluster, s.statisticsOff = o.site.VHost, overview.Version, overview.ClusterName, overview.StatisticsOff
	if s.statisticsOff {
		o.lookAtTotals(ctx, s)
	}
	return err
}

func (o *Operator) lookAtAlarms(ctx context.Context, s *snapshot) (err error) {
	s.alarms, err = o.site.Management.Alarms(ctx)
	return err
}

func (o *Operator) glanceManaged(ctx context.Context, s *snapshot) (err error) {
	if err := o.lookAtOverview(ctx, s); err != nil {
		return err
	}
	delivery, parking := o.site.Ladder.DeliveryExchange(), o.site.Ladder.ParkingQueue()
	if s.bindings[delivery], err = o.site.Management.BindingsFrom(ctx, o.site.VHost, delivery); err != nil && !errors.Is(err, management.ErrNotFound) {
		return err
	}
	if s.queue[parking], err = o.site.Management.Queue(ctx, o.site.VHost, parking); err != nil && !errors.Is(err, management.ErrNotFound) {
		return err
	}
	s.queue[parking] = s.counted(s.queue[parking])
	if err := o.lookAtPolicies(ctx, s); err != nil && !errors.Is(err, management.ErrRefused) { // the queues name their policies, too
		return err
	}
	if err := o.listLadders(ctx, s); err != nil {
		return err
	}
	for _, q := range s.listed {
		if q.Held()+orZero(q.Delayed) > 0 && strings.HasPrefix(q.Name, o.site.Ladder.String()+".level-") || slices.Contains(s.holding, q.Name) {
			s.queue[q.Name] = q
		}
	}
	if len(s.listed) > 0 {
		s.nameMissingStatistics()
	}
	s.siblings = o.siblingsIn(s)
	o.glanceAtLeaders(ctx, s)
	err = s.take(ctx, o.lookAtDeadLetters, o.glanceAtEntries, o.lookAtFailed, o.lookAtConsumerQueues)
	s.judgeDeadLetters(o.site.Ladder, noCause)
	return err
}

// anyGeometry matches the part of an object's name that follows the ladder's name, such as ".25x1s.".
const anyGeometry = `\.\d+x\d+(ms|s|m|h)\.`

// listLadders lists the queues of all ladders of this library's format.
func (o *Operator) listLadders(ctx context.Context, s *snapshot) (err error) {
	if s.listed, err = o.listQueues(ctx, s, anyGeometry+`(parking|hold-[0-9]+|level-.+)$`); err != nil {
		return err
	}
	s.listedSeen = true
	s.sortOutEntries(o.site.Ladder)
	s.holding = slices.DeleteFunc(o.site.Ladder.HoldingQueues(), func(name string) bool { return !s.isListed(name) })
	return nil
}

func (s *snapshot) isListed(queue string) bool {
	return slices.ContainsFunc(s.listed, func(q management.Queue) bool { return q.Name == queue })
}

func (o *Operator) lookAtObjects(ctx context.Context, s *snapshot) error {
	t := site.WithParking(o.site.Ladder)
	if len(s.holding) > 0 {
		t = site.Joined(t, holdingPart(o.site.Ladder))
	}
	var mu sync.Mutex
	var calls []func() error
	for _, e := range t.Exchanges {
		calls = append(calls, func() error {
			found, err := o.site.Management.Exchange(ctx, o.site.VHost, e.Name)
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			if err != nil {
				return err
			}
			bindings, err := o.site.Management.BindingsFrom(ctx, o.site.VHost, e.Name)
			if err != nil && !errors.Is(err, management.ErrNotFound) {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			s.exchange[e.Name], s.bindings[e.Name] = found, bindings
			return nil
		})
	}
	return site.Concurrently(append(calls, o.queueCalls(ctx, s, &mu, queueNames(t))...))
}

// queueCalls returns calls that read queues into the snapshot. They skip queues that do not exist.
func (o *Operator) queueCalls(ctx context.Context, s *snapshot, mu *sync.Mutex, names []string) []func() error {
	calls := make([]func() error, len(names))
	for i, name := range names {
		calls[i] = func() error {
			found, err := o.site.Management.Queue(ctx, o.site.VHost, name)
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			s.queue[name] = s.counted(found)
			return nil
		}
	}
	return calls
}

func (o *Operator) lookAtDestinations(ctx context.Context, s *snapshot) error {
	if err := o.lookAtEntries(ctx, s); err != nil {
		return err
	}
	var bindings []management.Binding
	for _, w := range s.ways(o.site.Ladder) {
		bindings = append(bindings, w.Binding)
	}
	if o.site.Format.ViaExchanges {
		for _, b := range s.bindings[o.site.Ladder.DeliveryExchange()] {
			if _, seen := s.bindings[b.Destination]; seen || b.DestinationType != "exchange" {
				continue
			}
			found, onward, err := o.exchangeBehind(ctx, b.Destination)
			if err != nil {
				return err
			}
			s.exchange[b.Destination], s.bindings[b.Destination] = found, onward
			bindings = append(bindings, onward...)
		}
	}
	names := map[string]bool{}
	for _, b := range bindings {
		if _, seen := s.queue[b.Destination]; b.DestinationType == "queue" && !seen {
			names[b.Destination] = true
		}
	}
	return site.Concurrently(o.queueCalls(ctx, s, new(sync.Mutex), slices.Collect(maps.Keys(names))))
}

// exchangeBehind reads an exchange that is bound to the delivery exchange. It ignores an exchange
// that was just deleted.
func (o *Operator) exchangeBehind(ctx context.Context, name string) (e management.Exchange, onward []management.Binding, err error) {
	if e, err = o.site.Management.Exchange(ctx, o.site.VHost, name); err == nil {
		onward, err = o.site.Management.BindingsFrom(ctx, o.site.VHost, name)
	}
	if errors.Is(err, management.ErrNotFound) {
		err = nil
	}
	return e, onward, err
}

// boundQueues returns a test of whether a ladder's bindings lead to a queue or to its entry.
func boundQueues(ladderName string, bindings []management.Binding) func(queue string) bool {
	bound := map[string]bool{}
	for _, b := range bindings {
		bound[b.Destination] = b.DestinationType == "queue"
	}
	return func(queue string) bool { return bound[queue] || bound[entry.Of(ladderName, queue).Queue()] }
}

// lookAtOtherLadders finds other ladders by their parking queues, and queues that are bound in
// both.
func (o *Operator) lookAtOtherLadders(ctx context.Context, s *snapshot) error {
	s.siblings = o.siblingsIn(s)
	ours := s.ways(o.site.Ladder)
	s.shared = map[string][]string{}
	for _, q := range s.listed {
		other, parking := strings.CutSuffix(q.Name, ".parking")
		if !parking || q.Name == o.site.Ladder.ParkingQueue() {
			continue
		}
		s.ladders = append(s.ladders, other)
		theirs, err := o.site.Management.BindingsFrom(ctx, o.site.VHost, other+".delivery")
		if err != nil && !errors.Is(err, management.ErrNotFound) {
			return err
		}
		bound := boundQueues(other, theirs)
		for _, b := range ours {
			if b.DestinationType == "queue" && bound(b.Destination) && !slices.Contains(s.shared[b.Destination], other) {
				s.shared[b.Destination] = append(s.shared[b.Destination], other)
			}
		}
	}
	return nil
}

func (o *Operator) lookAtFlags(ctx context.Context, s *snapshot) error {
	flags, err := o.site.Management.FeatureFlags(ctx)
	if err != nil {
		return err
	}
	s.flags = map[string]string{}
	for _, f := range flags {
		s.flags[f.Name] = f.State
	}
	return nil
}
