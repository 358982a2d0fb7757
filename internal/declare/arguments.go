package declare

import (
	"maps"
	"math"
)

// NoDeliveryLimit is the x-delivery-limit that keeps a quorum queue from dropping messages that
// were requeued often.
const NoDeliveryLimit = int64(math.MaxInt32)

// ConsumerArguments adds the defaults to the arguments of a consumer's queue, or of its queue for
// failed messages.
func ConsumerArguments(defaultType string, given map[string]any) map[string]any {
	arguments := map[string]any{"x-queue-type": defaultType}
	maps.Copy(arguments, given)
	if _, limited := given["x-delivery-limit"]; !limited && arguments["x-queue-type"] == "quorum" {
		arguments["x-delivery-limit"] = NoDeliveryLimit
	}
	return arguments
}

// FailedQueueArguments returns the arguments of a new queue for failed messages. If a policy limits
// its length, the queue rejects new messages instead of dropping the oldest, and the rejected
// messages wait in the ladder. No argument protects the queue from other policies, such as expires.
func FailedArguments() map[string]any {
	return ConsumerArguments("quorum", map[string]any{"x-overflow": "reject-publish"})
}
