package ops

// A Finding is one problem.
type Finding struct {
	Severity Severity `json:"severity"`
	Code     Code     `json:"code"`
	// Object is what has the problem, such as "queue ladder.25x1s.level-07".
	Object string `json:"object"`
	// Problem says what is wrong and what it causes.
	Problem string `json:"problem"`
	// Remedy says what to do.
	Remedy string `json:"remedy"`
	// Minor marks a warning that needs no attention yet: [PolicyDropsMessages], or a large length
	// limit that the queues are far below. Hosted brokers give all queues such a limit.
	Minor bool `json:"minor,omitempty"`
}

// A Severity tells how bad a finding is.
type Severity string

const (
	// Error means that messages can be lost, late, early, blocked, duplicated or refused.
	Error Severity = "error"
	// Warning means that the ladder works, but the problem needs attention or can become an error.
	Warning Severity = "warning"
)

// A Code identifies a kind of finding. Codes never change.
type Code string

const (
	// LadderMissing means that none of the ladder's queues and exchanges exist.
	LadderMissing Code = "ladder-missing"
	// AccessRefused means that the user has no permission for some objects of the ladder. Only an
	// inspection without the management API reports this code.
	AccessRefused Code = "access-refused"
	// ExchangeMissing is an exchange of the ladder, or one of Report.Exchanges, that does not exist.
	ExchangeMissing Code = "exchange-missing"
	// ExchangeDifferent is an exchange of the ladder with the wrong type, arguments or properties.
	// As a warning, it is an exchange of yours that gets delayed messages, and whose type is not
	// topic, direct, fanout or headers.
	ExchangeDifferent Code = "exchange-different"
	// ExchangeBroken is a virtual host in which RabbitMQ has stored a broken record of an exchange
	// (rabbitmq-server#18393). The virtual host will not start after a restart of the broker.
	ExchangeBroken Code = "exchange-broken"
	// QueueMissing is a queue of the ladder that does not exist.
	QueueMissing Code = "queue-missing"
	// QueueDifferent is a queue of the ladder with the wrong type, arguments or properties.
	QueueDifferent Code = "queue-different"
	// BindingMissing is a missing binding within the ladder or to one of Report.Exchanges, or a
	// [ladder.Ladder.EntryQueue] or a splitter that leads to no queue.
	BindingMissing Code = "binding-missing"
	// BindingSurplus is a binding that the ladder did not declare, on one of its level exchanges,
	// holding exchanges or its exchange for unroutable messages.
	BindingSurplus Code = "binding-surplus"
	// ParkingUnreachable means that the exchange for unroutable messages is missing or leads to no
	// queue. Messages that no binding matches are then lost, or block a level.
	ParkingUnreachable Code = "parking-unreachable"
	// AlternateExchangeMissing means that unroutable messages are not parked, because the ladder is
	// in another library's format and no policy sets an alternate exchange.
	AlternateExchangeMissing Code = "alternate-exchange-missing"
	// PolicyTTL is a policy that shortens the wait of a level or makes parked, stopped or failed
	// messages expire. On a holding queue, a TTL makes messages early if their publisher's clock is
	// behind.
	PolicyTTL Code = "policy-ttl"
	// PolicyExpires is a policy that sets expires on failed queues or on the ladder's queues. It is
	// also reported for a failed queue that the policy may already have deleted.
	PolicyExpires Code = "policy-expires"
	// PolicyMaxLength is a policy that limits the length of failed queues or queues of the ladder.
	// With reject-publish, a limit of at least 100,000 messages or 100 MB is only a warning while
	// the queues stay below 80 % of the limit.
	PolicyMaxLength Code = "policy-max-length"
	// PolicyDropsMessages is a policy whose length limit or message TTL makes a queue of yours drop
	// messages. It is not reported if the queue has a dead-letter exchange, or if the queue's own
	// arguments set a limit that is as low. The code is also used for a policy that makes a
	// short-lived queue reject messages, because that queue misses them while it is full.
	PolicyDropsMessages Code = "policy-drops-messages"
	// PolicyOverflow is a policy that overrides reject-publish on a queue of the ladder. That turns
	// at-least-once dead-lettering off, so messages can be lost.
	PolicyOverflow Code = "policy-overflow"
	// PolicyDeadLetter is a policy that sets dead-lettering options on queues of the ladder. An
	// option without an effect gives only a line of Report.Notes that begins with this code.
	PolicyDeadLetter Code = "policy-dead-letter"
	// PolicyDeliveryLimit is a policy that limits how often a message can be read and put back. A
	// message that exceeds the limit leaves its level early. For other queues, see [ErrDeliveryLimit].
	PolicyDeliveryLimit Code = "policy-delivery-limit"
	// PolicyDelayedRetry is a policy that hides messages that are read and put back; see
	// [ErrDelayedRetry].
	PolicyDelayedRetry Code = "policy-delayed-retry"
	// PolicyAlternateExchange is a policy that gives the ladder's exchanges an alternate exchange.
	PolicyAlternateExchange Code = "policy-alternate-exchange"
	// PolicyFederation is a policy that federates failed queues or the ladder's objects.
	PolicyFederation Code = "policy-federation"
	// ManagementUnreachable is a management API at Config.ManagementURL that does not answer or
	// refuses the user.
	ManagementUnreachable Code = "management-unreachable"
	// FeatureFlagOff is a feature flag that the ladder needs and that is not enabled.
	FeatureFlagOff Code = "feature-flag-off"
	// BrokerVersion is a version of RabbitMQ that is too old, or has a bug that affects ladders.
	BrokerVersion Code = "broker-version"
	// BrokerAlarm is a node whose memory or disk alarm blocks publishers.
	BrokerAlarm Code = "broker-alarm"
	// MessageOverdue is a message in a classic level queue that is older than it should be.
	MessageOverdue Code = "message-overdue"
	// DeadLettersStuck are messages that a dead-letter worker has taken and cannot pass on.
	DeadLettersStuck Code = "dead-letters-stuck"
	// DeadLetteringStopped is a node whose dead-letter workers crashed and were not started again.
	DeadLetteringStopped Code = "dead-lettering-stopped"
	// DestinationStream is a stream that a ladder of quorum queues delivers to. Messages for the
	// stream can cause [DeadLetteringStopped], unless this library published them.
	DestinationStream Code = "destination-stream"
	// LevelConsumed is a level with messages that a client has left unacknowledged for some time.
	LevelConsumed Code = "level-consumed"
	// EntryStuck is a queue that refuses due messages. They pile up in its
	// [ladder.Ladder.EntryQueue]. It is also reported for one of Report.Exchanges.
	EntryStuck Code = "entry-stuck"
	// DestinationDoubled is a queue that gets messages both directly and through its entry queue.
	// Usually the queue has a direct binding beside its splitter, possibly with a wildcard.
	DestinationDoubled Code = "destination-doubled"
	// Leftovers are the exchanges, entry queues and empty failed queues that deleted queues
	// have left behind; see [Operator.Clean]. The code also names the routes of short-lived queues
	// that have outlasted a crash of the broker, if they keep messages from being parked.
	Leftovers Code = "leftovers"
	// HoldingBlocked is a holding queue whose first ready message has not expired, and blocks the
	// messages behind it. Either the publisher's clock was behind, or the message took a long time
	// to reach the broker.
	HoldingBlocked Code = "holding-blocked"
	// HoldingConsumed is a holding queue with a consumer, on RabbitMQ 4.4 or later.
	HoldingConsumed Code = "holding-consumed"
	// HoldingOrphaned is a ladder or a [Sibling] that was removed except for holding queues that
	// still have messages. It is reported instead of [LadderMissing] or [OtherGeometry].
	HoldingOrphaned Code = "holding-orphaned"
	// TopicPermissionBypassed is a user whose topic permissions restrict publishing to the ladder,
	// but who may write to a holding exchange without that restriction. Only [Operator.Verify] looks
	// for it, and needs the tag administrator. Before RabbitMQ 4.4, it is only a note.
	TopicPermissionBypassed Code = "topic-permission-bypassed"
	// ParkingNotEmpty is a parking queue with messages.
	ParkingNotEmpty Code = "parking-not-empty"
	// FailedNotEmpty is a failed queue with messages.
	FailedNotEmpty Code = "failed-not-empty"
	// QueuePaused is a queue whose consumers were told to take no messages; see [Operator.Pause].
	QueuePaused Code = "queue-paused"
	// BacklogAtRisk is a queue whose consumers hold back, while its TTL, length limit or expiry can
	// drop the waiting messages. Only [Operator.Inspect] reports it, and only if the journal shows
	// the [Hold]. Otherwise Report.Notes names the limits of a queue with messages and no consumer.
	BacklogAtRisk Code = "backlog-at-risk"
	// BrokerRestarted is a broker that restarted while messages waited. Some of them can be late.
	// Once all nodes have run for a day, a line of Report.Notes that begins with this code replaces
	// the finding.
	BrokerRestarted Code = "broker-restarted"
	// ClassicInCluster is a destination's classic queue on a cluster. It is down whenever its node
	// is. A queue behind an entry queue is not reported. On RabbitMQ 3, Report.Notes names the
	// classic queues behind Report.Exchanges.
	ClassicInCluster Code = "classic-in-cluster"
	// ClassicWithQuorum is a classic ladder with a quorum queue as a destination.
	ClassicWithQuorum Code = "classic-with-quorum"
	// DestinationUnbound is a destination in Config.Destinations that no queue is bound to.
	DestinationUnbound Code = "destination-unbound"
	// DestinationUnreachable is a binding of the delivery exchange that matches no routing key of
	// the ladder.
	DestinationUnreachable Code = "destination-unreachable"
	// DestinationThroughExchange is an exchange that is bound to the delivery exchange. In other
	// libraries' formats such an exchange is normal, and is reported only if it leads to no queue.
	DestinationThroughExchange Code = "destination-through-exchange"
	// DestinationRejects is a queue that rejects messages when it is full, and is bound directly.
	// Report.Notes names all permanent queues that are bound directly.
	DestinationRejects Code = "destination-rejects"
	// DestinationOverlap is a binding of the delivery exchange that also matches messages for
	// another destination, or retries of another queue. In one of Report.Exchanges or behind it, it
	// is a topic binding that also matches the ladder's routing key, such as "*.*.#".
	DestinationOverlap Code = "destination-overlap"
	// DeadLetterKeyLost is a bound queue that has no dead-letter routing key, and whose
	// dead-letter exchange can route neither the destination of its messages, nor the ladder's keys.
	DeadLetterKeyLost Code = "dead-letter-key-lost"
	// DeadLetterMisrouted is a bound queue that has no dead-letter routing key, and shares a
	// destination and its dead-letter exchange with another queue. The exchange routes that
	// destination to the other queue's dead-letter queue, although each queue has its own.
	DeadLetterMisrouted Code = "dead-letter-misrouted"
	// DeadLetterQueueMissing is a consumer's queue that dead-letters through the default exchange
	// into a queue that does not exist.
	DeadLetterQueueMissing Code = "dead-letter-queue-missing"
	// NoMajority is a quorum queue with at least half of its members down. The check covers the
	// ladder's queues, bound queues and failed queues.
	NoMajority Code = "no-majority"
	// MemberDown is a quorum queue that has a member down, but still has a majority. The check
	// covers the same queues as for [NoMajority].
	MemberDown Code = "member-down"
	// FewMembers are quorum queues with fewer than three members, although the cluster has nodes
	// for more. The check covers the same queues as for [NoMajority], and all others that have the
	// ladder's prefix, such as the timer of a pause. A cluster of two nodes is reported too.
	FewMembers Code = "few-members"
	// QueueNotRunning is a classic queue whose node is down, a quorum queue without a leader, or a
	// queue that does not answer. The check covers the same queues as for [NoMajority]. On RabbitMQ
	// 3.13 and 4.0, it misses a quorum queue that has stopped on a running node.
	QueueNotRunning Code = "queue-not-running"
	// OtherGeometry is a second ladder with the same name, but another unit or number of levels.
	OtherGeometry Code = "other-geometry"
	// SharedQueue is a queue that is also bound in a ladder with a different name, such as another
	// environment's ladder.
	SharedQueue Code = "shared-queue"
	// JournalMissing is a journal without its stream, its exchange or the binding between them. A
	// missing stream is reported only if [ladder.Config].Journal is set.
	JournalMissing Code = "journal-missing"
	// JournalDifferent is a queue or an exchange that has the journal's name, but another type.
	JournalDifferent Code = "journal-different"
	// JournalDown is a journal whose stream does not run, or has half of its replicas or more down.
	JournalDown Code = "journal-down"
	// JournalReplicaMissing means that a running node has no replica of the journal. Readers that
	// connect to that node fail.
	JournalReplicaMissing Code = "journal-replica-missing"
)
