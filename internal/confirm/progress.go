package confirm

import (
	"container/list"
	"sync"
	"time"
)

// A progress lists the writes of a connection that wait for an answer, the oldest first. It tells a
// slow broker from a silent one: a write advances whenever an earlier write gets its answer. Answers
// to later writes don't count, because busy queues could then hide a dead one forever.
type progress struct {
	mu     sync.Mutex
	writes list.List // of time.Time: when the write began, or its predecessor was last removed
}

func (p *progress) add() *list.Element {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.writes.PushBack(time.Now())
}

func (p *progress) remove(write *list.Element) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if next := write.Next(); next != nil {
		next.Value = time.Now()
	}
	p.writes.Remove(write)
}

// untilStall returns the time until a write has not advanced for stallTimeout.
func (p *progress) untilStall(write *list.Element) (left time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for now := time.Now(); write != nil; write = write.Prev() {
		advancedAt, _ := write.Value.(time.Time)
		left = max(left, stallTimeout-now.Sub(advancedAt))
	}
	return left
}
