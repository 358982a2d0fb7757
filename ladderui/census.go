package ladderui

import (
	"cmp"
	"context"
	"errors"
	"html/template"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// This file groups whole failed and parking queues. A sample would not do: RabbitMQ changes the order
// of messages that were read, so each load would show other groups.

const (
	// A queue is grouped up to this size.
	exactMessages = 10_000
	exactBytes    = 256 << 20
	groupedQueues = 50               // the fullest
	longestCensus = 10 * time.Second // after which a request begins to read no more queues
	readersAtOnce = 4                // each has a connection
	// Up to this many messages and queues are read at each load, although they seem unchanged.
	rereadMessages, rereadQueues = 1000, 8
	rereadBytes                  = 4 << 20 // of each
)

var errShared = errors.New("another reader has messages of this queue, for example for a slow replay: try again when it has finished")

// A grouped queue has the groups of all its messages, or none.
type grouped struct {
	Queue queue
	summary
	TooLarge bool
}

// Link returns the address of the queue's messages.
func (g grouped) Link() template.URL { return address("messages", "queue", g.Queue.Name) }

// Ungrouped reports whether the queue may have messages, but no groups.
func (g grouped) Ungrouped() bool {
	return len(g.Groups) == 0 && (g.Queue.length() != 0 || g.Queue.Err != nil)
}

// A census remembers the groups of queues, so that a load reads only the queues that have changed.
type census struct {
	mu      sync.Mutex
	byQueue map[string]reading
}

// A reading is a queue's groups at one time.
type reading struct {
	summary
	tooLarge bool
	bytes    int
	at       time.Time
	state    queueState
}

// A queueState changes with the messages of a queue. A replay whose messages fail again restores the
// length, but not the number of published messages.
type queueState struct {
	length    int
	published int64 // 0 if the broker does not tell
}

func (c *census) get(queue string) reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byQueue[queue]
}

func (c *census) set(queue string, r reading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byQueue == nil {
		c.byQueue = map[string]reading{}
	}
	maps.DeleteFunc(c.byQueue, func(_ string, old reading) bool { return time.Since(old.at) > time.Hour })
	c.byQueue[queue] = r
}

// forget makes the next load read a queue.
func (c *census) forget(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byQueue, queue)
}

// covers reports whether a reading still describes a queue.
func (r reading) covers(state queueState) bool {
	if state.published == 0 {
		return r.state == state && time.Since(r.at) < oldestAnswer
	}
	return r.state == state && time.Since(r.at) < time.Hour
}

// group returns the queues that may have messages, the fullest first.
func (h *handler) group(r *request, queues []queue, past map[string]ops.Backlog) (all []grouped) {
	for _, q := range queues {
		if q.length() != 0 || q.Err != nil {
			all = append(all, grouped{Queue: q, TooLarge: q.length() > exactMessages})
		}
	}
	slices.SortStableFunc(all, func(a, b grouped) int { return cmp.Compare(b.Queue.length(), a.Queue.length()) })
	var wg sync.WaitGroup
	readers, began := make(chan struct{}, readersAtOnce), time.Now()
	for g, state := range h.census.outdated(all, past) {
		wg.Go(func() {
			readers <- struct{}{}
			defer func() { <-readers }()
			defer h.glances.forget() // a glance meanwhile has missed new messages
			if time.Since(began) > longestCensus {
				return
			}
			var fresh reading
			if fresh, g.Queue.Err = h.readWhole(r.Context(), g.Queue, state); g.Queue.Err == nil {
				g.adopt(fresh)
			}
		})
	}
	r.await("Grouping the failed and parked messages.", wg.Wait)
	return all
}

// outdated fills in the groups that the census has, and returns the queues that must be read.
func (c *census) outdated(all []grouped, past map[string]ops.Backlog) map[*grouped]queueState {
	toRead := map[*grouped]queueState{}
	chosen, reread, spare := 0, 0, rereadMessages
	for i := range all {
		g := &all[i]
		if g.TooLarge || !g.Queue.readable() || chosen >= groupedQueues && g.Queue.Parks == nil {
			continue
		}
		chosen++
		state := queueState{g.Queue.length(), past[g.Queue.Name].Published}
		if last := c.get(g.Queue.Name); last.covers(state) {
			if reread == rereadQueues || state.length > spare || last.bytes > rereadBytes || g.Queue.Taken > 0 {
				g.adopt(last)
				continue
			}
			reread, spare = reread+1, spare-state.length
		}
		toRead[g] = state
	}
	return toRead
}

// hint says for each destination of parked messages whether it has a queue by now.
func (g grouped) hint(report *ops.Report) {
	if g.Queue.Sibling || report.Destinations == nil {
		return
	}
	for _, group := range g.Largest(groupsAtOnce).Groups {
		switch suggestion, bound := nearest(group.Why, report); {
		case bound:
			group.Hint = "A queue is bound to it now."
		case suggestion != "":
			group.Hint = "No queue is bound to it. Did you mean " + suggestion + "?"
		default:
			group.Hint = "No queue is bound to it."
		}
	}
}

// adopt copies the groups of a reading, because their buttons depend on the user.
func (g *grouped) adopt(r reading) {
	g.summary, g.TooLarge, g.Groups = r.summary, r.tooLarge, nil
	if !r.tooLarge {
		g.Queue.Ready, g.Queue.Taken = r.Messages, min(g.Queue.Taken, max(0, g.Queue.length()-r.Messages))
	}
	for _, shared := range r.Groups {
		own := *shared
		own.In = g.Queue
		g.Groups = append(g.Groups, &own)
	}
}

// readWhole groups a queue, unless another request has just done so.
func (h *handler) readWhole(ctx context.Context, q queue, state queueState) (reading, error) {
	asked := time.Now()
	end, err := h.turns.take(ctx, q.Name, 5*shortWait)
	if err != nil {
		return reading{}, err
	}
	defer end()
	if last := h.census.get(q.Name); last.at.After(asked) {
		return last, nil
	}
	all, s, read, size := groups{}, selection{Queue: q.Name}, 0, 0
	scan, err := q.scan(ctx, h.Operator, s, func(m message, _ bool) bool {
		all.add(m)
		read, size = read+1, size+m.Size
		return read < exactMessages && size <= exactBytes
	})
	switch {
	case err != nil:
		return reading{}, err
	case scan.Shared:
		return reading{}, errShared
	}
	state.length = scan.Read + scan.Unread
	fresh := reading{tooLarge: scan.Unread > 0 || size > exactBytes, at: time.Now(), state: state, bytes: size}
	if !fresh.tooLarge {
		fresh.summary = all.largest(maxGroups, scan.Read, scan, q, s)
	}
	h.census.set(q.Name, fresh)
	return fresh, nil
}
