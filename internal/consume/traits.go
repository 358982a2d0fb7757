package consume

import (
	"math"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/poison"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/version"
)

// queueTraits are the facts about a queue that decide how a subscription may end, and how it gives
// messages back. They do not change during an epoch.
type queueTraits struct {
	singleActive bool // the queue is known to have x-single-active-consumer
	// maybeSingleActive is also true if the queue's arguments are unknown. A subscription is then
	// cancelled only after its handlers have finished, so that the next consumer's handlers never
	// run at the same time. That is always safe. The only cost is that a shutdown takes longer to
	// hand the prefetched messages to other consumers.
	maybeSingleActive bool
	preserveOrder     bool // the next consumer must get requeued messages first

	mayAutoDelete   bool          // the broker could delete the queue while it has no consumer
	consumerTimeout time.Duration // the queue's x-consumer-timeout, or 0

	seemsClassic   bool  // see mayCount
	nackIsFree     bool  // on this broker, a nack never counts towards a delivery limit
	nearLimitCount int64 // from this x-delivery-count on, a message is near the delivery limit

	deadLettersShowCount bool          // on this broker, a dead letter arrives with its old x-delivery-count
	deadLettersKeepCount bool          // and that count is held against the new queue's limit
	maxFlightTime        time.Duration // leaves most of a shutdown for the copies of such messages
	poison               poison.Queue
}

func newQueueTraits(info declare.QueueInfo, brokerVersion string, config *Config) queueTraits {
	argumentsUnknown := info.Arguments == nil
	singleActive := info.Arguments[declare.SingleActive] == true
	mayNeedOrder := argumentsUnknown && config.Concurrency == 1
	// A passive consumer declares nothing, and so does not know whether its queue is auto-delete.
	// It assumes that every classic queue is. Other queue types cannot be auto-delete.
	assumeAutoDelete := config.Passive && info.Classic
	timeoutMillis, _ := table.Integer(info.Arguments["x-consumer-timeout"])
	preserveOrder := singleActive || mayNeedOrder
	limit, chosen := deliveryLimit(info)
	queue := poison.Queue{
		Limit:       limit,
		DeadLetters: chosen && info.Arguments["x-dead-letter-exchange"] != nil,
		Ordered:     preserveOrder && config.Concurrency == 1,
		Patient:     singleActive && config.Concurrency == 1 && !config.ByKey,
		Prefetch:    config.Prefetch,
	}
	return queueTraits{
		singleActive:         singleActive,
		maybeSingleActive:    singleActive || argumentsUnknown,
		preserveOrder:        preserveOrder,
		mayAutoDelete:        info.Temporary || assumeAutoDelete,
		consumerTimeout:      time.Duration(timeoutMillis) * time.Millisecond,
		seemsClassic:         info.Classic,
		nackIsFree:           version.NackSkipsDeliveryLimit(brokerVersion),
		nearLimitCount:       nearLimitCount(info, brokerVersion, queue),
		deadLettersShowCount: !version.Before(brokerVersion, 4, 0, 0),
		deadLettersKeepCount: !version.Before(brokerVersion, 4, 3, 0),
		maxFlightTime:        min(longestFlightTime, config.ShutdownTimeout/4),
		poison:               queue,
	}
}

// mayCount reports whether the queue may count a message's deliveries towards a limit. A classic
// queue never does, but a quorum queue can pass for one (see declare.QueueInfo). Such a queue
// reveals itself when it delivers a message again, because only a quorum queue adds a count.
//
// A count that a publisher has copied misleads this test. The message can then lose its place.
func (t queueTraits) mayCount(raw *amqp.Delivery) bool {
	return deliveryCount(raw) > 0 || !t.seemsClassic
}

// mayBePastLimit reports whether a message may have come as a dead letter with a count that exceeds
// this queue's limit. The broker deletes such a message even at a requeue that does not count. The
// test is cautious, because a policy can lower the limit.
func (t queueTraits) mayBePastLimit(raw *amqp.Delivery) bool {
	return t.deadLettersKeepCount && deliveryCount(raw) >= t.poison.ResetCount()
}

// requeueIsFree reports whether a nack leaves a message and its count alone, as far as is known.
func (t queueTraits) requeueIsFree(raw *amqp.Delivery) bool {
	if t.nackIsFree {
		return !t.mayBePastLimit(raw)
	}
	return !t.mayCount(raw)
}

// countMatters reports whether one more counted delivery could harm a message. A suspect would seem
// to have crashed, and a message with a high count may meet only consumers that stop at once.
func (t queueTraits) countMatters(j *job) bool {
	return j.suspicion.Suspect || deliveryCount(&j.raw) >= t.poison.ResetCount()
}

// needsCopy reports whether a message must be replaced by a copy instead of being requeued.
func (t queueTraits) needsCopy(j *job) bool {
	return t.countMatters(j) && !t.requeueIsFree(&j.raw)
}

// deliveryLimit returns the limit that the queue's owner has chosen, or else RabbitMQ's default. The
// default also stands for a policy, which a consumer can't see.
func deliveryLimit(info declare.QueueInfo) (limit int64, chosen bool) {
	limit, given := table.Integer(info.Arguments["x-delivery-limit"])
	if !given || limit < 0 || limit >= declare.NoDeliveryLimit { // a negative number means no limit
		return poison.DefaultLimit, false
	}
	return limit, true
}

func nearLimitCount(info declare.QueueInfo, brokerVersion string, queue poison.Queue) int64 {
	switch {
	case !version.NackSkipsDeliveryLimit(brokerVersion):
		// No message needs special care, because before RabbitMQ 4.3 a nack counts towards the limit
		// just as a channel close does.
		return math.MaxInt64
	case info.Arguments == nil || info.Classic:
		return 1 // the delivery limit is unknown; mayCount exempts a queue that is really classic
	default:
		return queue.ResetCount() - 1
	}
}
