package brokertest

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestFaultLongControl tests all methods that control a broker. It is one test, because each start
// takes seconds.
func TestFaultLongControl(t *testing.T) {
	t.Parallel()
	b := Private(t)
	require.True(t, b.CanControl())
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	target := b.AMQPURL()

	out, err := b.Ctl(ctx, "eval", `[element(2, application:get_env(rabbit, Key)) || Key <-
		[collect_statistics_interval, dead_letter_worker_publisher_confirm_timeout]].`)
	require.NoError(t, err)
	require.Equal(t, "[2000,10000]", strings.TrimSpace(out), "our configuration is in force")
	_, err = b.Ctl(ctx, "no_such_command")
	require.ErrorContains(t, err, "no_such_command")
	require.NoError(t, b.Eval(ctx, `{ok, 2000} = application:get_env('rabbit', collect_statistics_interval).`))
	require.ErrorContains(t, b.Eval(ctx, "1 = 2."), "badmatch")
	require.Error(t, b.Eval(ctx, "no Erlang."))
	var calls sync.WaitGroup
	for range 4 {
		calls.Go(func() { assert.NoError(t, b.Eval(ctx, "timer:sleep(300)."), "calls can overlap") })
	}
	calls.Wait()

	publish(t, target)
	require.NoError(t, b.SaveQueues(ctx))
	require.NoError(t, b.Kill(ctx))
	_, err = amqp.DialConfig(target, amqp.Config{Dial: amqp.DefaultDial(time.Second)})
	require.Error(t, err, "a killed broker takes no connections")
	require.NoError(t, b.Start(ctx))
	consume(t, target)

	publish(t, target)
	require.NoError(t, b.Stop(ctx))
	_, err = amqp.DialConfig(target, amqp.Config{Dial: amqp.DefaultDial(time.Second)})
	require.Error(t, err, "a stopped broker takes no connections")
	require.NoError(t, b.Start(ctx))
	consume(t, target)

	require.NoError(t, b.Pause(ctx))
	_, err = amqp.DialConfig(target, amqp.Config{Dial: amqp.DefaultDial(time.Second)})
	require.ErrorContains(t, err, "timeout", "a paused broker takes connections and says nothing")
	require.NoError(t, b.Resume(ctx))
	roundTrip(t, target)
}
