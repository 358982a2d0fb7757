package ladder

import (
	"bytes"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/poison"
	"github.com/rabbitladder/ladder/internal/wire"
)

// deferMessages defers n messages of a key, as a consumer does if the key has no handler to spare.
func (w *recordedWorker) deferMessages(key string, n int, delay time.Duration) {
	w.deferMessagesFor(consume.ForKey, key, n, delay)
}

func (w *recordedWorker) deferMessagesFor(reason consume.DeferReason, key string, n int, delay time.Duration) {
	for range n {
		m := w.Receive(&amqp.Delivery{Acknowledger: new(Delivery).clone().Acknowledger, RoutingKey: "work", Body: []byte(key)}, poison.Suspicion{})
		m.Arrival()
		m.Defer(consume.Lifetimes{Sending: w.t.Context()}, delay, reason)
	}
}

// recordBusyKeys is like recordNotes, and returns the log and the notes about busy keys.
func recordBusyKeys(t *testing.T, f func(w *recordedWorker)) (string, []journal.Note) {
	t.Helper()
	var log bytes.Buffer
	notes := recordNotes(t, true, func(w *recordedWorker) {
		w.worker.busy.logger = slog.New(slog.NewTextHandler(&log, nil))
		f(w)
	})
	return log.String(), notes[journal.Released]
}

func TestHurriedMessagesNoLongerCountAsWaiting(t *testing.T) {
	t.Parallel()
	_, notes := recordBusyKeys(t, func(w *recordedWorker) {
		w.deferMessagesFor(consume.ForLimit, "acme", 100, 30*time.Minute)
		w.deferMessagesFor(consume.ForLimit, "globex", 10, 30*time.Minute)
		time.Sleep(5 * time.Second)
		w.deferMessagesFor(consume.ForLimit, "acme", 3, 15*time.Second)
		hurried := amqp.Delivery{Exchange: w.worker.ladder.DeliveryExchange(), Body: []byte("acme"), Headers: amqp.Table{wire.HeaderDeferred: true}}
		hurried.RoutingKey = strings.Repeat("0.", w.worker.ladder.config.Levels) + w.worker.ladder.RetryDestination("work")
		wire.SetHurried(hurried.Headers)
		for range 100 {
			w.Receive(&hurried, poison.Suspicion{}).Arrival()
		}
		time.Sleep(time.Hour)
	})
	assert.Equal(t, map[string]int{"acme": 3, "globex": 10}, notes[1].Busy)
	assert.Equal(t, map[string]int{"globex": 10}, notes[2].Busy)
}

func TestBusyKeyIsCountedByDueTime(t *testing.T) {
	t.Parallel()
	log, notes := recordBusyKeys(t, func(w *recordedWorker) {
		w.deferMessages("acme", 1500, 5*time.Second)
		time.Sleep(time.Second)
		w.deferMessages("acme", 500, 15*time.Second)
		time.Sleep(time.Hour)
	})
	require.Len(t, notes, 3)
	for i, want := range []map[string]int{{"acme": 2000}, {"acme": 500}, nil} {
		since := notes[0].Since
		assert.Equal(t, journal.Note{Kind: journal.Released, Queue: "work", Ref: notes[0].Ref, Since: since, Time: since + 2000 + int64(i)*10_000, Busy: want}, notes[i])
	}
	assert.Regexp(t, `^\S+ level=INFO msg="ladder: a key is busy[^\n]* queue=work key=acme waiting=2000 .*\n$`, log)
}

func TestBusyKeyIsLoggedOnceForEachPeriod(t *testing.T) {
	t.Parallel()
	log, _ := recordBusyKeys(t, func(w *recordedWorker) {
		for range 2 {
			for range 20 {
				w.deferMessages("acme", 3, 5*time.Second)
				time.Sleep(time.Minute)
			}
			time.Sleep(time.Minute)
		}
	})
	assert.Equal(t, 2, strings.Count(log, "a key is busy"))
}

