package change

import (
	"context"
	"errors"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// RemoveJournal deletes the journal of a ladder that was just removed, if it has one. It deletes
// the exchange last, because a retry without the management API needs the exchange to find the
// stream.
func RemoveJournal(ctx context.Context, client *broker.Client) error {
	name, configured := []string{client.Ladder.JournalStream()}, client.Ladder.Config().Journal
	switch exists, err := client.HasJournal(ctx); {
	case errors.Is(err, ladder.ErrAccessRefused) && !configured:
		return nil // users of a ladder without a journal need no permission for its name
	case err != nil:
		return declare.JournalStays(err)
	case exists:
		return declare.JournalStays(DeleteEntries(ctx, client, name, name, nil))
	case configured || hasUnboundExchange(ctx, client):
		return declare.JournalStays(DeleteEntries(ctx, client, nil, name, nil))
	}
	return nil
}

// hasUnboundExchange reports whether the management API shows the exchange of a deleted stream.
func hasUnboundExchange(ctx context.Context, client *broker.Client) bool {
	if client.Management == nil {
		return false
	}
	name := client.Ladder.JournalStream()
	if _, err := client.Management.Exchange(ctx, client.VHost, name); err != nil {
		return false
	}
	bindings, err := client.Management.BindingsFrom(ctx, client.VHost, name)
	return len(bindings) == 0 && (err == nil || errors.Is(err, management.ErrNotFound))
}
