package export

import (
	"regexp"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// anyLadder matches the end of a ladder's name in any format, and a dot.
const anyLadder = `(` + broker.SizePattern + `|^nsb\.v2\.|(^|_)celery_delayed\.)`

var (
	// An echo's queue is exclusive, so no export has it. RabbitMQ lists bindings last, so an export
	// can also lack the others if they were declared meanwhile. Locks and probes have no bindings.
	transientQueue    = regexp.MustCompile(anyLadder + `(echo-[A-Z2-7]+$|canary-)`)
	transientExchange = regexp.MustCompile(anyLadder + `(` + regexp.QuoteMeta(wire.ReplayInfix[1:]) + `|pause-note[.-])`)

	anyDelivery = regexp.MustCompile(`(` + broker.SizePattern + `delivery|^nsb\.v2\.delay-delivery|(^|_)celery_delayed_delivery)$`)
)

// isTransient tells whether a restored broker has no use for one end of a binding. That includes a
// queue that the broker has named, because no program can declare it again.
func isTransient(end Reference, b binding) bool {
	if end.kind == ladder.ToExchange {
		return transientExchange.MatchString(end.Name)
	}
	return transientQueue.MatchString(end.Name) || strings.HasPrefix(end.Name, "amq.gen-") && anyDelivery.MatchString(b.Source)
}
