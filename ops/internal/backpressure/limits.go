package backpressure

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// unlimited stands for a limit that a queue does not have.
const unlimited = math.MaxInt64

// limits are a queue's max-length, max-length-bytes and message TTL.
type limits struct {
	amount
	countsHeaders  bool // headers count towards max-length-bytes
	delaysRequeues bool // the queue has RabbitMQ's delayed retry

	hasTTL                bool
	ttl                   time.Duration
	hasDeadLetterExchange bool
}

// limitsOf returns a queue's limits. The callback looks up a key such as "max-length".
func limitsOf(kind, brokerVersion string, setting func(key string) (int64, bool)) limits {
	limit := func(key string) int64 {
		// A stream is never full: its limits only decide when old messages are removed.
		if value, ok := setting(key); ok && value >= 0 && kind != "stream" {
			return value
		}
		return unlimited
	}
	l := limits{
		messages:      limit("max-length"),
		bytes:         limit("max-length-bytes"),
		countsHeaders: kind == "quorum" && !version.Before(brokerVersion, 4, 0, 0),
	}
	if ms := limit("message-ttl"); ms < int64(unlimited/time.Millisecond) {
		l.hasTTL = true
		l.ttl = time.Duration(ms) * time.Millisecond
	}
	return l
}

func (l limits) exist() bool { return l.messages != unlimited || l.bytes != unlimited || l.hasTTL }

// hidesRequeues reports whether requeued messages use up a length limit, although AMQP omits them.
func (l limits) hidesRequeues() bool {
	hasLengthLimit := l.messages != unlimited || l.bytes != unlimited
	return l.delaysRequeues && hasLengthLimit
}

func (l limits) String() string {
	var parts []string
	if l.messages != unlimited {
		parts = append(parts, fmt.Sprint("max-length ", l.messages))
	}
	if l.bytes != unlimited {
		parts = append(parts, fmt.Sprint("max-length-bytes ", l.bytes))
	}
	if l.hasTTL {
		parts = append(parts, fmt.Sprint("a message TTL of ", l.ttl))
	}
	return cmp.Or(strings.Join(parts, " and "), "unknown policies")
}

// size returns how much of the limits a message uses up.
func (l limits) size(load Load) amount {
	if l.countsHeaders {
		return amount{1, load.body + load.headers}
	}
	return amount{1, load.body}
}

// loadLimits reads the queue's limits from the management API. If the API is unavailable,
// loadLimits uses AMQP, which reveals the queue's arguments but not its policies.
func (q *queue) loadLimits(ctx context.Context) error {
	l := q.limiter
	why := errors.New("this needs the management API")
	if l.Client.Management != nil {
		err := q.refreshFromAPI(ctx)
		if err == nil || !broker.CanContinueWithoutAPI(ctx, err) {
			return err
		}
		why = err
	}
	facts, _ := declare.DiscoverQueue(ctx, l.session, q.name, map[string]any{})
	kind, _ := facts.Arguments["x-queue-type"].(string)
	// A quorum queue can pass for a classic one, and its byte limit also counts headers.
	kind = cmp.Or(kind, "quorum")
	argument := func(key string) (int64, bool) { return table.Integer(facts.Arguments["x-"+key]) }
	q.limits = limitsOf(kind, l.session.Version(), argument)
	q.limits.hasDeadLetterExchange = facts.Arguments["x-dead-letter-exchange"] != nil
	q.policiesUnknown = true
	if facts.Arguments != nil {
		return q.reportUnseenLimits("a policy", why, l.AllowUnseenPolicies)
	}
	err := snapshot.CheckLongName(ctx, l.Client, l.session, q.name)
	if err == nil {
		err = l.session.DoForQueue(ctx, q.name, func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclarePassive(q.name, true, false, false, false, nil)
			return err
		})
	}
	if broker.IsNotFound(err) || errors.Is(err, ladder.ErrTopologyMissing) {
		q.missing = !l.Indirect // with Indirect, the name was only guessed from the destination
		q.uncountable = true
		return nil
	}
	if _, refused := broker.AsRefusal(err); err != nil && !refused && !errors.Is(err, session.ErrRefusalLost) {
		return err
	}
	seemsMissing := err != nil && errors.Is(why, management.ErrNotFound) // the publish will tell
	return q.reportUnseenLimits("an argument or a policy", why, l.AllowUnseenPolicies || seemsMissing)
}

// reportUnseenLimits records that the limits from a source are unknown, or returns an error if the
// replay may not go on without knowing them.
func (q *queue) reportUnseenLimits(source string, why error, mayGoOn bool) error {
	unseen := fmt.Errorf("whether %s limits the length of queue %s or sets a TTL: %w", source, q.name, why)
	if !mayGoOn {
		return fmt.Errorf("could not check %w. %s", unseen, broker.AllowUnseenPoliciesHint)
	}
	q.limiter.ReportUnchecked(unseen.Error())
	return nil
}

func (q *queue) refreshFromAPI(ctx context.Context) error {
	at := q.limiter.Client
	found, err := at.Management.Queue(ctx, at.VHost, q.name)
	if err != nil {
		return err
	}
	s := &snapshot.Snapshot{Broker: snapshot.Broker{Version: q.limiter.session.Version()}}
	// If the policies cannot be read, Setting uses the effective policy in the queue's statistics.
	err = snapshot.ReadPolicies(ctx, at, s)
	q.policiesUnknown = err != nil && found.Effective == nil && found.Messages == nil
	if q.policiesUnknown {
		q.limiter.ReportUnchecked(fmt.Sprintf("whether a policy limits the length of queue %s or sets a TTL: %v", q.name, err))
	}
	setting := func(key string) (int64, bool) { return snapshot.Integer(s.Setting(found, key)) }
	q.limits = limitsOf(found.Type, s.Broker.Version, setting)
	q.limits.hasDeadLetterExchange = s.Setting(found, "dead-letter-exchange") != nil
	q.limits.delaysRequeues = version.AtLeast(s.Broker.Version, 4, 3, 0) && s.DelaysRequeues(found)
	q.refreshedAt = time.Now()
	q.delayed = int(optional.OrZero(found.Delayed))
	q.reported = nil
	if found.Ready != nil && found.ReadyBytes != nil {
		// ReadyBytes includes the delayed messages.
		q.reported = &amount{*found.Ready + int64(q.delayed), *found.ReadyBytes}
	}
	return nil
}
