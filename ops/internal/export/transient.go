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
	// These patterns match the library's short-lived objects that have bindings. "echo-" queues are
	// exclusive, so they are never exported. The others are missing if they were declared during
	// the export, because RabbitMQ lists the bindings last.
	transientQueue    = regexp.MustCompile(anyLadder + `(echo-[A-Z2-7]+$|canary-)`)
	transientExchange = regexp.MustCompile(anyLadder + `(` + regexp.QuoteMeta(wire.ReplayInfix[1:]) + `|pause-note[.-])`)

	anyDelivery = regexp.MustCompile(`(` + broker.SizePattern + `delivery|^nsb\.v2\.delay-delivery|(^|_)celery_delayed_delivery)$`)
)

// isTransient reports whether end, the source or destination of b, is useless on a restored broker.
// That includes a server-named queue, because no program can declare it again.
func isTransient(end Reference, b binding) bool {
	if end.kind == ladder.ToExchange {
		return transientExchange.MatchString(end.Name)
	}
	return transientQueue.MatchString(end.Name) || strings.HasPrefix(end.Name, "amq.gen-") && anyDelivery.MatchString(b.Source)
}
