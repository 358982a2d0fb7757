package ladder

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/table"
)

// notesByKind is a journal.Transport that keeps the notes.
type notesByKind map[journal.Kind][]journal.Note

func (notes notesByKind) Send(_ context.Context, body []byte) error {
	var batch journal.Batch
	batch.Decode(0, body)
	for _, n := range batch.Notes {
		notes[n.Kind] = append(notes[n.Kind], n)
	}
	return nil
}

func (notesByKind) Close(context.Context) {}

// A recordedWorker has a journal. It is its own sender, and keeps what it has last republished.
type recordedWorker struct {
	confirm.Sender
	consume.Worker
	t           *testing.T
	worker      *worker
	result      error
	republished amqp.Table
}

func (w *recordedWorker) Send(_ context.Context, m *confirm.Message) error {
	w.republished = m.Publishing.Headers
	return nil
}

// deliver handles a message with the given result, and returns the headers of its copy, if any.
func (w *recordedWorker) deliver(key string, headers amqp.Table, result error) amqp.Table {
	w.result, w.republished = result, nil
	w.Handle(w.t.Context(), amqp.Delivery{
		Acknowledger: new(Delivery).clone().Acknowledger, RoutingKey: "work", Headers: headers, Body: []byte(key),
	})
	return w.republished
}

// recordNotes runs f on a virtual clock, stops the worker, and returns the notes.
func recordNotes(t *testing.T, byKey bool, f func(w *recordedWorker)) notesByKind {
	t.Helper()
	notes := notesByKind{}
	synctest.Test(t, func(t *testing.T) {
		l, err := New(Config{Journal: true})
		require.NoError(t, err)
		config, err := ConsumerConfig{Queue: "work", Connection: &Connection{Logger: slog.New(slog.DiscardHandler)}}.withDefaults(l)
		require.NoError(t, err)
		if byKey {
			config.Key = func(d *Delivery) string { return string(d.Body) }
		}
		r := &recordedWorker{t: t}
		publisher, err := internals{}.NewPublisher(l, PublisherConfig{}, r)
		require.NoError(t, err)
		holds := l.newHoldReporter(config)
		w := newWorker(l, l.consumerBinder(config, nil, holds.logger), l.newGate(config, true, holds),
			config, func(context.Context, *Delivery) error { return r.result }, publisher)
		writer := journal.NewWriter(journal.WriterConfig{Transport: notes, CloseTimeout: time.Second})
		w.recorder = &journalRecorder{queue: "work", writer: writer, holds: map[string]*recordedHold{}}
		holds.recorder.Store(w.recorder)
		r.worker, w.busy = w, holds.busy
		r.Worker = consume.Worker{Gate: w.gate, Receive: w.receive, ByKey: byKey}
		f(r)
		w.busy.stop()
		w.gate.Stop()
		time.Sleep(time.Hour) // a hold that has ended must not be repeated
		require.NoError(t, writer.Close(t.Context()))
	})
	return notes
}

func TestDeferralsDoNotFloodTheJournal(t *testing.T) {
	t.Parallel()
	notes := recordNotes(t, true, func(w *recordedWorker) {
		down := UnavailableFor(errors.New("down"), 30*time.Second)
		var retry, untried amqp.Table
		for range 600 { // one second apart, so the retry is the probe every 30 rounds
			retry, untried = w.deliver("ann", retry, down), w.deliver("ann", untried, down)
			time.Sleep(time.Second)
		}
		synctest.Wait() // the waiting messages are counted at this instant, and must still be held back
		w.deliver("ann", retry, nil)
		w.deliver("ann", untried, nil)
	})
	counts := map[journal.Kind]int{}
	for kind, all := range notes {
		counts[kind] = len(all)
	}
	require.Equal(t, map[journal.Kind]int{
		journal.Retried: 1, journal.Deferred: 1, journal.Succeeded: 1, journal.KeyHolding: 20, journal.KeyReleased: 1,
	}, counts)
	deferred := notes[journal.Deferred][0]
	assert.True(t, deferred.Again)
	assert.Equal(t, notes[journal.Retried][0].Next, deferred.Due, "readers find the retry by this time")
}

func TestNotesOfAHoldHaveTheLastErrorAndTheNextProbe(t *testing.T) {
	t.Parallel()
	for key, kinds := range map[string][2]journal.Kind{"": {journal.Holding, journal.Released}, "ann": {journal.KeyHolding, journal.KeyReleased}} {
		first, second := UnavailableFor(errors.New("429"), 10*time.Second), UnavailableFor(errors.New("503"), 90*time.Second)
		notes := recordNotes(t, key != "", func(w *recordedWorker) {
			w.deliver(key, nil, first)
			time.Sleep(10 * time.Second)
			w.deliver(key, nil, second)
			time.Sleep(90 * time.Second)
			w.deliver(key, nil, nil)
		})
		require.Len(t, notes[kinds[1]], 1)
		end := notes[kinds[1]][0]
		assert.Equal(t, key, end.Key)
		assert.Equal(t, end.Since+100_000, end.Time)
		holding := func(at, next int64, last error) journal.Note {
			return journal.Note{
				Kind: kinds[0], Queue: "work", Key: key, Ref: end.Ref, Since: end.Since, Reason: first.Error(),
				Time: end.Since + at*1000, Next: end.Since + next*1000, LastError: last.Error(),
			}
		}
		assert.Equal(t, []journal.Note{holding(0, 10, first), holding(10, 100, second), holding(70, 100, second)}, notes[kinds[0]])
	}
}

