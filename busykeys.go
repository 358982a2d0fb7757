package ladder

import (
	"cmp"
	"crypto/rand"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/suggest"
)

const (
	// busyCountInterval is how often the waiting messages are counted. By the first count, most of
	// a burst has been deferred.
	busyCountInterval = 2 * time.Second
	// A customer key is logged again only if it had no waiting messages for busyQuietTime.
	busyQuietTime = time.Minute
	// maxBusyKeys limits the memory. The messages of further keys are not counted.
	maxBusyKeys = 10_000
	// maxNamedBusyKeys limits the keys in one note, and the keys that are logged in one minute.
	maxNamedBusyKeys = 20
)

// A busyReporter tells the log and the journal which customer keys (see ConsumerConfig.Key) have
// messages waiting in the ladder, although the keys are not held back. It counts a deferred message
// until its due time, because the message can return to another replica. A nil reporter does
// nothing.
type busyReporter struct {
	queue, help string
	logger      *slog.Logger
	recorder    *atomic.Pointer[journalRecorder]

	mu           sync.Mutex
	keys         map[string]*busyKey
	held         map[string]bool
	timer        *time.Timer // nil while there is nothing to count
	stopped      bool
	note         journal.Note // the last note
	notedWaiting int          // the number of messages in that note
	logMinute    time.Time    // when logLines was last reset
	logLines     int
}

type busyKey struct {
	name    string
	due     map[int64]int // the number of messages by their due time, in Unix seconds
	lastDue time.Time
	waiting int  // the sum of due at the last count
	mustLog bool // a message was deferred while the key was not held back
	logged  bool
}

// add counts a message that was deferred.
func (r *busyReporter) add(key string, due time.Time) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.keys[key]
	noRoom := k == nil && len(r.keys) == maxBusyKeys
	if r.stopped || noRoom {
		return
	}
	if k == nil {
		k = &busyKey{name: key, due: map[int64]int{}}
		r.keys[key] = k
	}
	k.due[due.Unix()]++
	k.mustLog = k.mustLog || !r.held[key]
	if due.After(k.lastDue) {
		k.lastDue = due
	}
	if r.timer == nil {
		r.note = journal.Note{
			Kind:  journal.Released,
			Queue: r.queue,
			Ref:   rand.Text(),
			Since: time.Now().UnixMilli(),
		}
		r.timer = time.AfterFunc(busyCountInterval, r.report)
	}
}

func (r *busyReporter) setHeld(key string, held bool) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if held {
		r.held[key] = true
	} else {
		delete(r.held, key)
	}
}

// stop leaves the last note to expire, because the messages that it counts still wait.
func (r *busyReporter) stop() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped = true; r.timer != nil {
		r.timer.Stop()
	}
}

func (r *busyReporter) report() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped {
		return
	}
	now := time.Now()
	keys := r.count(now)
	if now.Sub(r.logMinute) >= time.Minute {
		r.logMinute = now
		r.logLines = 0
	}
	for _, k := range keys {
		if k.mustLog && !k.logged && r.logLines < maxNamedBusyKeys {
			k.logged = true
			r.logLines++
			r.logger.Info("ladder: a key is busy, its messages wait in the ladder", "queue", r.queue, "key", k.name, "waiting", k.waiting, suggest.Key, r.help)
		}
	}
	r.record(keys, now)
	if len(r.keys)+r.notedWaiting == 0 {
		r.timer = nil
	} else {
		r.timer.Reset(busyCountInterval)
	}
}

// count forgets the messages that are due. It returns the keys that have waiting messages and are
// not held back, the largest first.
func (r *busyReporter) count(now time.Time) (keys []*busyKey) {
	for name, k := range r.keys {
		maps.DeleteFunc(k.due, func(second int64, _ int) bool { return second < now.Unix() })
		k.waiting = 0
		for _, n := range k.due {
			k.waiting += n
		}
		switch {
		case k.waiting > 0 && r.held[name]:
			k.mustLog = false
		case k.waiting > 0:
			keys = append(keys, k)
		case !k.logged || now.Sub(k.lastDue) >= busyQuietTime:
			delete(r.keys, name)
		}
	}
	slices.SortFunc(keys, func(a, b *busyKey) int {
		return cmp.Or(
			cmp.Compare(b.waiting, a.waiting),
			cmp.Compare(a.name, b.name),
		)
	})
	return keys
}

// record writes a note once in a BusyInterval, or sooner if the number of messages has doubled.
func (r *busyReporter) record(keys []*busyKey, now time.Time) {
	n := r.note
	n.Time = now.UnixMilli()
	n.Busy = map[string]int{}
	n.Count = 0
	n.MoreWaiting = 0
	waiting := 0
	for _, k := range keys {
		waiting += k.waiting
		if len(n.Busy) < maxNamedBusyKeys {
			n.Busy[k.name] = k.waiting
		} else {
			n.Count++
			n.MoreWaiting += k.waiting
		}
	}
	outdated := r.notedWaiting > 0 && now.Sub(time.UnixMilli(r.note.Time)) >= journal.BusyInterval
	doubled := waiting > 2*r.notedWaiting
	if recorder := r.recorder.Load(); recorder != nil && (outdated || doubled) {
		r.note = n
		r.notedWaiting = waiting
		recorder.writer.Add(&n)
	}
}
