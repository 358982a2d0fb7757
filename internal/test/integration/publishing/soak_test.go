package publishing_test

import (
	"context"
	"encoding/binary"
	"flag"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testmemory"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

var soak = flag.Duration("soak", 0, "how long TestFaultSoak runs; 0 skips it")

// TestFaultSoak publishes and consumes at a steady rate while connections are cut, and checks that
// no resource usage grows.
func TestFaultSoak(t *testing.T) {
	if *soak == 0 {
		t.Skip("takes minutes: make soak")
	}
	const rate, publishers = 500, 16 // messages per second
	l, direct := fixture.FaultLadder(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)

	// The counters are allocated beforehand, so that they do not grow themselves.
	most := int(soak.Seconds()+10) * rate
	arrived := make([]atomic.Uint32, most)
	confirmed := make([]atomic.Bool, most)
	var early atomic.Int64
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, through), Queue: "work", Destinations: []string{"work"}},
		func(_ context.Context, d *ladder.Delivery) error {
			arrived[binary.BigEndian.Uint64(d.Body)].Add(1)
			if d.Lateness < 0 {
				early.Add(1)
			}
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(nil, through), Timeout: 2 * testwait.Limit})

	var published, cuts atomic.Int64
	work := make(chan int)
	var publishing sync.WaitGroup
	for range publishers {
		publishing.Go(func() {
			for i := range work {
				err := p.PublishDelayed(context.WithoutCancel(t.Context()), "work", rand.N(l.Horizon()),
					amqp.Publishing{Body: binary.BigEndian.AppendUint64(nil, uint64(i))})
				if assert.NoError(t, err) {
					confirmed[i].Store(true)
				}
				published.Add(1)
			}
		})
	}
	ending := time.After(*soak)
	tick := time.NewTicker(time.Second / rate)
	defer tick.Stop()
	cut := time.NewTimer(time.Second)
	sample := time.NewTicker(max(*soak/30, time.Second))
	defer sample.Stop()
	var goroutines, memory []int
	for n, running := 0, true; running && n < most; {
		select {
		case <-tick.C:
			work <- n
			n++
		case <-cut.C:
			proxy.Cut()
			cuts.Add(1)
			cut.Reset(time.Second + rand.N(4*time.Second))
		case <-sample.C:
			live := testmemory.Live()
			memory = append(memory, live)
			goroutines = append(goroutines, runtime.NumGoroutine())
			t.Logf("%7d published, %3d cuts, %3d goroutines, %5.1f MiB", published.Load(), cuts.Load(), runtime.NumGoroutine(), float64(live)/(1<<20))
		case <-ending:
			running = false
		}
	}
	close(work)
	publishing.Wait()
	fixture.ClosePublisher(t, p)
	count := func() (missing, duplicates int) {
		for i := range arrived {
			n := int(arrived[i].Load())
			if confirmed[i].Load() && n == 0 {
				missing++
			}
			duplicates += max(n-1, 0)
		}
		return missing, duplicates
	}
	require.Eventually(t, func() bool { missing, _ := count(); return missing == 0 }, 2*testwait.Limit, 100*time.Millisecond)
	_, duplicates := count()
	t.Logf("%d published, %d cuts, %d duplicates, %d early", published.Load(), cuts.Load(), duplicates, early.Load())
	assert.Zero(t, early.Load(), brokertest.LostOrEarly)
	require.NoError(t, stop())

	// Compare the medians of the two halves. The goroutines vary by a quarter with the messages in
	// flight, and are fewest during a reconnect. A leak of one at each cut would exceed that.
	half := len(memory) / 2
	require.Positive(t, half)
	median := func(readings []int) int { return slices.Sorted(slices.Values(readings))[len(readings)/2] }
	assert.LessOrEqual(t, median(goroutines[half:]), median(goroutines[:half])*5/4, "goroutines")
	assert.LessOrEqual(t, median(memory[half:]), median(memory[:half])*11/10+1<<20, "memory")
}
