package ops

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/change"
	"github.com/rabbitladder/ladder/ops/internal/policy"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// A ParkingPolicy is a RabbitMQ policy that adds a parking queue to a ladder in another library's
// format ([ladder.Config].Format). Those libraries declare no parking queue. Unroutable messages
// then stay in the last level that they waited in, and 32 such messages block that level for all
// destinations. The policy changes no object of the ladder and can be removed again.
//
// Messages are not parked if an exchange is bound to their destination, even if that exchange leads
// to no queue. [Operator.Inspect] reports such exchanges as [DestinationThroughExchange].
type ParkingPolicy struct {
	Name       string         `json:"name"`
	VHost      string         `json:"vhost,omitempty"`
	Pattern    string         `json:"pattern"`
	ApplyTo    string         `json:"apply-to"`
	Priority   int            `json:"priority"`
	Definition map[string]any `json:"definition"`
}

// Command returns the shell command that sets the policy. Declare the unroutable exchange and the
// parking queue first; see [ladder.Ladder.DeclareParking].
func (p ParkingPolicy) Command() string {
	return policy.Command(p.VHost, p.managementPolicy())
}

func (p ParkingPolicy) managementPolicy() management.Policy {
	return management.Policy{
		Name:       p.Name,
		Pattern:    p.Pattern,
		ApplyTo:    p.ApplyTo,
		Priority:   p.Priority,
		Definition: p.Definition,
	}
}

// ParkingPolicy returns the policy for the ladder, without setting it. The error wraps
// [ladder.ErrInvalidConfig] if the ladder has this library's own format, which needs no policy.
func (o *Operator) ParkingPolicy() (ParkingPolicy, error) {
	if o.client.Format.Parks {
		return ParkingPolicy{}, fmt.Errorf("%w: %s parks messages by itself: the policy is only for ladders of other formats", ladder.ErrInvalidConfig, o.client.Ladder)
	}
	return parkingPolicy(o.client.Ladder, o.client.VHost), nil
}

// AddParkingPolicy declares the unroutable exchange and the parking queue, and sets the policy.
// Messages that are already stuck in a level are parked when RabbitMQ retries, within three
// minutes. A second call is safe, and adds only what is missing. The error wraps
// [ladder.ErrTopologyMissing] if the delivery exchange does not exist.
//
// AddParkingPolicy needs the management API and a user with the tag policymaker. RabbitMQ applies
// only one policy to each exchange. If another policy already applies to the delivery exchange,
// nothing is changed, and the error says what to add to that policy. Edit the policy, then retry.
func (o *Operator) AddParkingPolicy(ctx context.Context) error {
	parking, other, exists, err := o.competingPolicy(ctx)
	if err != nil {
		return err
	}
	if !exists {
		return fmt.Errorf("%w: exchange %s: declare the ladder, or check its name", ladder.ErrTopologyMissing, o.client.Ladder.DeliveryExchange())
	}
	if other != nil && other.Definition[topic.AlternateExchange] != o.client.Ladder.UnroutableExchange() {
		return fmt.Errorf("ladder: %s acts on exchange %s already, and RabbitMQ applies only one policy: add %q: %q to that policy and try again", other, o.client.Ladder.DeliveryExchange(), topic.AlternateExchange, o.client.Ladder.UnroutableExchange())
	}
	declareParking := func(l *ladder.Ladder, ch *amqp.Channel) error { return l.DeclareParking(ctx, ch) }
	err = o.client.WithSession(ctx, func(s *session.Session) error {
		return broker.Internals.WithBrokerArguments(ctx, o.client.Ladder, s, declareParking)
	})
	if err != nil || other != nil {
		return err
	}
	return o.client.Management.PutPolicy(ctx, o.client.VHost, parking.managementPolicy())
}

// RemoveParkingPolicy deletes the policy, the unroutable exchange and the parking queue. It ignores
// objects that do not exist. While messages are parked, it changes nothing and returns a
// [*ladder.NotEmptyError]: replay or drop them first. It takes 15 seconds, like [Operator.Remove].
func (o *Operator) RemoveParkingPolicy(ctx context.Context) error {
	parking, other, _, err := o.competingPolicy(ctx)
	if err != nil {
		return err
	}
	if other != nil && other.Definition[topic.AlternateExchange] == o.client.Ladder.UnroutableExchange() {
		return fmt.Errorf("ladder: %s leads to exchange %s: remove %q from that policy and try again", other, o.client.Ladder.UnroutableExchange(), topic.AlternateExchange)
	}
	queues := []string{o.client.Ladder.ParkingQueue()}
	if err := change.RequireEmpty(ctx, &o.client, queues); err != nil {
		return err
	}
	if err := o.client.Management.DeletePolicy(ctx, o.client.VHost, parking.Name); err != nil && !errors.Is(err, management.ErrNotFound) {
		return err
	}
	if err := o.client.WithSession(ctx, func(s *session.Session) error {
		return s.Do(ctx, func(ch *amqp.Channel) error {
			return ch.ExchangeDelete(o.client.Ladder.UnroutableExchange(), false, false)
		})
	}); err != nil {
		return broker.WrapError(ctx, "delete exchange "+o.client.Ladder.UnroutableExchange(), err)
	}
	// The parking queue's exchange is gone, but messages that it has routed may still be arriving.
	if err := await.Sleep(ctx, broker.SettleDelay); err != nil {
		return err
	}
	if err := change.RequireNoReadyMessages(ctx, &o.client, queues); err != nil {
		return err
	}
	return o.client.WithSession(ctx, func(s *session.Session) error {
		return s.Do(ctx, func(ch *amqp.Channel) error {
			if _, err := ch.QueueDelete(o.client.Ladder.ParkingQueue(), false, false, false); err != nil {
				return broker.WrapError(ctx, "delete queue "+o.client.Ladder.ParkingQueue(), err)
			}
			return nil
		})
	})
}

// competingPolicy returns our parking policy, the foreign policy that applies to the delivery
// exchange (or nil), and whether that exchange exists.
func (o *Operator) competingPolicy(ctx context.Context) (parking ParkingPolicy, other *policy.Policy, exists bool, err error) {
	parking, err = o.ParkingPolicy()
	if err != nil {
		return parking, nil, false, err
	}
	if o.client.Management == nil {
		return parking, nil, false, fmt.Errorf("%w: a policy needs a ManagementURL: AMQP cannot set policies", ladder.ErrInvalidConfig)
	}
	delivery, err := o.client.Management.Exchange(ctx, o.client.VHost, o.client.Ladder.DeliveryExchange())
	exists = err == nil
	if err != nil && !errors.Is(err, management.ErrNotFound) {
		return parking, nil, false, err
	}
	s := &snapshot.Snapshot{Exchange: map[string]management.Exchange{o.client.Ladder.DeliveryExchange(): delivery}}
	if err := snapshot.ReadPolicies(ctx, &o.client, s); err != nil {
		return parking, nil, exists, err
	}
	if p := s.ExchangePolicy(o.client.Ladder.DeliveryExchange()); p != nil && p.Name != parking.Name {
		return parking, p, exists, nil
	}
	return parking, nil, exists, nil
}

func parkingPolicy(l *ladder.Ladder, vhost string) ParkingPolicy {
	return ParkingPolicy{
		Name:       l.ParkingQueue(),
		VHost:      vhost,
		ApplyTo:    "exchanges",
		Pattern:    "^" + regexp.QuoteMeta(l.DeliveryExchange()) + "$",
		Definition: map[string]any{topic.AlternateExchange: l.UnroutableExchange()},
	}
}
