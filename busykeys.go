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

	"github.com/rabbitladder/ladder/internal/consume"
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
	// maxNamedBusyKeys limits the busy keys in one note, and likewise the keys at their limit. It also
	// limits the keys that are logged in one minute.
	maxNamedBusyKeys = 20
)

// A busyReporter tells the log and the journal which customer keys (see ConsumerConfig.Key) have
// messages waiting in the ladder, because the keys are busy or at their limit. It tells the
// Observer about the keys at their limit. It counts a deferred message until its due time, because
// the message can return to another replica. A nil reporter does nothing.
type busyReporter struct {
	queue, help string
	id          string // LimitEvent.Consumer
	logger      *slog.Logger
	observer    Observer // or nil
	recorder    *atomic.Pointer[journalRecorder]

	// One report runs at a time, and stop waits for it, so notifiedKeys needs no lock.
	reporting    sync.WaitGroup
	notifiedKeys int // LimitEvent.Keys of the last event

	mu           sync.Mutex
	keys         map[string]*busyKey
	due          map[int64]map[*keyBacklog]int // the number of messages by their due time, in Unix seconds
	held         map[string]bool
	timer        *time.Timer // nil while there is nothing to count
	stopped      bool
	note         journal.Note // the last note
	notedWaiting int          // the number of messages in that note
	logMinute    time.Time    // when logLines was last reset
	logLines     int
}

type busyKey struct {
	name       string
	forHandler keyBacklog
	forLimit   keyBacklog
	lastDue    time.Time
	mustLog    bool // a message was deferred while the key was not held back
}

// A keyBacklog counts the messages of one key that wait for the same reason.
type keyBacklog struct {
	waiting int
	logged  bool
}

func (k *busyKey) waiting() int { return k.forHandler.waiting + k.forLimit.waiting }

// isLimited reports whether the key is at its limit, and not busy. Most of its messages decide,
// because a consumer can misjudge a key until it knows how long the key's calls take.
func (k *busyKey) isLimited() bool { return k.forLimit.waiting >= k.forHandler.waiting }

// add counts a message that was deferred.
func (r *busyReporter) add(key string, due time.Time, reason consume.DeferReason) {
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
		k = &busyKey{name: key}
		r.keys[key] = k
	}
	backlog := &k.forHandler
	if reason == consume.ForLimit {
		backlog = &k.forLimit
	}
	backlog.waiting++
	if r.due[due.Unix()] == nil {
		r.due[due.Unix()] = map[*keyBacklog]int{}
	}
	r.due[due.Unix()][backlog]++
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
		r.reporting.Add(1)
		r.timer = time.AfterFunc(busyCountInterval, r.report)
	}
}

// removeHurried stops counting one of a key's messages, because an operator has hurried it. The
// message's former due time is unknown, so the key's latest message is removed.
func (r *busyReporter) removeHurried(key string) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.keys[key]
	if k == nil || k.waiting() == 0 {
		return
	}
	for ; k.lastDue.After(time.Now()); k.lastDue = k.lastDue.Add(-time.Second) {
		counts := r.due[k.lastDue.Unix()]
		for _, backlog := range []*keyBacklog{&k.forLimit, &k.forHandler} {
			if counts[backlog] > 0 {
				counts[backlog]--
				backlog.waiting--
				return
			}
		}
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
	r.stopped = true
	if r.timer != nil && r.timer.Stop() {
		r.reporting.Done()
	}
	r.mu.Unlock()
	r.reporting.Wait()
	r.notify(keySummary{})
}

// report runs on the timer. Each start of the timer adds one to r.reporting.
func (r *busyReporter) report() {
	defer r.reporting.Done()
	r.notify(r.logAndRecord())

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped || len(r.keys)+r.notedWaiting == 0 {
		r.timer = nil
		return
	}
	r.reporting.Add(1)
	r.timer.Reset(busyCountInterval)
}

// logAndRecord counts the waiting messages, and tells the log and the journal.
func (r *busyReporter) logAndRecord() (limited keySummary) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	keys := r.count(now)
	if now.Sub(r.logMinute) >= time.Minute {
		r.logMinute = now
		r.logLines = 0
	}
	for _, k := range keys {
		r.log(k)
	}
	busy, limited := summarizeKeys(keys)
	r.record(busy, limited, now)
	return limited
}

