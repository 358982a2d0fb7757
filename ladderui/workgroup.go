package ladderui

import (
	"log/slog"
	"sync"

	"github.com/rabbitladder/ladder/internal/safe"
)

// A workGroup starts the page's goroutines. The server recovers only from panics in a request's own
// goroutine, so a panic in any other would end the service. The zero value is ready to use.
type workGroup struct {
	logger *slog.Logger // nil means slog.Default()
	wg     sync.WaitGroup
}

// start runs work in a goroutine. If work panics, start logs the panic, and calls onPanic in that
// goroutine with an error that the page may show. what names the work in the log and in the error.
func (g *workGroup) start(what string, work func(), onPanic func(error)) {
	g.wg.Go(func() {
		err := safe.Work(g.logger, what, func() error {
			work()
			return nil
		})
		if err != nil {
			onPanic(err)
		}
	})
}

func (g *workGroup) wait() { g.wg.Wait() }

// onlyLog is the onPanic of work that the page can do without.
func onlyLog(error) {}
