package ladder

import (
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
)

// provenPacker returns a packer whose first connection had a good echo, and its log.
func provenPacker(t *testing.T, config Config) (*packer, *strings.Builder) {
	t.Helper()
	l, err := New(config)
	require.NoError(t, err)
	log := new(strings.Builder)
	p := &prober{decision: newDecision(l.String(), slog.New(slog.NewTextHandler(log, nil)))}
	p.note(1, nil)
	return &packer{ladder: l, maxBytes: defaultMaxMessageBytes, prober: p}, log
}

// write returns a message as a connection would write it now.
func write(t *testing.T, out *outgoing, generation uint64) amqp.Publishing {
	t.Helper()
	require.NoError(t, out.refused)
	require.NoError(t, out.Fit(confirm.Peer{Generation: generation}))
	var err error
	out.Exchange, out.Key, err = out.Route()
	require.NoError(t, err)
	return out.Stamp()
}

func TestHeldMessageOnTheWire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, _ := provenPacker(t, Config{Levels: 4, Slack: 1})
		now := time.Now().UnixMilli()
		out := p.pack(t.Context(), Message{Destination: "123456789", Delay: 1500*time.Millisecond + 1}, nil)
		for _, rest := range []int{1501, 501} {
			msg := write(t, out, 1)
			assert.Equal(t, "ladder.4x1s.hold-6", out.Exchange, "the CRC-32 of this destination is 0xCBF43926")
			assert.Equal(t, "0.0.0.0.123456789", out.Key)
			assert.Equal(t, amqp.Table{"x-opt-delivery-time": now + 1501, "ladder-not-before": now + 1500}, msg.Headers)
			assert.Equal(t, strconv.Itoa(rest), msg.Expiration)
			time.Sleep(time.Second)
		}
	})
}

// An expiration would make a message leave a level early, and a delivery time late.
func TestOtherRoutesHaveNoExpirationAndNoDeliveryTime(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		delay      time.Duration
		generation uint64
		between    func(*outgoing)
		exchange   string
	}{
		"a new connection":      {time.Minute, 2, func(*outgoing) {}, "level-05"},
		"a trial login":         {time.Minute, 0, func(*outgoing) {}, "level-05"},
		"refused":               {time.Minute, 1, func(out *outgoing) { out.Avoid(ErrNacked) }, "level-05"},
		"due meanwhile":         {time.Minute, 1, func(*outgoing) { time.Sleep(time.Minute) }, "delivery"},
		"longer than ten years": {maxTTL + time.Millisecond, 1, func(*outgoing) {}, "level-28"},
		"the clock was set": {time.Minute, 1, func(out *outgoing) {
			out.prober.last.wall = out.prober.last.wall.Add(time.Second)
		}, "level-05"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				p, _ := provenPacker(t, Config{Levels: 29})
				users := amqp.Publishing{Headers: amqp.Table{"x-opt-delivery-time": time.Now().Add(time.Hour)}}
				out := p.pack(t.Context(), Message{Destination: "work", Delay: c.delay, Publishing: users}, nil)
				write(t, out, 1)
				c.between(out)
				msg := write(t, out, c.generation)
				assert.Equal(t, "ladder.29x1s."+c.exchange, out.Exchange)
				assert.Empty(t, msg.Expiration)
				assert.NotContains(t, msg.Headers, "x-opt-delivery-time")
			})
		})
	}
}

func TestEchoIsJudged(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		held, plain int // ms
		want        string
	}{
		"punctual":                         {1002, 502, ""},
		"a clock slightly behind":          {960, 502, ""},
		"a clock 100 ms behind":            {902, 502, "early"},
		"the header is ignored":            {502, 0, "early"},
		"a slow broker ignores the header": {1002, 0, "late"},
		"the expiry starts after the hold": {1500, 500, "held too long"},
		"a clock a second ahead":           {2002, 502, "held too long"},
		"a clock a minute ahead":           {0, 502, "held too long"},
		"a slow broker":                    {0, 2900, "late"},
		"no answer":                        {0, 0, "late"},
	} {
		err := echo{held: time.Duration(c.held) * time.Millisecond, plain: time.Duration(c.plain) * time.Millisecond}.judge()
		if c.want == "" {
			require.NoError(t, err, name)
		} else {
			require.ErrorContains(t, err, c.want, name)
		}
	}
}

func TestProberLogsEachChangeOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		packer, log := provenPacker(t, Config{})
		for i, step := range []struct {
			generation uint64
			err        error
			holding    bool // on the second connection
			lines      int
		}{
			{2, nil, true, 1},
			{2, errSlowEcho, true, 1},
			{1, errClockSet, true, 1},
			{2, errHeldTooLong, false, 2},
			{2, errSlowEcho, false, 2},
			{2, nil, true, 3},
			{3, errOldBroker, false, 4},
		} {
			packer.prober.note(step.generation, step.err)
			assert.Equal(t, step.holding, packer.prober.allows(2, "hold-0"), "step %d", i)
			assert.Equal(t, step.lines, strings.Count(log.String(), "\n"), "step %d", i)
		}
	})
}

func TestDetoursOutlastConnectionsAndGrow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		packer, log := provenPacker(t, Config{})
		d, generation := packer.prober.decision, uint64(1)
		for _, seconds := range []int{2, 8, 32, 128, 180, 180} {
			d.failed("hold-0", ErrNacked)
			d.failed("hold-0", ErrNacked)
			d.confirmed("hold-0") // it was in flight before
			generation++
			d.note(generation, nil)
			time.Sleep(time.Duration(seconds)*time.Second - 1)
			assert.False(t, d.allows(generation, "hold-0"))
			assert.True(t, d.allows(generation, "hold-1"))
			time.Sleep(time.Nanosecond)
			assert.True(t, d.allows(generation, "hold-0"))
		}
		assert.Equal(t, 2, strings.Count(log.String(), "\n"))
		d.confirmed("hold-0")
		assert.Equal(t, 2, strings.Count(log.String(), "use holding queues"))
	})
}
