package broker

import (
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/rabbitladder/ladder/internal/safe"
)

// Start runs a call in a goroutine, and returns a function that waits for its error. No caller
// could recover from a panic in that goroutine, so Start logs a panic and makes it the error. A nil
// logger means slog.Default(). Don't use Start for code that moves messages.
func Start(logger *slog.Logger, call func() error) (wait func() error) {
	result := make(chan error, 1)
	go func() { result <- callSafely(logger, call) }()
	return sync.OnceValue(func() error { return <-result })
}

func callSafely(logger *slog.Logger, call func() error) error {
	return safe.Work(logger, "a request to the broker", call)
}

// Concurrently runs up to MaxConcurrency calls at once. It stops at the first error and returns it.
// A panic counts as an error, as in [Start].
func (c *Client) Concurrently(calls []func() error) error {
	var wg sync.WaitGroup
	var next atomic.Int64
	var failure atomic.Pointer[error]
	for range min(MaxConcurrency, len(calls)) {
		wg.Go(func() {
			for failure.Load() == nil {
				i := next.Add(1) - 1
				if i >= int64(len(calls)) {
					return
				}
				if err := callSafely(c.Logger, calls[i]); err != nil {
					failure.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	wg.Wait()
	if err := failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Sequentially runs calls one after the other. It stops at the first error and returns it.
func Sequentially(calls []func() error) error {
	for _, call := range calls {
		if err := call(); err != nil {
			return err
		}
	}
	return nil
}

// MaxConcurrency is how many requests the management client makes at the same time. Further
// requests would queue in the client while their timeout runs.
const MaxConcurrency = 8
