package session

import (
	"errors"
	"fmt"
	"regexp"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/version"
)

// This file names a broken exchange as the likely cause of an error, because the broker's own text
// gives no hint of it; see [version.MayBreakExchanges].

// BrokenExchangeGuide is the section of the manual that has the repairs.
const BrokenExchangeGuide = "docs/reference/broker.md#a-broken-exchange"

// vhostDownPattern matches the refusal of a connection to a virtual host that has not started.
var vhostDownPattern = regexp.MustCompile(`(?s)^INTERNAL_ERROR - access to vhost .* is down$`)

// ExplainInternalError adds the likely cause to an internal error of a call that names an
// auto-delete exchange. It returns other errors unchanged. A single such error is harmless, because
// a binding that meets a deletion causes it too.
func ExplainInternalError(brokerVersion string, err error) error {
	closed, ok := errors.AsType[*amqp.Error](err)
	if !ok || closed.Code != amqp.InternalError || !version.MayBreakExchanges(brokerVersion) {
		return err
	}
	return fmt.Errorf("%w; if this repeats, RabbitMQ has probably stored a broken exchange (rabbitmq-server#18393), "+
		"and the virtual host will not start after a restart: follow %s first", err, BrokenExchangeGuide)
}

func explainVHostDown(brokerVersion string, err error) error {
	if !version.MayBreakExchanges(brokerVersion) {
		return err
	}
	return fmt.Errorf("%w; if it stays down, RabbitMQ may have stored a broken exchange (rabbitmq-server#18393): follow %s", err, BrokenExchangeGuide)
}