func TestJournalRecordsAtMost250HeldKeys(t *testing.T) {
	t.Parallel()
	notes := recordNotes(t, true, func(w *recordedWorker) {
		down := UnavailableFor(errors.New("down"), time.Second)
		for i := range 300 {
			w.deliver(strconv.Itoa(i), nil, down)
		}
		time.Sleep(journal.HoldingInterval + time.Second)
		w.deliver("299", nil, nil)  // was never recorded
		w.deliver("0", nil, nil)    // makes room
		w.deliver("298", nil, down) // takes that room
		w.deliver("297", nil, down)
	})
	holding := notes[journal.KeyHolding]
	require.Len(t, holding, 2*250+1)
	for _, repeated := range holding[250:500] {
		require.Equal(t, 50, repeated.Count)
	}
	assert.Equal(t, "298", holding[500].Key)
	assert.Equal(t, 48, holding[500].Count)
	assert.Equal(t, holding[0].Since, holding[500].Since)
	assert.Len(t, notes[journal.KeyReleased], 251)
}

func TestFailuresNameTheirKey(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{"globex": "globex", "": "", "a\xff": "a\uFFFD…" + fmt.Sprintf("%.8x", sha256.Sum256([]byte("a\xff")))} {
		var log strings.Builder
		notes := recordNotes(t, true, func(w *recordedWorker) {
			w.worker.logger = slog.New(slog.NewJSONHandler(&log, nil))
			w.worker.config.MaxAge = time.Hour
			late := amqp.Table{HeaderNotBefore: time.Now().Add(-time.Minute).UnixMilli()}
			retry := w.deliver(key, late, errors.New("timeout"))
			postponed := w.deliver(key, retry, RetryAfter(time.Second))
			failed := w.deliver(key, postponed, Permanent(errors.New("timeout")))
			for _, headers := range []amqp.Table{retry, postponed, failed} {
				f := readHistory(headers, "").failure
				assert.Equal(t, Failure{Queue: "work", Reason: "timeout", Key: want, HasKey: true, First: f.First, Last: f.Last}, f)
			}
			w.deliver(key, retry, nil)
			tooOld := w.deliver(key, amqp.Table{HeaderNotBefore: time.Now().Add(-2 * time.Hour).UnixMilli()}, nil)
			assert.Contains(t, tooOld[HeaderFailureReason], ErrTooOld.Error())
			assert.Equal(t, want, tooOld[HeaderFailureKey])
		})
		for _, kind := range []journal.Kind{journal.Late, journal.Retried, journal.Postponed, journal.Failed, journal.Succeeded} {
			require.NotEmpty(t, notes[kind], kind)
			for _, n := range notes[kind] {
				assert.Equal(t, want, n.Key, kind)
				assert.Equal(t, want == "", n.EmptyKey, kind)
			}
		}
		assert.Equal(t, 4, strings.Count(log.String(), fmt.Sprintf(`"key":%q`, want)), "late, retried, failed and too old: %s", &log)
	}
}

// A publisher leaves room for the headers of a retry, and does not know about keys.
func TestAKeyFitsIntoTheRoomForARetry(t *testing.T) {
	t.Parallel()
	recordNotes(t, true, func(w *recordedWorker) {
		long := strings.Repeat("x", 5000)
		headers := w.deliver(long, nil, errors.New(long))
		assert.Contains(t, headers, HeaderFailureKey)
		assert.LessOrEqual(t, table.Size(headers), maxRetryHeadersSize)
	})
}

func TestAFailureWithoutAKeyNamesNone(t *testing.T) {
	t.Parallel()
	for _, keyPanics := range []bool{false, true} {
		var log strings.Builder
		notes := recordNotes(t, keyPanics, func(w *recordedWorker) {
			w.worker.logger = slog.New(slog.NewJSONHandler(&log, nil))
			if keyPanics {
				w.worker.config.Key = func(*Delivery) string { panic("no customer") }
			}
			stale := amqp.Table{HeaderDestination: "work", HeaderFailureReason: "old", HeaderFailureKey: "globex"}
			retry := w.deliver("", stale, errors.New("timeout"))
			require.Contains(t, retry, HeaderFailureReason)
			assert.NotContains(t, retry, HeaderFailureKey)
		})
		assert.Empty(t, notes[journal.Retried][0].Key)
		assert.False(t, notes[journal.Retried][0].EmptyKey)
		assert.NotContains(t, log.String(), `"key"`)
	}
}

func TestOnlyConsumersSetTheKeyOfAFailure(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	headers := amqp.Table{HeaderFailureReason: "timeout", HeaderFailureKey: "globex"}
	assert.Empty(t, l.ParseDelivery(amqp.Delivery{Exchange: "shop", Headers: headers}).Headers)
	assert.Empty(t, l.ParseDelivery(amqp.Delivery{Headers: headers}).Publishing().Headers)
}
