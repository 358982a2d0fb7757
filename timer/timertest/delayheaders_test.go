package timertest_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func TestTimerThatWouldIgnoreADelayInAHeaderIsRefused(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		timers := timertest.New(t, b, timer.Config{})
		var handled int
		b.Consume(ladder.ConsumerConfig{Queue: "texts", Destinations: []string{"reminder"}}, func(_ context.Context, d *ladder.Delivery) error {
			handled++
			assert.Contains(t, []any{nil, "-3600000"}, d.Headers["x-delay"])
			return nil
		})
		inAnHour := time.Now().Add(time.Hour)
		plugin := map[string]string{"x-delay": "3600000"}
		native := map[string]string{"x-opt-delivery-time": strconv.FormatInt(inAnHour.UnixMilli(), 10)}
		seconds := map[string]string{"x-opt-delivery-time": strconv.FormatInt(inAnHour.Unix(), 10)}
		for name, c := range map[string]struct {
			timer   timer.Timer
			refusal string
		}{
			"no delay":              {timer.Timer{Headers: plugin}, `header x-delay "3600000"`},
			"a delay of its own":    {timer.Timer{Headers: plugin, Delay: time.Minute}, ""},
			"a negated header":      {timer.Timer{Headers: map[string]string{"x-delay": "-3600000"}}, ""},
			"a received header":     {timer.Timer{Headers: map[string]string{"x-delay": "5", "ladder-received-delay": "5"}}, ""},
			"no time":               {timer.Timer{Headers: native}, "header x-opt-delivery-time"},
			"a time in seconds":     {timer.Timer{Headers: seconds}, "milliseconds since 1970"},
			"too short a delay":     {timer.Timer{Headers: native, Delay: time.Minute}, "header x-opt-delivery-time"},
			"too early a time":      {timer.Timer{Headers: native, At: inAnHour.Add(-time.Second)}, "header x-opt-delivery-time"},
			"the header's delay":    {timer.Timer{Headers: native, Delay: time.Hour}, ""},
			"the header's own time": {timer.Timer{Headers: native, At: inAnHour}, ""},
		} {
			c.timer.Destination = "reminder"
			_, err := timers.Schedule(t.Context(), nil, c.timer)
			if c.refusal == "" {
				require.NoError(t, err, name)
				continue
			}
			require.ErrorIs(t, err, ladder.ErrInvalidMessage, name)
			assert.ErrorContains(t, err, c.refusal, name)
		}
		b.Drain()
		assert.Equal(t, 5, handled)
	})
}
