package snapshot

import (
	"context"
	"errors"
	"fmt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// CheckLongName returns an error if asking for a queue would make the broker close the connection;
// see [entry.CanLookFor]. It finds that out on a temporary connection.
//
// The error wraps [ladder.ErrTopologyMissing] if the management API says that the queue is missing.
// Otherwise it wraps [session.ErrRefusalLost], because a missing permission has the same effect.
func CheckLongName(ctx context.Context, client *broker.Client, sess *session.Session, queue string) error {
	if entry.CanLookFor(queue, client.VHost) {
		return nil
	}
	if err := declare.CheckQueueExists(ctx, sess, queue); !errors.Is(err, session.ErrRefusalLost) {
		return nil // the caller's own request gets any other error too
	}
	if client.Management != nil {
		if _, err := client.Management.Queue(ctx, client.VHost, queue); errors.Is(err, management.ErrNotFound) {
			return fmt.Errorf("%w: queue %q does not exist", ladder.ErrTopologyMissing, queue)
		}
	}
	return fmt.Errorf("ladder: queue %q does not exist, or the user lacks a permission for it: %w", queue, session.ErrRefusalLost)
}