func TestGrowingBacklogIsNotedEarly(t *testing.T) {
	t.Parallel()
	_, notes := recordBusyKeys(t, func(w *recordedWorker) {
		w.deferMessages("", 1, time.Minute)
		time.Sleep(3 * time.Second)
		w.deferMessages("", 99, time.Minute)
		time.Sleep(2 * time.Second)
	})
	require.Len(t, notes, 2, "a consumer that has stopped writes no more notes")
	assert.Equal(t, map[string]int{"": 100}, notes[1].Busy)
}

func TestHeldKeyIsNotBusy(t *testing.T) {
	t.Parallel()
	log, notes := recordBusyKeys(t, func(w *recordedWorker) {
		w.deliver("acme", nil, UnavailableFor(errors.New("down"), 30*time.Second))
		w.deliver("acme", nil, nil)
		w.deferMessages("acme", 7, 5*time.Minute)
		time.Sleep(91 * time.Second)
		w.deliver("acme", nil, nil)
		time.Sleep(2 * time.Second)
	})
	assert.Empty(t, log)
	require.Len(t, notes, 1)
	assert.Equal(t, map[string]int{"acme": 7}, notes[0].Busy, "these messages still wait after the release")
}

func TestPauseMakesNoKeyBusy(t *testing.T) {
	t.Parallel()
	log, notes := recordBusyKeys(t, func(w *recordedWorker) {
		m := w.Receive(&amqp.Delivery{Acknowledger: new(Delivery).clone().Acknowledger, RoutingKey: "work"}, poison.Suspicion{})
		m.Arrival()
		m.Defer(consume.Lifetimes{Sending: w.t.Context()}, time.Minute, consume.ForPause)
		require.Contains(t, w.republished, wire.HeaderDeferred)
		time.Sleep(time.Minute)
	})
	assert.Empty(t, log)
	assert.Empty(t, notes)
}

func TestManyBusyKeysFloodNothing(t *testing.T) {
	t.Parallel()
	log, notes := recordBusyKeys(t, func(w *recordedWorker) {
		w.deferMessages("large", 50, 70*time.Second)
		for i := range maxBusyKeys + 100 {
			w.worker.busy.add(strconv.Itoa(i), time.Now().Add(70*time.Second), consume.ForKey)
		}
		time.Sleep(time.Hour)
		w.worker.busy.mu.Lock()
		defer w.worker.busy.mu.Unlock()
		assert.Empty(t, w.worker.busy.keys)
		assert.Empty(t, w.worker.busy.due)
	})
	assert.Equal(t, 2*maxNamedBusyKeys, strings.Count(log, "a key is busy"), "the limit is for a minute")
	assert.Contains(t, log, "key=large")
	require.Len(t, notes, 8)
	assert.Len(t, notes[0].Busy, maxNamedBusyKeys)
	assert.Equal(t, 50, notes[0].Busy["large"])
	assert.Equal(t, maxBusyKeys-maxNamedBusyKeys, notes[0].Count)
	assert.Equal(t, maxBusyKeys-maxNamedBusyKeys, notes[0].MoreWaiting)
}

func TestKeyAtItsLimitIsNotCalledBusy(t *testing.T) {
	t.Parallel()
	log, notes := recordBusyKeys(t, func(w *recordedWorker) {
		w.deferMessagesFor(consume.ForLimit, "acme", 30, time.Hour)
		w.deferMessages("acme", 2, time.Minute)
		w.deferMessagesFor(consume.ForLimit, "shop", 1, time.Minute)
		w.deferMessages("shop", 6, time.Minute)
		time.Sleep(2 * time.Hour)
	})
	assert.Regexp(t, `^\S+ level=INFO msg="ladder: a key is at its limit.* key=acme waiting=32 .*\n.*a key is busy.* key=shop waiting=7 .*\n$`, log)
	require.Len(t, notes, 361, "the note is repeated for the whole hour")
	assert.Equal(t, map[string]int{"acme": 32, "shop": 7}, notes[0].Busy)
	assert.Equal(t, journal.Limited{Keys: []string{"acme"}}, notes[0].Limited)
	assert.Equal(t, map[string]int{"acme": 30}, notes[359].Busy)
	assert.Equal(t, notes[0].Limited, notes[359].Limited)
	assert.Empty(t, notes[360].Busy)
	assert.Zero(t, notes[360].Limited)
}

