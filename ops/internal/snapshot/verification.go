package snapshot

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Verification is what AMQP alone shows about the ladder's objects. It is empty if the management
// API was used.
type Verification struct {
	Mismatches []*ladder.TopologyMismatchError // objects whose properties differ from the expected ones
	Missing    []string                        // objects that do not exist, such as "queue x"
	Refused    []string                        // objects that the user has no permission for
	Reason     string                          // the error for the last object in Refused
}

// verifyObjects checks each object of the ladder by AMQP.
func verifyObjects(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) error {
	var errs map[string]error
	errs, s.Legacy = broker.Internals.VerifyEach(ctx, client.Ladder, sess)
	for what, err := range errs {
		var mismatch *ladder.TopologyMismatchError
		_, refused := broker.Refusal(err)
		switch {
		case errors.As(err, &mismatch):
			s.Verification.Mismatches = append(s.Verification.Mismatches, mismatch)
		case errors.Is(err, ladder.ErrTopologyMissing):
			s.Verification.Missing = append(s.Verification.Missing, what)
		case !refused || ctx.Err() != nil:
			return broker.During(ctx, "verify "+what, err)
		default:
			s.Verification.Refused, s.Verification.Reason = append(s.Verification.Refused, what), err.Error()
		}
	}
	slices.Sort(s.Verification.Missing)
	slices.SortFunc(s.Verification.Mismatches, func(a, b *ladder.TopologyMismatchError) int { return strings.Compare(a.Object, b.Object) })
	return nil
}
