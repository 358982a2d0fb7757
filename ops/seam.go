package ops

import (
	"context"
	"log/slog"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/seam"
	"github.com/rabbitladder/ladder/internal/session"
)

// These are unexported parts of package ladder. Package seam describes them.
var (
	sessionConfig     = filled[func(*ladder.Connection, string) (session.Config, error)](seam.SessionConfig)
	verifyEach        = filled[func(context.Context, *ladder.Ladder, *session.Session) (map[string]error, []string)](seam.VerifyEach)
	adapt             = filled[func(*ladder.Ladder, context.Context, *session.Session, func(*ladder.Ladder, *amqp.Channel) error) error](seam.Adapt)
	legacyChain       = filled[func(*ladder.Ladder) *ladder.Ladder](seam.LegacyChain)
	consumerArguments = filled[func(ladder.QueueType, map[string]any) map[string]any](seam.ConsumerArguments)
	publishingOf      = filled[func(*ladder.Delivery) amqp.Publishing](seam.Publishing)
	republishEach     = filled[sendEach](seam.Republish)
	parkEach          = filled[sendEach](seam.Park)
	republishToQueues = filled[func(context.Context, *ladder.Publisher, []*ladder.Delivery, []string) []error](seam.RepublishToQueues)
	wholeDelay        = filled[ladder.PublishOption](seam.WholeDelay)
	offersHolding     = filled[func(*ladder.Ladder, *session.Session) bool](seam.OffersHolding)
	withoutHolding    = filled[func(*ladder.Ladder) *ladder.Ladder](seam.WithoutHolding)
	awaitHolding      = filled[func(context.Context, *ladder.Publisher) error](seam.AwaitHolding)
	newLevelPublisher = filled[func(*ladder.Ladder, ladder.PublisherConfig) (*ladder.Publisher, error)](seam.NewLevelPublisher)
	entryObjects      = filled[func(*ladder.Ladder, string) ladder.Topology](seam.EntryObjects)
	declareEntry      = filled[func(*ladder.Ladder, context.Context, *session.Session, string) error](seam.DeclareEntry)
	newIntake         = filled[func(*ladder.Ladder, string, *slog.Logger) seam.Intake](seam.NewIntake)
	isRetry           = filled[func(string) bool](seam.IsRetry)
	isStream          = filled[func(context.Context, *session.Session, string) bool](seam.IsStream)
	isTemporary       = filled[func(context.Context, *session.Session, string) (bool, bool)](seam.IsTemporary)
	copyOf            = filled[func(*ladder.Delivery) *ladder.Delivery](seam.Copied)
)

type sendEach = func(context.Context, *ladder.Publisher, []*ladder.Delivery, []string, []time.Time) []error

// filled returns a value that package ladder has put into package seam.
func filled[F any](value any) F {
	f, ok := value.(F)
	if !ok {
		panic("ops: package ladder has not filled in the seam")
	}
	return f
}
