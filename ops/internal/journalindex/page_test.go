package journalindex

import (
	"encoding/binary"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/journal"
)

func TestEncodingOfANote(t *testing.T) {
	var enc encoder
	var p page
	enc.write(&p, &journal.Batch{Offset: 100}, &journal.Note{Time: 1000, Key: "first", Reason: "order 17 is unpaid"})
	start := len(p.data)
	batch := journal.Batch{Offset: 107}
	batch.Header.Program = "shop"
	batch.Header.Slack = 0.5
	enc.write(&p, &batch, &journal.Note{
		Kind:        journal.Retried,
		Again:       true,
		Queue:       "payments",
		Destination: "paid",
		By:          "ann",
		Time:        1020,
		Due:         990,
		Next:        6020,
		Attempt:     4,
		ID:          "id",
		EmptyKey:    true,
		TimerKey:    "timer",
		Comment:     "order 234 is unpaid",
	})

	var want []byte
	for _, number := range []int64{
		7, 20, -30, 5000, // the offset and the three times
		4,    // the attempt
		1, 0, // the source and the group
		6, 10, // the lengths of the reason's prefix and suffix
		2, 3, // the lengths of the ID and of the reason's middle
		5, // the length of the timer key
		1, // the customer key
	} {
		want = binary.AppendVarint(want, number)
	}
	want = append(want, "id234timer"...)
	assert.Equal(t, want, p.data[start:])

	var e Entry
	assert.Equal(t, len(p.data), p.read(&e, start))
	assert.Equal(t, batch.Offset, e.offset)
	assert.Equal(t, "order 234 is unpaid", e.Reason())
	assert.Equal(t, "timer", string(e.TimerKey))
	assert.Equal(t, &Source{
		Kind:        journal.Retried,
		Again:       true,
		HasKey:      true,
		Queue:       "payments",
		Destination: "paid",
		Program:     "shop",
		By:          "ann",
		Slack:       0.5,
	}, e.Source)
}

// BenchmarkPage writes and reads a full page.
func BenchmarkPage(b *testing.B) {
	notes := make([]journal.Note, notesPerPage)
	for i := range notes {
		now := 1_800_000_000_000 + int64(i)
		notes[i] = journal.Note{
			Kind:   journal.Retried,
			Time:   now,
			Next:   now + 60_000,
			Queue:  "queue-" + strconv.Itoa(i%5),
			ID:     "message-" + strconv.Itoa(i),
			Key:    "customer-" + strconv.Itoa(i%50),
			Reason: "order " + strconv.Itoa(i) + " is unpaid",
		}
	}
	b.Run("write", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			indexOf(notes...)
		}
	})
	b.Run("read", func(b *testing.B) {
		b.ReportAllocs()
		p := &indexOf(notes...).View().pages[0]
		var e Entry
		for b.Loop() {
			for at := 0; at < len(p.data); {
				at = p.read(&e, at)
			}
		}
	})
}
