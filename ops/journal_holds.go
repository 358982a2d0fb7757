package ops

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/journal"
)

// A Hold says that a queue's consumers hold back: they take few or no messages, because their
// handlers have returned [ladder.Unavailable].
type Hold struct {
	Queue string `json:"queue"`
	// Since is when the first consumer began to hold back. Reason is its handler's error.
	Since  time.Time `json:"since"`
	Reason string    `json:"reason"`
	// Consumers is the number of consumers that hold back. A killed consumer is still counted for
	// up to three minutes.
	Consumers int `json:"consumers"`
	// NextProbe is the soonest time at which one of the consumers tries another message. A time in
	// the past means that it tries the next message that arrives. LastError is the handler's error
	// that set this time. Both are zero if the consumers' version of ladder does not record them.
	NextProbe time.Time `json:"next_probe,omitzero"`
	LastError string    `json:"last_error,omitempty"`
}

// Holds returns the current holds of whole queues, sorted by queue. The query's time range applies
// to Hold.Since.
func (j *Journal) Holds(q Query) []Hold {
	var holds []Hold
	all, _ := j.currentHolds(journal.Holding, q)
	for _, h := range all {
		holds = append(holds, h.Hold)
	}
	return holds
}

// A HeldKey says that consumers hold back the messages of one customer key, while they handle the
// rest of the queue; see [ladder.ConsumerConfig].Key.
type HeldKey struct {
	Hold
	// Key can be any text, including the empty string.
	Key string `json:"key"`
}

// HeldKeys returns the customer keys that are held back now, sorted by queue and key. The query's
// time range applies to HeldKey.Since.
//
// A consumer records at most 250 held-back keys. For each queue whose consumers hold back more,
// unrecorded has the largest number that one consumer has left out. Only q.Queue applies to
// unrecorded.
func (j *Journal) HeldKeys(q Query) (keys []HeldKey, unrecorded map[string]int) {
	return j.currentHolds(journal.KeyHolding, q)
}

// A queueKey identifies a customer key within a queue.
type queueKey struct{ queue, key string }

// currentHolds merges the notes of all consumers that hold back the same queue or customer key.
func (j *Journal) currentHolds(kind journal.Kind, q Query) (holds []HeldKey, unrecorded map[string]int) {
	const maxAge = 3 * journal.HoldingInterval
	merged := map[queueKey]HeldKey{}
	unrecorded = map[string]int{}
	for _, e := range sortedByStart(j.view.Holds) {
		age := j.At.Sub(timeFromMillis(e.Time))
		if e.Kind != kind || !q.matchesQueue(e.Queue) || age > maxAge {
			continue
		}
		h, known := merged[queueKey{e.Queue, e.Key}]
		if !known {
			h = HeldKey{Queue: e.Queue, Key: e.Key, Since: timeFromMillis(e.Since), Reason: e.Reason}
		}
		isSooner := h.NextProbe.IsZero() || e.Next < h.NextProbe.UnixMilli()
		if e.Next != 0 && isSooner {
			h.NextProbe = timeFromMillis(e.Next)
			h.LastError = e.LastError
		}
		h.Consumers++
		merged[queueKey{e.Queue, e.Key}] = h
		if e.Count > unrecorded[e.Queue] {
			unrecorded[e.Queue] = e.Count
		}
	}
	holds = slices.SortedFunc(maps.Values(merged), func(a, b HeldKey) int {
		return cmp.Or(
			cmp.Compare(a.Queue, b.Queue),
			cmp.Compare(a.Key, b.Key),
		)
	})
	hasKey := kind != journal.Holding
	holds = slices.DeleteFunc(holds, func(h HeldKey) bool {
		if len(q.MessageIDs) > 0 || !q.matchesKey(h.Key, hasKey) {
			return true
		}
		return !q.matchesFilters(h.Since, h.Reason, h.Queue, h.Key, h.LastError)
	})
	return holds, unrecorded
}

// BusyKeys describes the customer keys of a queue whose messages wait in the ladder although the
// keys are not held back, because they have no handler to spare or are at their limit; see
// [Journal.BusyKeys] and [Journal.LimitedKeys]. The numbers are estimates, and about ten
// seconds old.
type BusyKeys struct {
	// Waiting is the number of waiting messages, including those of MoreKeys.
	Waiting int `json:"waiting"`
	// Keys has the 20 largest keys of each consumer, the largest first.
	Keys []BusyKey `json:"keys"`
	// MoreKeys is the least number of keys that Keys leaves out.
	MoreKeys int `json:"more_keys"`
}

// A BusyKey is a customer key, which can be any text, with the number of its messages that wait.
type BusyKey struct {
	Key     string `json:"key"`
	Waiting int    `json:"waiting"`
}

