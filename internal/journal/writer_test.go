package journal

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
)

var errRefused = errors.New("refused")

// A desk is a writer with a stream in memory.
type desk struct {
	*Writer

	mu        sync.Mutex
	fault     func(context.Context) error // nil while the stream works
	batches   []Batch
	connected bool
	changes   []error
	dropped   int
}

func newDesk(fault func(context.Context) error) *desk {
	d := &desk{fault: fault}
	d.Writer = NewWriter(WriterConfig{
		Transport: stream{d}, Program: "test", CloseTimeout: time.Second, SendEmptyAtStart: true,
		OnHealthChange: func(err error) { d.with(func() { d.changes = append(d.changes, err) }) },
		OnDrop:         func(notes int, _ error) { d.with(func() { d.dropped += notes }) },
	})
	synctest.Wait() // for the empty first batch
	return d
}

func (d *desk) with(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

func (d *desk) add(i int) {
	d.Add(&Note{Kind: Failed, Time: time.Now().UnixMilli(), ID: strconv.Itoa(i), Reason: strings.Repeat("x", 200)})
}

// seen returns the notes in the stream, and how many its headers call dropped.
func (d *desk) seen() (notes []Note, dropped int) {
	d.with(func() {
		for _, b := range d.batches {
			notes, dropped = append(notes, b.Notes...), dropped+b.Header.Dropped
		}
	})
	return notes, dropped
}

type stream struct{ d *desk }

func (s stream) Send(ctx context.Context, body []byte) error {
	var fault func(context.Context) error
	s.d.with(func() { fault = s.d.fault })
	if fault != nil {
		return fault(ctx)
	}
	var b Batch
	b.Decode(0, body)
	s.d.with(func() { s.d.batches, s.d.connected = append(s.d.batches, b), true })
	return nil
}

func (s stream) Close(context.Context) { s.d.with(func() { s.d.connected = false }) }

func refusing(context.Context) error { return errRefused }

func disconnected(context.Context) error { return session.ErrNotConnected }

func silent(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestWriterSendsFewBatchesAndEachNoteSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDesk(nil)
		const notes = 3600
		for i := range notes {
			d.add(i)
			time.Sleep(time.Second)
		}
		time.Sleep(2 * idleTimeout)
		seen, _ := d.seen()
		require.Len(t, seen, notes)
		assert.LessOrEqual(t, len(d.batches), 1+partialBatchBurst+notes/5+1)
		for _, b := range d.batches[1:] {
			assert.LessOrEqual(t, b.Header.Time-b.Notes[0].Time, partialBatchInterval.Milliseconds())
		}
		assert.Equal(t, batchDelay.Milliseconds(), d.batches[1].Header.Time-seen[0].Time)
		assert.False(t, d.connected, "an idle writer has no connection")
		assert.NoError(t, d.Close(t.Context()))
	})
}

func TestWriterDropsTheOldestNotesAndSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDesk(refusing)
		const notes = 100_000
		for i := range notes {
			d.add(i)
		}
		assert.LessOrEqual(t, d.buffer.length(), maxBatches)
		time.Sleep(time.Hour)
		d.with(func() { d.fault = nil })
		time.Sleep(backoff.Max + partialBatchInterval)
		require.NoError(t, d.Close(t.Context()))

		seen, dropped := d.seen()
		assert.Positive(t, dropped)
		assert.Equal(t, d.dropped, dropped, "the program and the readers count the same")
		assert.Len(t, seen, notes-dropped)
		assert.Equal(t, strconv.Itoa(dropped), seen[0].ID)
		assert.Equal(t, []error{errRefused, nil}, d.changes, "an outage has two lines in the log")
	})
}

func TestWriterIsBackSoonAfterItsBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDesk(disconnected)
		d.add(1)
		time.Sleep(time.Hour)
		d.with(func() { d.fault = nil })
		time.Sleep(partialBatchInterval)
		seen, _ := d.seen()
		assert.Len(t, seen, 1)
		assert.NoError(t, d.Close(t.Context()))
	})
}

func TestCloseWaitsOnlyForAStreamThatMayWork(t *testing.T) {
	for name, c := range map[string]struct {
		before, after func(context.Context) error
		wait          time.Duration
		dropped       int
	}{
		"it works":            {nil, nil, 0, 0},
		"it refuses":          {refusing, refusing, 0, 1},
		"its broker is away":  {disconnected, disconnected, 0, 1},
		"its broker is back":  {disconnected, nil, 0, 0},
		"it is silent":        {silent, silent, 0, 1},
		"it begins to refuse": {nil, refusing, 0, 1},
		"it falls silent":     {nil, silent, time.Second, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newDesk(c.before)
				time.Sleep(2 * time.Second)
				d.with(func() { d.fault = c.after })
				d.add(1)
				start := time.Now()
				require.NoError(t, d.Close(t.Context()))
				assert.Equal(t, c.wait, time.Since(start))
				assert.Equal(t, c.dropped, d.dropped)
				seen, _ := d.seen()
				assert.Len(t, seen, 1-c.dropped)
			})
		})
	}
}
