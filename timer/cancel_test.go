package timer_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/timer"
)

// Three relays claim 20,000 timers while 16 goroutines cancel them.
func TestCancelAtTheDueInstant(t *testing.T) {
	t.Parallel()
	const (
		count      = 20_000
		cancellers = 16
	)
	s := newSite(t)
	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	publisher := newPublisher(t, url)
	for range 3 {
		s.relay(publisher, timer.RelayConfig{})
	}
	ids := make([]string, count)
	verdicts := make([]timer.Verdict, count)
	each := func(do func(i int)) {
		var group sync.WaitGroup
		for g := range cancellers {
			group.Go(func() {
				for i := g; i < count; i += cancellers {
					do(i)
				}
			})
		}
		group.Wait()
	}
	each(func(i int) {
		ids[i] = s.schedule(timer.Timer{Destination: "mail", Key: fmt.Sprint(i), Delay: time.Hour}).MessageID
	})
	due := s.spread(time.Second, 0)
	time.Sleep(time.Until(due))
	each(func(i int) {
		i = count - 1 - i // relays begin at the other end
		verdicts[i] = s.cancel("mail", fmt.Sprint(i))
	})

	counts := map[timer.Verdict]int{}
	fates, dues := map[string]fate{}, map[string]time.Time{}
	for i, verdict := range verdicts {
		counts[verdict]++
		fates[ids[i]], dues[ids[i]] = delivered, due
		if verdict == timer.Cancelled {
			fates[ids[i]] = undelivered
		}
	}
	t.Log(counts)
	require.Positive(t, counts[timer.Cancelled])
	require.Less(t, counts[timer.Cancelled], count)
	s.expect(inbox, fates, dues)
}
