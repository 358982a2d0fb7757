package broker

import (
	"sync"
	"sync/atomic"
)

// Concurrently runs up to MaxConcurrency calls at once. It stops at the first error and returns it.
func Concurrently(calls []func() error) error {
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
				if err := calls[i](); err != nil {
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