func TestKeyIsLoggedOnceForEachReason(t *testing.T) {
	t.Parallel()
	log, _ := recordBusyKeys(t, func(w *recordedWorker) {
		for range 5 {
			w.deferMessages("acme", 3, 5*time.Second)
			time.Sleep(10 * time.Second)
			w.deferMessagesFor(consume.ForLimit, "acme", 3, 5*time.Second)
			time.Sleep(10 * time.Second)
		}
	})
	assert.Equal(t, 1, strings.Count(log, "a key is busy"))
	assert.Equal(t, 1, strings.Count(log, "a key is at its limit"))
}

func TestManyKeysAtTheirLimitHideNoBusyKey(t *testing.T) {
	t.Parallel()
	_, notes := recordBusyKeys(t, func(w *recordedWorker) {
		for i := range maxNamedBusyKeys + 5 {
			w.deferMessagesFor(consume.ForLimit, "limited-"+strconv.Itoa(i), 2, time.Minute)
		}
		w.deferMessages("shop", 1, time.Minute)
		time.Sleep(3 * time.Second)
	})
	require.Len(t, notes, 1)
	n := notes[0]
	assert.Equal(t, 1, n.Busy["shop"])
	assert.Len(t, n.Limited.Keys, maxNamedBusyKeys)
	assert.Equal(t, []int{5, 10}, []int{n.Count, n.MoreWaiting})
	assert.Equal(t, []int{5, 10}, []int{n.Limited.Count, n.Limited.MoreWaiting})
}

// A limitWatcher is a LimitObserver that calls a function.
type limitWatcher struct {
	NopObserver
	watch func(LimitEvent)
}

func (o limitWatcher) KeysLimited(e LimitEvent) { o.watch(e) }

// watchLimits is like recordNotes, and passes the events of a LimitObserver to watch.
func watchLimits(t *testing.T, watch func(LimitEvent), f func(w *recordedWorker)) {
	t.Helper()
	recordNotes(t, true, func(w *recordedWorker) {
		connection := &Connection{Observer: limitWatcher{watch: watch}, Logger: slog.New(slog.DiscardHandler)}
		_, w.worker.busy.observer = connection.loggerAndObserver()
		f(w)
	})
}

func TestObserverIsToldOfLimitsUntilTheWaitEnds(t *testing.T) {
	t.Parallel()
	var events []LimitEvent
	watch := func(e LimitEvent) {
		events = append(events, e)
		panic("a panic ends nothing")
	}
	watchLimits(t, watch, func(w *recordedWorker) {
		w.deferMessages("shop", 9, time.Minute)
		w.deferMessagesFor(consume.ForLimit, "acme", 3, 5*time.Second)
		for i := range maxNamedBusyKeys {
			w.deferMessagesFor(consume.ForLimit, strconv.Itoa(i), 1, 3*time.Second)
		}
		time.Sleep(time.Hour)
	})
	require.Len(t, events, 3)
	assert.Equal(t, []int{21, 23, maxNamedBusyKeys}, []int{events[0].Keys, events[0].Waiting, len(events[0].Largest)})
	id := events[0].Consumer
	assert.NotEmpty(t, id)
	assert.Equal(t, LimitEvent{Queue: "work", Consumer: id, Keys: 1, Waiting: 3, Largest: map[string]int{"acme": 3}}, events[1])
	assert.Equal(t, LimitEvent{Queue: "work", Consumer: id, Largest: map[string]int{}}, events[2])
}

func TestLastLimitEventOfAConsumerHasNoKeys(t *testing.T) {
	t.Parallel()
	for name, callTime := range map[string]time.Duration{"between two calls": 0, "during a call": 5 * time.Second} {
		var keys []int
		watch := func(e LimitEvent) {
			if e.Keys > 0 {
				time.Sleep(callTime)
			}
			keys = append(keys, e.Keys)
		}
		watchLimits(t, watch, func(w *recordedWorker) {
			w.deferMessagesFor(consume.ForLimit, "acme", 3, time.Hour)
			time.Sleep(3 * time.Second)
		})
		assert.Equal(t, []int{1, 0}, keys, name)
	}
}
