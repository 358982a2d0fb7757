package ops

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
)

// entryIn returns the ladder's entry that a binding leads to, or whose bypass it leads to.
func entryIn(ladderName string, b management.Binding) (entry.Names, bool) {
	name := b.Destination
	if b.DestinationType == "exchange" {
		id, ok := strings.CutPrefix(name, entry.Names{Ladder: ladderName}.Bypass())
		if !ok {
			return entry.Names{}, false
		}
		name = ladderName + entry.Infix + id
	}
	names, ok := entry.Parse(name)
	return names, ok && names.Ladder == ladderName
}

// lookBehindEntries reads where the entries and their bypasses lead.
func (o *Operator) lookBehindEntries(ctx context.Context, s *snapshot) error {
	exchanges := map[string]bool{}
	for _, b := range s.bindings[o.ladder.DeliveryExchange()] {
		if names, ok := entryIn(o.ladder.String(), b); ok {
			exchanges[names.Queue()], exchanges[b.Destination] = true, true
		}
	}
	var mu sync.Mutex
	var calls []func() error
	for name := range exchanges {
		calls = append(calls, func() error {
			onward, err := o.management.BindingsFrom(ctx, o.vhost, name)
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			s.bindings[name] = onward
			return err
		})
	}
	return concurrently(calls)
}

// behind returns the queue that an entry leads to, or "".
func (s *snapshot) behind(names entry.Names) string {
	for _, b := range s.bindings[names.Queue()] {
		if b.DestinationType == "queue" && entry.Of(names.Ladder, b.Destination) == names {
			return b.Destination
		}
	}
	return ""
}

// A way is a binding of the delivery exchange, with the user's queue in place of its entry.
type way struct {
	management.Binding
	isolated bool // it passes the entry
}

// ways returns the bindings of the delivery exchange as users know them. It omits the retry
// addresses of entries, and entries that lead to no queue.
func (s *snapshot) ways(l *ladder.Ladder) (all []way) {
	for _, b := range s.bindings[l.DeliveryExchange()] {
		names, ok := entryIn(l.String(), b)
		if !ok {
			all = append(all, way{Binding: b})
			continue
		}
		isolated := b.DestinationType == "queue" || len(s.bindings[names.Bypass()]) == 0
		b.Destination, b.DestinationType = s.behind(names), "queue"
		if b.Destination != "" && !slices.Equal(wordsOf(b.Key), keyWords(l, names.Address())) {
			all = append(all, way{b, isolated})
		}
	}
	return all
}