// notify tells the Observer about the keys at their limit. r.mu must not be locked.
func (r *busyReporter) notify(limited keySummary) {
	keys := len(limited.largest) + limited.moreKeys
	o, ok := r.observer.(LimitObserver)
	if !ok || keys+r.notifiedKeys == 0 {
		return
	}
	r.notifiedKeys = keys
	o.KeysLimited(LimitEvent{
		Queue:    r.queue,
		Consumer: r.id,
		Keys:     keys,
		Waiting:  limited.waiting,
		Largest:  limited.largest,
	})
}

func (r *busyReporter) log(k *busyKey) {
	backlog := &k.forHandler
	text := "ladder: a key is busy, its messages wait in the ladder"
	if k.isLimited() {
		backlog = &k.forLimit
		text = "ladder: a key is at its limit, its messages wait in the ladder"
	}
	if k.mustLog && !backlog.logged && r.logLines < maxNamedBusyKeys {
		backlog.logged = true
		r.logLines++
		r.logger.Info(text, "queue", r.queue, "key", k.name, "waiting", k.waiting(), suggest.Key, r.help)
	}
}

// count forgets the messages that are due. It returns the keys that have waiting messages and are
// not held back, the largest first.
func (r *busyReporter) count(now time.Time) (keys []*busyKey) {
	for second, backlogs := range r.due {
		if second >= now.Unix() {
			continue
		}
		for backlog, messages := range backlogs {
			backlog.waiting -= messages
		}
		delete(r.due, second)
	}
	for name, k := range r.keys {
		logged := k.forHandler.logged || k.forLimit.logged
		switch {
		case k.waiting() > 0 && r.held[name]:
			k.mustLog = false
		case k.waiting() > 0:
			keys = append(keys, k)
		case !logged || now.Sub(k.lastDue) >= busyQuietTime:
			delete(r.keys, name)
		}
	}
	slices.SortFunc(keys, func(a, b *busyKey) int {
		return cmp.Or(
			cmp.Compare(b.waiting(), a.waiting()),
			cmp.Compare(a.name, b.name),
		)
	})
	return keys
}

// A keySummary names the largest of some keys, and counts all of them.
type keySummary struct {
	largest     map[string]int // the waiting messages by key
	waiting     int
	moreKeys    int // the keys that largest leaves out
	moreWaiting int // the messages of those keys
}

// summarizeKeys takes keys that are sorted with the largest first.
func summarizeKeys(keys []*busyKey) (busy, limited keySummary) {
	busy.largest = map[string]int{}
	limited.largest = map[string]int{}
	for _, k := range keys {
		s := &busy
		if k.isLimited() {
			s = &limited
		}
		s.waiting += k.waiting()
		if len(s.largest) < maxNamedBusyKeys {
			s.largest[k.name] = k.waiting()
		} else {
			s.moreKeys++
			s.moreWaiting += k.waiting()
		}
	}
	return busy, limited
}

// record writes a note once in a BusyInterval, or sooner if the number of messages has doubled.
func (r *busyReporter) record(busy, limited keySummary, now time.Time) {
	n := r.note
	n.Time = now.UnixMilli()
	n.Busy = maps.Clone(busy.largest)
	maps.Copy(n.Busy, limited.largest)
	n.Count = busy.moreKeys + limited.moreKeys
	n.MoreWaiting = busy.moreWaiting + limited.moreWaiting
	n.Limited = journal.Limited{
		Keys:        slices.Sorted(maps.Keys(limited.largest)),
		Count:       limited.moreKeys,
		MoreWaiting: limited.moreWaiting,
	}
	waiting := busy.waiting + limited.waiting
	outdated := r.notedWaiting > 0 && now.Sub(time.UnixMilli(r.note.Time)) >= journal.BusyInterval
	doubled := waiting > 2*r.notedWaiting
	if recorder := r.recorder.Load(); recorder != nil && (outdated || doubled) {
		r.note = n
		r.notedWaiting = waiting
		recorder.writer.Add(&n)
	}
}
