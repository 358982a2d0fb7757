package cause

import (
	"reflect"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

// LastDeath returns the dead-lettering that is a failed message's last failure, if there is one.
// Its Time is zero after a repetition, because RabbitMQ records only the time of the first.
func LastDeath(d *ladder.Delivery) (death ladder.Death, ok bool) {
	if len(d.Deaths) == 0 {
		return death, false
	}
	death = d.Deaths[0]
	if len(d.Deaths) > 1 && death.Queue == ladder.FailedQueue(d.Deaths[1].Queue) {
		death = d.Deaths[1] // leaving the failed queue, say for an archive, is not a failure
	}
	stored, _ := wire.ParseOrigin(d.Headers, d.Destination) // by the consumer, at the last failed attempt
	isOlder := len(stored.Deaths) > 0 && reflect.DeepEqual(stored.Deaths[0], wire.Death(death))
	if d.Failure != nil && (isOlder || death.Queue == ladder.FailedQueue(d.Failure.Queue)) {
		return ladder.Death{}, false
	}
	if death.Count > 1 {
		death.Time = time.Time{}
	}
	return death, true
}
