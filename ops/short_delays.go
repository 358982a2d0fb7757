package ops

import (
	"cmp"
	"fmt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// ShortDelays says where new messages with a delay of up to [ladder.Config].MaxHoldingDelay wait,
// as far as the broker and the operator's own ladder show it. A publisher still uses the levels if
// its own settings turn holding off, or if its test of the broker fails. The causes include its
// permissions, its clock, a limit of queues for the whole cluster, and a ban on classic queues.
type ShortDelays struct {
	// Path is [PathHolding] or [PathLevels], or "" if the reason is [HoldingUnseen].
	Path   Path          `json:"path"`
	Reason HoldingReason `json:"reason"`
	// Detail gives the reason in words.
	Detail string `json:"detail"`
}

// A HoldingReason says why holding queues are in use, or why they are not.
type HoldingReason string

const (
	// HoldingAvailable means that the holding queues exist, and that the broker can hold messages.
	HoldingAvailable HoldingReason = "available"
	// HoldingOtherKind means a classic ladder, or one in another library's format.
	HoldingOtherKind HoldingReason = "kind-of-ladder"
	// HoldingOff means that MaxHoldingDelay is negative.
	HoldingOff HoldingReason = "turned-off"
	// HoldingOlderBroker means that a node is older than RabbitMQ 4.4.
	HoldingOlderBroker HoldingReason = "older-broker"
	// HoldingNotDeclared means that a holding queue, its exchange or its binding is missing.
	HoldingNotDeclared HoldingReason = "not-declared"
	// HoldingQueueLimit means that the virtual host's limit of queues leaves no room for the holding
	// queues, or for the temporary queue with which a publisher tests the broker.
	HoldingQueueLimit HoldingReason = "queue-limit"
	// HoldingUnseen means that the operator could not look for the holding queues.
	HoldingUnseen HoldingReason = "unseen"
)

// whyNoHolding says why a ladder's publishers don't try holding queues, or returns "" if they do.
// isSupported is the result of holding.Supported.
func whyNoHolding(l *ladder.Ladder, isSupported bool) (reason HoldingReason, detail string) {
	switch {
	case len(l.HoldingQueues()) == 0:
		return HoldingOtherKind, "classic ladders and those of other formats have no holding queues"
	case l.Config().MaxHoldingDelay < 0:
		return HoldingOff, "MaxHoldingDelay (--max-holding-delay) turns holding off"
	case !isSupported:
		return HoldingOlderBroker, "the broker is older than RabbitMQ 4.4"
	}
	return "", ""
}

func reportShortDelays(l *ladder.Ladder, s *snapshot.Snapshot) *ShortDelays {
	if reason, detail := whyNoHolding(l, s.Holding.Supported); reason != "" {
		return &ShortDelays{PathLevels, reason, detail}
	}
	missing := len(l.HoldingQueues()) - len(s.Holding.Queues)
	if s.UsedAPI {
		missing = len(l.HoldingQueues()) - len(s.ExistingHoldingTopology(l).Bindings)
	}
	switch limit := s.Holding.QueueLimit; {
	case s.Broker.FeatureFlags["rabbitmq_4.4.0"] == "unavailable":
		return &ShortDelays{PathLevels, HoldingOlderBroker, "a node of the cluster is older than RabbitMQ 4.4"}
	case limit != nil && limit.Used+limit.Needed > limit.Max:
		detail := fmt.Sprintf("the virtual host has %d queues and a limit of %d, and holding needs %d more", limit.Used, limit.Max, limit.Needed)
		return &ShortDelays{PathLevels, HoldingQueueLimit, detail}
	case missing > 0 && !s.UsedAPI && !s.Holding.FoundMissing:
		return &ShortDelays{"", HoldingUnseen, "the holding queues could not be seen without the management API"}
	case missing > 0:
		detail := "the holding queues are not all declared yet. Run `ladder declare`, or wait until a publisher that is not passive has sent such delays for five seconds"
		return &ShortDelays{PathLevels, HoldingNotDeclared, commandline.Complete(detail, l)}
	}
	longest := commandline.InWords(cmp.Or(l.Config().MaxHoldingDelay, ladder.DefaultMaxHoldingDelay))
	return &ShortDelays{PathHolding, HoldingAvailable, "the broker can hold new messages with delays of up to " + longest + ", for each publisher whose own test succeeds"}
}
