// Package loadgen publishes from many callers at the same time and measures how long their calls
// take. Tests and benchmarks use it to see whether callers of one publisher slow each other down.
package loadgen

import (
	"sync"
	"sync/atomic"
	"time"
)

// A Load is a group of callers. Each publishes one message after another.
type Load struct {
	publish   func(i int) error
	calling   sync.WaitGroup
	ended     chan struct{}
	end       func()
	confirmed atomic.Int64
	returned  []atomic.Int64 // the number of calls of each caller that have returned

	mu      sync.Mutex
	slowest time.Duration
	failed  []error
}

// Start starts a load. Each caller calls publish once per interval, or less often if a call takes
// longer. The argument i increases with each call of a caller, from a different start for each
// caller.
func Start(callers int, interval time.Duration, publish func(i int) error) *Load {
	c := &Load{publish: publish, ended: make(chan struct{}), returned: make([]atomic.Int64, callers)}
	c.end = sync.OnceFunc(func() {
		close(c.ended)
		c.calling.Wait()
	})
	for caller := range callers {
		c.calling.Go(func() {
			next := time.NewTicker(interval)
			defer next.Stop()
			for i := caller; ; i++ {
				c.call(i)
				c.returned[caller].Add(1)
				select {
				case <-next.C:
				case <-c.ended:
					return
				}
			}
		})
	}
	return c
}

func (c *Load) call(i int) {
	start := time.Now()
	err := c.publish(i)
	took := time.Since(start)
	if err == nil {
		c.confirmed.Add(1)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.slowest = max(c.slowest, took)
	if err != nil {
		c.failed = append(c.failed, err)
	}
}

// Confirmed returns how many publishes have succeeded.
func (c *Load) Confirmed() int { return int(c.confirmed.Load()) }

// Rate measures for a period how many publishes succeed per second.
func (c *Load) Rate(period time.Duration) float64 {
	before, start := c.Confirmed(), time.Now()
	time.Sleep(period)
	return float64(c.Confirmed()-before) / time.Since(start).Seconds()
}

// Waiting returns a function that returns how many callers have been in the same call since then.
func (c *Load) Waiting() func() int {
	before := make([]int64, len(c.returned))
	for i := range c.returned {
		before[i] = c.returned[i].Load()
	}
	return func() (n int) {
		for i := range c.returned {
			if c.returned[i].Load() == before[i] {
				n++
			}
		}
		return n
	}
}

// End stops the load after the current calls. It returns the duration of the slowest call and all
// errors.
func (c *Load) End() (slowest time.Duration, failed []error) {
	c.end()
	return c.slowest, c.failed
}

// Repeat calls a function once per interval, even if earlier calls still run. The returned function
// stops that and waits for all calls.
func Repeat(interval time.Duration, call func()) (stop func()) {
	var calling sync.WaitGroup
	ended := make(chan struct{})
	calling.Go(func() {
		next := time.NewTicker(interval)
		defer next.Stop()
		for {
			calling.Go(call)
			select {
			case <-next.C:
			case <-ended:
				return
			}
		}
	})
	return sync.OnceFunc(func() {
		close(ended)
		calling.Wait()
	})
}
