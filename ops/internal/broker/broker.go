// Package broker is a ladder on its broker as an operator reaches it: by AMQP, and by the management
// API.
package broker

import (
	"log/slog"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Client is what every operation needs.
type Client struct {
	Ladder       *ladder.Ladder
	Format       Format
	FailedQueues []string // those with other names than the default
	Session      session.Config
	Logger       *slog.Logger
	VHost        string
	Management   *management.Client // nil without one
	// StatisticsWait is how long an operation waits for current numbers. It is [StatisticsAge], except
	// in tests that have seen them already.
	StatisticsWait time.Duration
}

// Internals are the unexported parts of package ladder that operators need.
var Internals = inside.Of(new(ladder.Ladder))

// StatisticsAge is how old the numbers of the management API can be.
const StatisticsAge = 15 * time.Second

// Quiet is how long to wait for messages that are between two queues.
const Quiet = 500 * time.Millisecond
