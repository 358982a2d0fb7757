package safe

import (
	"log/slog"
	"sync"
)

// A Group is like a [sync.WaitGroup] whose goroutines survive a panic. An HTTP server recovers only
// from panics in a request's own goroutine, so a panic in any other would end the service.
type Group struct {
	Logger *slog.Logger // nil means slog.Default()
	wg     sync.WaitGroup
}

// Go runs work in a goroutine, as [Work] does. If work panics, Go calls onPanic in that goroutine
// with an error that a page may show.
func (g *Group) Go(what string, work func(), onPanic func(error)) {
	g.wg.Go(func() {
		err := Work(g.Logger, what, func() error {
			work()
			return nil
		})
		if err != nil {
			onPanic(err)
		}
	})
}

// Wait waits for all goroutines of the group, and for their calls of onPanic.
func (g *Group) Wait() { g.wg.Wait() }

// OnlyLog is the onPanic of work whose result is optional.
func OnlyLog(error) {}
