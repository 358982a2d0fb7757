package declare

import (
	"maps"
	"math"
)

// NoDeliveryLimit is the x-delivery-limit that keeps a quorum queue from dropping messages that
// were requeued often.
const NoDeliveryLimit = int64(math.MaxInt32)

// ConsumerArguments adds the defaults to the arguments of a queue that a consumer uses: its own or
// its failed queue.
func ConsumerArguments(defaultType string, given map[string]any) map[string]any {
	arguments := map[string]any{"x-queue-type": defaultType}
	maps.Copy(arguments, given)
	if _, limited := given["x-delivery-limit"]; !limited && arguments["x-queue-type"] == "quorum" {
		arguments["x-delivery-limit"] = NoDeliveryLimit
	}
	return arguments
}

// FailedArguments returns the arguments of a new failed queue. If a policy limits its length, it
// refuses messages instead of dropping the oldest. They then wait in the ladder. No argument
// protects it from other policies, such as one with expires.
func FailedArguments() map[string]any {
	return ConsumerArguments("quorum", map[string]any{"x-overflow": "reject-publish"})
}
