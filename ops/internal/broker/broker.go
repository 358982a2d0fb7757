// Package broker gives operators access to a ladder's broker, by AMQP and by the management API.
package broker

import (
	"log/slog"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Client has a ladder and the settings for reaching its broker. It keeps no AMQP connection open.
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
}

// Internals are the unexported parts of package ladder that operators need.
var Internals = inside.Of(new(ladder.Ladder))

// MaxStatisticsAge is how old the numbers of the management API can be.
const StatisticsAge = 15 * time.Second

// SettleDelay is how long to wait for messages that are in transit between two queues.
const Quiet = 500 * time.Millisecond
