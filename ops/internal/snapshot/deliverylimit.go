package snapshot

import (
	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/poison"
	"github.com/rabbitladder/ladder/internal/version"
)

// DeliveryLimitKey is the policy key that limits how often a quorum queue takes a message back.
const DeliveryLimitKey = "delivery-limit"

// DeliveryLimit returns a queue's delivery limit, and whether reads can reach it.
func (s *Snapshot) DeliveryLimit(q management.Queue) (limit int64, isReachable bool) {
	if q.Type != string(ladder.Quorum) {
		return 0, false
	}
	if limit, isSet := Integer(s.Setting(q, DeliveryLimitKey)); isSet {
		return limit, ReadsCanReach(limit)
	}
	return poison.DefaultLimit, HasDefaultDeliveryLimit(s.Broker.Version)
}

// ReadsCanReach reports whether reads can use up a delivery limit. A negative limit means none.
func ReadsCanReach(deliveryLimit int64) bool {
	const harmless = 100_000
	return 0 <= deliveryLimit && deliveryLimit < harmless
}

// HasDefaultDeliveryLimit reports whether a version may limit quorum queues that set no limit.
func HasDefaultDeliveryLimit(brokerVersion string) bool {
	return !version.Before(brokerVersion, 4, 0, 0)
}

// IsEffectiveDeliveryLimit reports whether a delivery-limit is below the one that ladder sets.
func IsEffectiveDeliveryLimit(deliveryLimit any) bool {
	limit, ok := Integer(deliveryLimit)
	return ok && 0 <= limit && limit < declare.NoDeliveryLimit
}
