package safe_test

import (
	"context"
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/safe"
)

func TestOnlyTheLogHasTheDetailsOfAPanic(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	err := safe.Work(logger, "the search", func() error { panic("a secret") }, "queue", "orders")
	require.EqualError(t, err, "the search panicked, and the program's log has the details")
	assert.Contains(t, log.String(), `msg="ladder: the search panicked" queue=orders panic="a secret" stack=`)
	assert.Contains(t, log.String(), t.Name())
}

func TestWorkReturnsItsError(t *testing.T) {
	t.Parallel()
	assert.Same(t, io.EOF, safe.Work(nil, "the search", func() error { return io.EOF }))
}

// A brokenHandler panics when it writes a line, and also when it is asked for a group.
type brokenHandler struct{ slog.Handler }

func (brokenHandler) Enabled(context.Context, slog.Level) bool  { return true }
func (brokenHandler) Handle(context.Context, slog.Record) error { panic("a bug") }
func (h brokenHandler) WithAttrs([]slog.Attr) slog.Handler      { return h }

func TestDerivedLoggersAreSafeToo(t *testing.T) {
	t.Parallel()
	broken := slog.New(brokenHandler{})
	assert.NotPanics(t, func() { safe.Logger(broken).With("queue", "orders").Info("a line") })
	assert.NotPanics(t, func() { safe.Logger(broken).WithGroup("group").Info("a line") })
	assert.NotPanics(t, func() { safe.Do(broken, "the Observer", func() { panic("another bug") }, "queue", "orders") })
}
