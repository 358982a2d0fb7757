package journal

import "sync"

const (
	fullBatchBytes = 64 << 10
	// maxBatches limits a buffer to 8 MiB.
	maxBatches = 128
)

// A buffer holds journal notes until they are sent. When it is full, it drops the oldest batch,
// because the newest notes describe the retries that are still waiting.
type buffer struct {
	mu      sync.Mutex
	batches []encodedBatch
	dropped int
}

// An encodedBatch holds count notes, each as a line of JSON.
type encodedBatch struct {
	text  []byte
	count int
}

// add appends an encoded note. It returns true if the note is the first of a new batch.
func (b *buffer) add(note []byte) (began bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if began = len(b.batches) == 0 || len(b.batches[len(b.batches)-1].text) >= fullBatchBytes; began {
		b.batches = append(b.batches, encodedBatch{})
	}
	if len(b.batches) > maxBatches {
		b.dropped += b.popLocked().count
	}
	last := &b.batches[len(b.batches)-1]
	last.text, last.count = append(last.text, note...), last.count+1
	return began
}

// length returns the number of batches. All but the last are full.
func (b *buffer) length() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.batches)
}

// take removes the oldest batch, if there is one.
func (b *buffer) take() encodedBatch {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.batches) == 0 {
		return encodedBatch{}
	}
	return b.popLocked()
}

func (b *buffer) popLocked() encodedBatch {
	oldest := b.batches[0]
	b.batches[0], b.batches = encodedBatch{}, b.batches[1:]
	return oldest
}

// takeDropped returns the number of notes that were dropped since the last call.
func (b *buffer) takeDropped() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	dropped := b.dropped
	b.dropped = 0
	return dropped
}
