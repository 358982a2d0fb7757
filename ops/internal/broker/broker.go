// Package broker gives operators access to a ladder's broker, by AMQP and by the management API.
package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Client has a ladder and the settings for reaching its broker. Without a Pool, it keeps no AMQP
// connection open.
type Client struct {
	Ladder       *ladder.Ladder
	Format       Format
	FailedQueues []string // failed queues with custom names
	Session      session.Config
	Logger       *slog.Logger
	VHost        string
	Management   *management.Client // nil if no management URL is configured
	// StatisticsWait is how long an operation waits for the broker to refresh its statistics. It is
	// [MaxStatisticsAge], except in tests.
	StatisticsWait time.Duration
	Pool           *Pool // can be nil
}

// Internals are the unexported parts of package ladder that operators need.
var Internals = inside.Of(new(ladder.Ladder))

// MaxStatisticsAge is how old the numbers of the management API can be.
const MaxStatisticsAge = 15 * time.Second

// SettleDelay is how long to wait for messages that are in transit between two queues.
const SettleDelay = 500 * time.Millisecond

// CanContinueWithoutAPI reports whether an operation can continue with AMQP alone after an error of
// the management API.
func CanContinueWithoutAPI(ctx context.Context, err error) bool {
	return ctx.Err() == nil && !errors.Is(err, ladder.ErrInvalidConfig)
}

// AllowUnseenPoliciesHint ends the error of an operation that refuses to run without the API.
const AllowUnseenPoliciesHint = "To accept the risk, pass --allow-unseen-policies (AllowUnseenPolicies in a program)"

// WithContextCause adds context.Cause(ctx) to a non-nil err if ctx has ended.
func WithContextCause(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil {
		return err
	}
	if errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx)) {
		return err
	}
	return fmt.Errorf("%w: %w", context.Cause(ctx), err)
}

// AsRefusal reports whether the broker refused a call by closing the channel, and returns the
// broker's error. A lost connection is not a refusal.
func AsRefusal(err error) (*amqp.Error, bool) {
	refused, ok := errors.AsType[*amqp.Error](err)
	// amqp091-go sets Recover for errors that close only the channel.
	return refused, ok && refused.Server && refused.Recover
}

// WrapError prefixes err with the action that failed. If ctx has ended, context.Cause(ctx) replaces
// err. Otherwise WrapError adds [ladder.ErrNotConnected], unless the broker refused the call.
func WrapError(ctx context.Context, what string, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("ladder: %s: %w", what, context.Cause(ctx))
	}
	if _, ok := AsRefusal(err); !ok && !errors.Is(err, ErrClassicDisabled) {
		err = fmt.Errorf("%w: %w", ladder.ErrNotConnected, err)
	}
	return fmt.Errorf("ladder: %s: %w", what, err)
}

// IsNotFound reports whether the broker refused a call because an object does not exist.
func IsNotFound(err error) bool {
	refused, ok := AsRefusal(err)
	return ok && refused.Code == amqp.NotFound && !session.NodeDown(refused)
}
