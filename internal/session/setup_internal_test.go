package session

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A failingSetup counts its runs.
type failingSetup struct {
	err  error
	runs int
}

func (f *failingSetup) SetUp(context.Context, *Session) error {
	f.runs++
	return f.err
}

func (*failingSetup) Needs() Setup { return nil }

func TestOnlyAMissingObjectIsRecheckedAtOnce(t *testing.T) {
	t.Parallel()
	for err, runs := range map[error][]int{ErrMissing: {1, 2, 3, 4, 4, 4}, ErrAccessRefused: {1, 1}} {
		synctest.Test(t, func(t *testing.T) {
			on := stubSession(time.Minute)
			on.conn = new(amqp.Connection)
			setup := &failingSetup{err: err}
			for _, want := range runs {
				require.ErrorIs(t, on.SetUpOrRecheck(t.Context(), setup), err)
				assert.Equal(t, want, setup.runs, err)
				time.Sleep(time.Millisecond)
			}
			time.Sleep(setupRetryInterval)
			setup.err = nil
			assert.NoError(t, on.SetUpOrRecheck(t.Context(), setup))
		})
	}
}
