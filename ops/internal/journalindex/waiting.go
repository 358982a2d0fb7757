package journalindex

import (
	"hash/maphash"
	"iter"

	"github.com/rabbitladder/ladder/internal/journal"
)

// Waiting yields the notes (journal records) of retries that are still waiting, in stream order.
//
// A wait begins with a note that schedules a retry for the time Next. The wait ends with the note
// about that retry, whose Due equals Next. Waiting pairs notes by these fields, because consumers
// send notes in any order and their clocks differ. The pairing also works if messages share an ID.
//
// One note can both end a wait and begin the next. If that note is lost, the first wait has no end
// and the second has no beginning. So an end without a beginning also ends the same message's
// earlier waits, provided that they are overdue.
func (v *View) Waiting(now int64) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		h := hasher{maphash.MakeSeed()}
		ends := v.countWaitEnds(h)
		open := make([]bool, v.capacity())
		for e := range v.All() {
			if e.Kind != journal.Retried && e.Kind != journal.Postponed {
				continue
			}
			switch key := h.waitKey(e, e.Next); ends[key] {
			case 0:
				open[e.index] = true
			case 1:
				delete(ends, key)
			default:
				ends[key]--
			}
		}
		unpairedEnd := v.latestEndByMessage(ends, h)
		for e := range v.All() {
			if !open[e.index] {
				continue
			}
			overdue := e.Next < now
			ended := overdue && unpairedEnd[h.messageKey(e)] > e.Time
			if !ended && !yield(e) {
				return
			}
		}
	}
}

// countWaitEnds counts the notes that end a wait, by waitKey.
func (v *View) countWaitEnds(h hasher) map[uint64]int32 {
	count := 0
	for _, p := range v.pages {
		count += p.waitEnds
	}
	ends := make(map[uint64]int32, count)
	for e := range v.All() {
		if e.Again {
			ends[h.waitKey(e, e.Due)]++
		} else if e.Kind == journal.Replayed && e.Next != 0 { // a stopped retry waits again
			if key := h.waitKey(e, e.Next); ends[key] > 0 {
				ends[key]--
			}
		}
	}
	return ends
}

// latestEndByMessage returns, by messageKey, when the last of the given waits ended.
func (v *View) latestEndByMessage(ends map[uint64]int32, h hasher) map[uint64]int64 {
	latest := map[uint64]int64{}
	if len(ends) == 0 {
		return latest
	}
	for e := range v.All() {
		if e.Again && ends[h.waitKey(e, e.Due)] > 0 {
			latest[h.messageKey(e)] = max(latest[h.messageKey(e)], e.Time)
		}
	}
	return latest
}

// A hasher makes 64-bit map keys for messages and waits. With a million keys, about one call of
// Waiting in 30 million has a collision.
type hasher struct{ seed maphash.Seed }

func (h hasher) messageKey(e *Entry) uint64 {
	id := maphash.Bytes(h.seed, e.ID)
	queue := maphash.String(h.seed, e.Queue)
	return maphash.Comparable(h.seed, [2]uint64{id, queue})
}

func (h hasher) waitKey(e *Entry, due int64) uint64 {
	return maphash.Comparable(h.seed, struct {
		message uint64
		due     int64
	}{h.messageKey(e), due})
}
