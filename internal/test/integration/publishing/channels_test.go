package publishing_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestFewChannels has a publisher and two consumers with retries, and a broker that allows fewer
// channels than they would like to have.
func TestFewChannels(t *testing.T) {
	t.Parallel()
	for _, most := range []int{3, 8, 20} {
		t.Run(fmt.Sprint("on each connection ", most), func(t *testing.T) {
			t.Parallel()
			o := &fixture.Outcomes{}
			exchangeMany(t, o, fmt.Sprintf("%s?channel_max=%d", brokertest.VHost(t), most))
			_, names := o.Seen()
			assert.NotContains(t, names, "lost")
		})
	}
	for _, most := range []int{10, 20} {
		t.Run(fmt.Sprint("of the user ", most), func(t *testing.T) {
			t.Parallel()
			url := brokertest.VHost(t)
			restricted := fixture.AsUser(t, url, ".*", ".*", ".*")
			require.NoError(t, brokertest.For(t).Broker.LimitChannels(testwait.Context(t), "user-"+fixture.VHostOf(t, url), most))
			exchangeMany(t, &fixture.Outcomes{}, restricted)
		})
	}
}

// exchangeMany publishes through all exchanges of a ladder to two consumers, which need two attempts
// for each message.
func exchangeMany(t *testing.T, o *fixture.Outcomes, url string) {
	t.Helper()
	l, shared := fixture.FaultLadder(t), brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})
	var done tally
	handler := func(ctx context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return fixture.ErrTest
		}
		return done.count(ctx, d)
	}
	const destinations, batches = 20, 3
	var even, odd []string
	for i := range destinations / 2 {
		even, odd = append(even, fmt.Sprint("work-", 2*i)), append(odd, fmt.Sprint("work-", 2*i+1))
	}
	retry := ladder.FixedSteps{50 * time.Millisecond}
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "even", Destinations: even, Retry: retry}, handler)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "odd", Destinations: odd, Retry: retry}, handler)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: shared})
	var batch []ladder.Message
	for i := range destinations * l.Config().Levels {
		batch = append(batch, ladder.Message{Destination: fmt.Sprint("work-", i%destinations), Delay: 10 * time.Millisecond << (i / destinations) / 2})
	}
	for range batches {
		require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
	}
	require.Eventually(t, func() bool {
		done.mu.Lock()
		defer done.mu.Unlock()
		return len(done.seen) == batches*len(batch)
	}, testwait.Limit, 10*time.Millisecond, brokertest.LostOrEarly)
	assert.Empty(t, done.early, brokertest.LostOrEarly)
}

// TestTooFewChannels names the limit.
func TestTooFewChannels(t *testing.T) {
	t.Parallel()
	err := connect(t, fixture.Small(t), ladder.PublisherConfig{Connection: fixture.ConnectionTo(brokertest.VHost(t) + "?channel_max=2")})
	require.ErrorIs(t, err, ladder.ErrAccessRefused)
	require.ErrorContains(t, err, "channel_max is 2: must be at least 3")
}
