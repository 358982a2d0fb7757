package consume

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
)

// openResources holds a Subscriber's starts, renewals and subscriptions. Finish closes them
// all, because other consumers can keep the connection open.
type openResources struct {
	// setups counts the starts and the renewals of bindings. Their context comes from
	// session.Detach, so in a shutdown they only finish the call that is in flight.
	setups sync.WaitGroup

	mu            sync.Mutex // guards subscriptions
	subscriptions map[*subscription]struct{}
}

// add keeps a subscription until its channel has closed.
func (o *openResources) add(s *subscription) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.subscriptions == nil {
		o.subscriptions = make(map[*subscription]struct{})
	}
	o.subscriptions[s] = struct{}{}
	context.AfterFunc(s.contexts.Channel, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.subscriptions, s)
	})
}

func (o *openResources) forEach(f func(*subscription)) {
	o.mu.Lock()
	subscriptions := slices.Collect(maps.Keys(o.subscriptions))
	o.mu.Unlock()
	for _, s := range subscriptions {
		f(s)
	}
}

// startShutdownTimers starts two timers. One cancels the Handling contexts after 80% of the timeout,
// and the other cancels the Sending contexts after 90%.
func (o *openResources) startShutdownTimers(timeout time.Duration) (stop func()) {
	handling := time.AfterFunc(timeout-timeout/5, func() {
		o.forEach(func(s *subscription) { s.cancelHandling() })
	})
	sending := time.AfterFunc(timeout-timeout/10, func() {
		o.forEach(func(s *subscription) { s.cancelSending() })
	})
	return func() {
		handling.Stop()
		sending.Stop()
	}
}

// lastAnswerTimeout is how long a shutdown waits for the broker to answer its last calls.
const lastAnswerTimeout = time.Second

// close closes all subscriptions, and waits briefly for the broker's answers. A binding that was
// still on its way could undo an Unbind that follows the shutdown.
func (o *openResources) close(ctx context.Context) {
	o.forEach((*subscription).close)
	ctx, cancel := context.WithTimeout(ctx, lastAnswerTimeout)
	defer cancel()
	awaitGroup(ctx, &o.setups)
	o.forEach(func(s *subscription) { await.Signal(ctx, s.contexts.Channel.Done()) })
}
