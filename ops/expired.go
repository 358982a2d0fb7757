package ops

import (
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
)

// ErrExpired means that a replay or a correction has left failed messages whose deadline has
// passed; see [ladder.WithDeadline]. Result.Errors has this error once, and Result.KeptExpired
// counts the messages. Filter.Expired selects them, and [AllowExpired] lets a replay send them.
var ErrExpired = errors.New("ladder: the deadline has passed")

// isExpired reports whether a message has a deadline that has passed. An Expiration and a
// consumer's MaxAge are no deadlines, because a replay starts them again.
func isExpired(headers amqp.Table) bool {
	ms, ok := table.Integer(headers[ladder.HeaderDeadline])
	deadline := jsontime.OrZero(time.UnixMilli(ms))
	return ok && !deadline.IsZero() && !deadline.After(time.Now())
}

// addExpiredError adds one error for all expired messages, so that they hide no other errors.
func (r *Result) addExpiredError() {
	if r.KeptExpired > 0 {
		r.addFirstError(fmt.Errorf("%w: the replay leaves %s", ErrExpired, humanize.Count(r.KeptExpired, "message")))
	}
}
