package ops

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/topic"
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

// sortOutEntries takes the entry queues out of the listed queues.
func (s *snapshot) sortOutEntries(l *ladder.Ladder) {
	s.listed = slices.DeleteFunc(s.listed, func(q management.Queue) bool {
		names, ok := entry.Parse(q.Name)
		if ok {
			s.inEntries[names.Ladder] += q.Held()
		}
		if ok && names.Ladder == l.String() {
			s.entries[names], s.queue[q.Name] = q, q
		}
		return ok
	})
}

// lookAtEntries reads all that concerns the listed entries.
func (o *Operator) lookAtEntries(ctx context.Context, s *snapshot) error {
	if !site.HasEntries(o.site.Ladder) && len(s.entries) == 0 {
		return nil
	}
	if err := o.lookForMarks(ctx, s); err != nil {
		return err
	}
	if err := o.lookBehind(ctx, s, slices.Collect(maps.Keys(s.entries))); err != nil {
		return err
	}
	return o.lookAtBacklogs(ctx, s, s.occupied())
}

// glanceAtEntries examines only the fullest entries, because each takes three requests.
func (o *Operator) glanceAtEntries(ctx context.Context, s *snapshot) error {
	fullest := s.occupied()
	fullest = fullest[:min(len(fullest), site.AtOnce)]
	if err := o.lookBehind(ctx, s, fullest); err != nil {
		return err
	}
	return o.lookAtBacklogs(ctx, s, fullest)
}

var anyMark = regexp.MustCompile(string(entry.Names{}.Switching() + "|" + entry.AllIsolated("") + "$"))

// lookForMarks reads the marks. That of a running switchover has a queue of the same name.
func (o *Operator) lookForMarks(ctx context.Context, s *snapshot) error {
	marks, err := o.site.Management.Names(ctx, "exchanges", o.site.VHost, anyMark)
	if err != nil {
		return err
	}
	s.isolatesNew = slices.Contains(marks, string(entry.AllIsolated(o.site.Ladder.String())))
	for names := range s.entries {
		mark := string(names.Switching())
		if !slices.Contains(marks, mark) {
			continue
		}
		_, err := o.site.Management.Queue(ctx, o.site.VHost, mark)
		if err != nil && !errors.Is(err, management.ErrNotFound) {
			return err
		}
		s.switching[names] = err == nil
	}
	return nil
}

// lookBehind reads where entries and their bypasses lead, and the queues that they belong to.
func (o *Operator) lookBehind(ctx context.Context, s *snapshot, entries []entry.Names) error {
	var exchanges, queues []string
	for _, names := range entries {
		exchanges = append(exchanges, names.Queue())
		if _, ok := s.switching[names]; ok {
			exchanges = append(exchanges, names.Bypass())
		}
	}
	if err := o.lookAtBindings(ctx, s, exchanges); err != nil {
		return err
	}
	for _, names := range entries {
		if queue := s.ownerOf(names); queue != "" {
			queues = append(queues, queue)
		}
	}
	return site.Concurrently(o.queueCalls(ctx, s, new(sync.Mutex), queues))
}

func (o *Operator) lookAtBindings(ctx context.Context, s *snapshot, exchanges []string) error {
	var mu sync.Mutex
	var calls []func() error
	for _, name := range exchanges {
		calls = append(calls, func() error {
			onward, err := o.site.Management.BindingsFrom(ctx, o.site.VHost, name)
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			s.bindings[name] = onward
			return err
		})
	}
	return site.Concurrently(calls)
}

// behind returns the queue that an entry leads to, or "".
func (s *snapshot) behind(names entry.Names) string {
	return ownerAmong(s.bindings[names.Queue()], names)
}

// ownerOf returns the queue that an entry should lead to, or "" if only its hash is known.
func (s *snapshot) ownerOf(names entry.Names) string {
	if queue := cmp.Or(names.Target(), s.behind(names)); queue != "" {
		return queue
	}
	return ownerAmong(s.bindings[names.Ladder+".delivery"], names)
}

func ownerAmong(bindings []management.Binding, names entry.Names) string {
	for _, b := range bindings {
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
		if b.Destination != "" && !slices.Equal(topic.WordsOf(b.Key), topic.KeyWords(l, names.Address())) {
			all = append(all, way{b, isolated})
		}
	}
	return all
}
