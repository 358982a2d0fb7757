package await_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/await"
)

func TestCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		refused := errors.New("refused")
		require.ErrorIs(t, await.Call(ctx, func() error { return refused }), refused)

		began, answer := time.Now(), make(chan error)
		require.ErrorIs(t, await.Call(ctx, func() error { return <-answer }), context.DeadlineExceeded)
		assert.Equal(t, time.Second, time.Since(began))
		close(answer) // synctest fails if the call's goroutine cannot end now

		require.ErrorIs(t, await.Call(ctx, func() error {
			t.Error("a call began after its context had ended")
			return nil
		}), context.DeadlineExceeded)
	})
}

func TestSleep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began := time.Now()
		require.NoError(t, await.Sleep(ctx, time.Second))
		assert.Equal(t, time.Second, time.Since(began))
		require.ErrorIs(t, await.Sleep(ctx, time.Hour), context.DeadlineExceeded)
		assert.Equal(t, time.Minute, time.Since(began))
	})
}

func TestSignal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began, gate := time.Now(), make(chan struct{})
		time.AfterFunc(time.Second, func() { close(gate) })
		assert.True(t, await.Signal(ctx, nil))
		assert.True(t, await.Signal(ctx, gate))
		assert.Equal(t, time.Second, time.Since(began))
		assert.False(t, await.Signal(ctx, make(chan struct{})))
		assert.False(t, await.Signal(ctx, gate), "the context has ended")
	})
}

func TestSecondCallerOfOnceLetsTheVirtualClockRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		once := await.Once(func() error {
			calls++
			time.Sleep(time.Hour)
			return io.EOF
		})
		var callers sync.WaitGroup
		for range 2 {
			callers.Go(func() { assert.ErrorIs(t, once(), io.EOF) })
		}
		callers.Wait()
		assert.Equal(t, 1, calls)
	})
}
