package snapshot

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Entries describes the ladder's entry queues.
type Entries struct {
	Queues     map[entry.Names]management.Queue
	BacklogAge map[entry.Names]time.Duration // how long their messages have waited
	// Switching has the entries with a switchover: true if it runs, false if it was interrupted.
	Switching   map[entry.Names]bool
	IsolatesNew bool // the ladder has the mark that isolates new queues
}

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

// sortOutEntries takes the entry queues out of the listed queues.
func (s *Snapshot) sortOutEntries(l *ladder.Ladder) {
	s.Ladders.listed = slices.DeleteFunc(s.Ladders.listed, func(q management.Queue) bool {
		names, ok := entry.Parse(q.Name)
		if ok {
			s.Ladders.InEntries[names.Ladder] += q.Held()
		}
		if ok && names.Ladder == l.String() {
			s.Entries.Queues[names], s.Queue[q.Name] = q, q
		}
		return ok
	})
}

// lookAtEntries reads all that concerns the listed entries.
func lookAtEntries(ctx context.Context, at *broker.Client, s *Snapshot) error {
	if !broker.HasEntries(at.Ladder) && len(s.Entries.Queues) == 0 {
		return nil
	}
	if err := lookForMarks(ctx, at, s); err != nil {
		return err
	}
	if err := lookBehind(ctx, at, s, slices.Collect(maps.Keys(s.Entries.Queues))); err != nil {
		return err
	}
	return lookAtBacklogs(ctx, at, s, s.Occupied())
}

// glanceAtEntries examines only the fullest entries, because each takes three requests.
func glanceAtEntries(ctx context.Context, at *broker.Client, s *Snapshot) error {
	fullest := s.Occupied()
	fullest = fullest[:min(len(fullest), broker.AtOnce)]
	if err := lookBehind(ctx, at, s, fullest); err != nil {
		return err
	}
	return lookAtBacklogs(ctx, at, s, fullest)
}

var anyMark = regexp.MustCompile(string(entry.Names{}.Switching() + "|" + entry.AllIsolated("") + "$"))

// lookForMarks reads the marks. That of a running switchover has a queue of the same name.
func lookForMarks(ctx context.Context, at *broker.Client, s *Snapshot) error {
	marks, err := at.Management.Names(ctx, "exchanges", at.VHost, anyMark)
	if err != nil {
		return err
	}
	s.Entries.IsolatesNew = slices.Contains(marks, string(entry.AllIsolated(at.Ladder.String())))
	for names := range s.Entries.Queues {
		mark := string(names.Switching())
		if !slices.Contains(marks, mark) {
			continue
		}
		_, err := at.Management.Queue(ctx, at.VHost, mark)
		if err != nil && !errors.Is(err, management.ErrNotFound) {
			return err
		}
		s.Entries.Switching[names] = err == nil
	}
	return nil
}

// lookBehind reads where entries and their bypasses lead, and the queues that they belong to.
func lookBehind(ctx context.Context, at *broker.Client, s *Snapshot, entries []entry.Names) error {
	var exchanges, queues []string
	for _, names := range entries {
		exchanges = append(exchanges, names.Queue())
		if _, ok := s.Entries.Switching[names]; ok {
			exchanges = append(exchanges, names.Bypass())
		}
	}
	if err := lookAtBindings(ctx, at, s, exchanges); err != nil {
		return err
	}
	for _, names := range entries {
		if queue := s.OwnerOf(names); queue != "" {
			queues = append(queues, queue)
		}
	}
	return broker.Concurrently(QueueCalls(ctx, at, s, new(sync.Mutex), queues))
}

// Behind returns the queue that an entry leads to, or "".
func (s *Snapshot) Behind(names entry.Names) string {
	return ownerAmong(s.Bindings[names.Queue()], names)
}

// OwnerOf returns the queue that an entry should lead to, or "" if only its hash is known.
func (s *Snapshot) OwnerOf(names entry.Names) string {
	if queue := cmp.Or(names.Target(), s.Behind(names)); queue != "" {
		return queue
	}
	return ownerAmong(s.Bindings[names.Ladder+".delivery"], names)
}

func ownerAmong(bindings []management.Binding, names entry.Names) string {
	for _, b := range bindings {
		if b.DestinationType == "queue" && entry.Of(names.Ladder, b.Destination) == names {
			return b.Destination
		}
	}
	return ""
}
