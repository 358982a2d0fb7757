package pace

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/survey"
)

// unlimited stands for a limit that a queue does not have.
const unlimited = math.MaxInt64

// limits are the most ready messages and bytes that a queue holds.
type limits struct {
	amount
	countsHeaders bool // towards the bytes
}

// limitsOf returns the limits of a type of queue. setting returns the value of a policy's key.
func limitsOf(kind, brokerVersion string, setting func(key string) (int64, bool)) limits {
	limit := func(key string) int64 {
		// A stream's limit is its retention: it always takes new messages.
		if value, ok := setting(key); ok && value >= 0 && kind != "stream" {
			return value
		}
		return unlimited
	}
	return limits{amount{limit("max-length"), limit("max-length-bytes")}, kind == "quorum" && !version.Before(brokerVersion, 4, 0, 0)}
}

func (l limits) exist() bool { return l.messages != unlimited || l.bytes != unlimited }

func (l limits) String() string {
	var parts []string
	if l.messages != unlimited {
		parts = append(parts, fmt.Sprint("max-length ", l.messages))
	}
	if l.bytes != unlimited {
		parts = append(parts, fmt.Sprint("max-length-bytes ", l.bytes))
	}
	return strings.Join(parts, " and ")
}

// size returns what a message counts towards the limits.
func (l limits) size(load Load) amount {
	if l.countsHeaders {
		return amount{1, load.body + load.headers}
	}
	return amount{1, load.body}
}

// learn finds the limits of a queue through the management API, or else its arguments through AMQP.
func (q *queue) learn(ctx context.Context) error {
	g, why := q.gate, "this needs the management API"
	if g.Site.Management != nil {
		err := q.ask(ctx)
		if err == nil || !site.CanContinueWithoutAPI(ctx, err) {
			return err
		}
		why = err.Error()
	}
	facts, _ := declare.Learn(ctx, g.session, q.name, map[string]any{})
	kind, _ := facts.Arguments["x-queue-type"].(string)
	q.limits = limitsOf(kind, g.session.Version(), func(key string) (int64, bool) { return table.Integer(facts.Arguments["x-"+key]) })
	if facts.Arguments != nil {
		g.Note(fmt.Sprintf("whether a policy limits the length of queue %s: %s", q.name, why))
		return nil
	}
	err := g.session.DoAbout(ctx, q.name, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclarePassive(q.name, true, false, false, false, nil)
		return err
	})
	if site.IsNotFound(err) {
		q.missing = !g.Indirect // a destination can lead to another queue than it names
		return nil
	}
	if _, refused := site.Refusal(err); err != nil && !refused && !errors.Is(err, session.ErrGarbled) {
		return err
	}
	g.Note(fmt.Sprintf("whether an argument or a policy limits the length of queue %s: %s", q.name, why))
	return nil
}

// ask reads the limits and the statistics of a queue from the management API.
func (q *queue) ask(ctx context.Context) error {
	at := q.gate.Site
	found, err := at.Management.Queue(ctx, at.VHost, q.name)
	if err != nil {
		return err
	}
	s := &survey.Snapshot{Broker: survey.Broker{Version: q.gate.session.Version()}}
	// Without the policies, the queue's effective definition decides, which comes with its statistics.
	if err := survey.LookAtPolicies(ctx, at, s); err != nil && found.Effective == nil && found.Messages == nil {
		q.gate.Note(fmt.Sprintf("whether a policy limits the length of queue %s: %v", q.name, err))
	}
	q.limits = limitsOf(found.Type, s.Broker.Version, func(key string) (int64, bool) { return survey.Integer(s.Setting(found, key)) })
	q.asked, q.reported = time.Now(), nil
	if found.Ready != nil && found.ReadyBytes != nil {
		q.reported = &amount{*found.Ready, *found.ReadyBytes}
	}
	return nil
}
