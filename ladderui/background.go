package ladderui

import (
	"context"
	"sync"
	"time"
)

// backgroundTasks runs goroutines that outlive their HTTP request. The zero value is ready to use.
type backgroundTasks struct {
	mu      sync.Mutex
	running map[context.Context]context.CancelFunc
	wg      sync.WaitGroup
}

const backgroundTimeout = time.Minute

func (b *backgroundTasks) start(ctx context.Context, work func(context.Context)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), backgroundTimeout)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.running == nil {
		b.running = map[context.Context]context.CancelFunc{}
	}
	b.running[ctx] = cancel
	b.wg.Go(func() {
		defer cancel()
		work(ctx)
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.running, ctx)
	})
}

// stop cancels all tasks and waits for them to return. Call it after the last request.
func (b *backgroundTasks) stop() {
	b.mu.Lock()
	for _, cancel := range b.running {
		cancel()
	}
	b.mu.Unlock()
	b.wg.Wait()
}
