package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// ErrNoStream means that the journal's stream does not exist.
var ErrNoStream = errors.New("the stream does not exist")

// JournalFlags returns the command-line flags that select l, always including --journal.
func JournalFlags(l *ladder.Ladder) string {
	if l.Config().Journal {
		return Internals.CommandFlags(l)
	}
	return Internals.CommandFlags(l) + "--journal "
}

// Journal returns the ladder's journal, the stream that logs retries and failures.
func (c *Client) Journal() journal.Stream {
	return journal.Stream{Name: c.Ladder.JournalStream(), Session: c.Session, Logger: c.Logger}
}

// HasJournal reports whether the journal's stream exists. The broker logs an error for a passive
// declaration of a missing queue, so HasJournal tries that call only if the stream probably exists.
func (c *Client) HasJournal(ctx context.Context) (exists bool, err error) {
	name := c.Ladder.JournalStream()
	if c.Management != nil {
		q, err := c.Management.Queue(ctx, c.VHost, name)
		if err == nil || errors.Is(err, management.ErrNotFound) {
			return err == nil && q.Type == "stream", nil
		}
		if !CanContinueWithoutAPI(ctx, err) {
			return false, err
		}
	}
	err = c.WithSession(ctx, func(s *session.Session) error {
		if !c.Ladder.Config().Journal {
			// The stream probably exists if the exchange of the same name has a binding. With Peek,
			// a missing exchange causes no error in the broker's log.
			var bound bool
			err := s.Call(ctx, func() (err error) {
				bound, err = entry.Mark(name).Peek(ctx, s, false)
				return err
			})
			if errors.Is(err, session.ErrAccessRefused) {
				return nil
			}
			if !bound {
				return err
			}
		}
		err := declare.CheckQueueExists(ctx, s, name)
		if exists = err == nil; errors.Is(err, session.ErrMissing) {
			return nil
		}
		return err
	})
	return exists, err
}

// seemsToHaveJournal asks the management API without the proof that the API belongs to our broker.
// If another broker's API shows a journal that we lack, reading reports the missing stream.
func (c *Client) seemsToHaveJournal(ctx context.Context) bool {
	q, err := c.Management.Unchecked().Queue(ctx, c.VHost, c.Ladder.JournalStream())
	return err == nil && q.Type == "stream"
}

// ReadJournal calls f with a reader of the journal. ReadJournal tries one URL after the other,
// because only a node with a replica can deliver a stream's messages.
func (c *Client) ReadJournal(ctx context.Context, f func(*journal.Reader) error) (err error) {
	name := c.Ladder.JournalStream()
	// Ask the API first, because the broker logs an error if we subscribe to a missing stream.
	if c.Management != nil && !c.seemsToHaveJournal(ctx) {
		if exists, err := c.HasJournal(ctx); err == nil && !exists {
			return ErrNoStream
		}
	}
	for _, i := range rand.Perm(len(c.Session.URLs)) {
		node := *c
		node.Session.URLs = c.Session.URLs[i : i+1]
		failure := node.WithSession(ctx, func(s *session.Session) error {
			return f(&journal.Reader{Session: s, Stream: name, Timeout: cmp.Or(deadline.Limit(ctx), c.Session.SetupTimeout)})
		})
		switch {
		case failure == nil:
			return nil
		case IsNotFound(failure):
			return ErrNoStream
		case errors.Is(failure, ladder.ErrAccessRefused) && strings.Contains(failure.Error(), name):
			return fmt.Errorf("ladder: read %s: %w; try `ladder %spermissions reader`", name, failure, Internals.CommandFlags(c.Ladder))
		case declare.LacksReplica(failure):
			err = fmt.Errorf("%w; connect to a node that has a replica, or add one with `rabbitmq-streams add_replica %s%s NODE`",
				failure, suggest.VHost("--vhost", c.VHost), suggest.Arguments(suggest.Quote, name))
		case !errors.Is(failure, ladder.ErrNotConnected) || ctx.Err() != nil:
			return fmt.Errorf("ladder: read %s: %w", name, failure)
		default:
			err = cmp.Or(err, failure)
		}
	}
	return fmt.Errorf("ladder: read %s: %w", name, err)
}