// BusyKeys returns the customer keys that are busy now, by queue; see [ladder.ConsumerConfig].Key.
// Only q.Queue and Filter.Key apply. Each consumer counts the messages that it has deferred. If it
// stops, its last count stays for a minute.
func (j *Journal) BusyKeys(q Query) map[string]BusyKeys {
	busy, _ := j.waitingKeys(q)
	return busy
}

// LimitedKeys is like [Journal.BusyKeys], for the customer keys that are at their limit; see
// [ladder.ConsumerConfig].KeyLimit. A key is in only one of the two results, and most of its
// waiting messages decide in which. After a restart of the consumers, the counts can be too low for
// up to an hour, until the deferred messages have returned.
func (j *Journal) LimitedKeys(q Query) map[string]BusyKeys {
	_, limited := j.waitingKeys(q)
	return limited
}

func (j *Journal) waitingKeys(q Query) (busy, limited map[string]BusyKeys) {
	const maxAge = 6 * journal.BusyInterval
	held, _ := j.HeldKeys(Query{Queue: q.Queue})
	isHeld := map[queueKey]bool{}
	for _, h := range held {
		isHeld[queueKey{h.Queue, h.Key}] = true
	}
	selectsKey := slices.ContainsFunc(q.Filters, func(f Filter) bool { return f.Key != nil })
	notesByQueue := map[string][]journal.Note{}
	for _, e := range j.view.Holds {
		age := j.At.Sub(timeFromMillis(e.Time))
		if len(e.Busy) > 0 && q.matchesQueue(e.Queue) && age <= maxAge {
			notesByQueue[e.Queue] = append(notesByQueue[e.Queue], e.Note)
		}
	}
	busy = map[string]BusyKeys{}
	limited = map[string]BusyKeys{}
	for queue, notes := range notesByQueue {
		isLimited := findLimitedKeys(notes)
		var busySum, limitedSum busyTotal
		for _, n := range notes {
			var busyPart, limitedPart BusyKeys
			if !selectsKey {
				busyPart = BusyKeys{MoreKeys: n.Count - n.Limited.Count, Waiting: n.MoreWaiting - n.Limited.MoreWaiting}
				limitedPart = BusyKeys{MoreKeys: n.Limited.Count, Waiting: n.Limited.MoreWaiting}
			}
			for key, waiting := range n.Busy {
				if isHeld[queueKey{queue, key}] || !q.matchesKey(key, true) {
					continue
				}
				part := &busyPart
				if isLimited[key] {
					part = &limitedPart
				}
				part.Keys = append(part.Keys, BusyKey{Key: key, Waiting: waiting})
				part.Waiting += waiting
			}
			busySum.add(busyPart)
			limitedSum.add(limitedPart)
		}
		if busySum.waiting > 0 {
			busy[queue] = busySum.busyKeys()
		}
		if limitedSum.waiting > 0 {
			limited[queue] = limitedSum.busyKeys()
		}
	}
	return busy, limited
}

// findLimitedKeys returns the customer keys that are at their limit, according to the notes of one
// queue. If the consumers disagree about a key, most of its messages decide.
func findLimitedKeys(notes []journal.Note) map[string]bool {
	all := map[string]int{}
	forLimit := map[string]int{}
	for _, n := range notes {
		for key, waiting := range n.Busy {
			all[key] += waiting
		}
		for _, key := range n.Limited.Keys {
			forLimit[key] += n.Busy[key]
		}
	}
	isLimited := map[string]bool{}
	for key, waiting := range forLimit {
		isLimited[key] = waiting >= all[key]-waiting
	}
	return isLimited
}

// A busyTotal adds up what the consumers of one queue have recorded about their busy keys, or about
// their keys at the limit.
type busyTotal struct {
	waiting      int // includes the messages of keys that a consumer has counted, but not listed
	waitingByKey map[string]int
	mostKeys     int // the largest number of keys, listed or not, that one consumer has
}

// add adds the keys of one consumer.
func (t *busyTotal) add(part BusyKeys) {
	if t.waitingByKey == nil {
		t.waitingByKey = map[string]int{}
	}
	for _, k := range part.Keys {
		t.waitingByKey[k.Key] += k.Waiting
	}
	t.waiting += part.Waiting
	t.mostKeys = max(t.mostKeys, len(part.Keys)+part.MoreKeys)
}

func (t *busyTotal) busyKeys() BusyKeys {
	busy := BusyKeys{
		Waiting:  t.waiting,
		MoreKeys: max(t.mostKeys-len(t.waitingByKey), 0),
	}
	for key, n := range t.waitingByKey {
		busy.Keys = append(busy.Keys, BusyKey{Key: key, Waiting: n})
	}
	slices.SortFunc(busy.Keys, func(a, b BusyKey) int {
		return cmp.Or(
			cmp.Compare(b.Waiting, a.Waiting),
			cmp.Compare(a.Key, b.Key),
		)
	})
	return busy
}
