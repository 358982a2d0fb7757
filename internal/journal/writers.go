package journal

import (
	"context"
	"sync"

	"github.com/rabbitladder/ladder/internal/connpool"
)

// Writers lets the consumers of one Connection share a writer for each stream. Its zero value is
// ready to use.
type Writers struct {
	mu     sync.Mutex
	shared map[Key]*connpool.Shared[*Writer]
}

// A Key identifies a shared writer.
type Key struct {
	Stream  string
	Passive bool
}

// Join returns the shared writer for key, and starts it if necessary. Each caller must call leave,
// and the last such call closes the writer.
func (all *Writers) Join(key Key, config WriterConfig) (w *Writer, leave func(context.Context) error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.shared == nil {
		all.shared = map[Key]*connpool.Shared[*Writer]{}
	}
	if all.shared[key] == nil {
		all.shared[key] = new(connpool.Shared[*Writer])
	}
	shared := all.shared[key]
	return shared.Join(func() *Writer { return NewWriter(config) }), shared.Leave
}
