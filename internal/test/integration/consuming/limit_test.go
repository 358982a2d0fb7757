package consuming_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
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
	"github.com/rabbitladder/ladder/ladderhttp"
)

const (
	merchantReplicas = 3 // the consumers that call each merchant
	merchantRate     = 5 // calls a second
	merchantWindow   = 10 * time.Second
	// toleratedCalls is the most that ladder.Limit allows in any merchantWindow.
	toleratedCalls = merchantRate*int(merchantWindow/time.Second) + merchantReplicas
)

// A merchant is an endpoint that answers 429 to the calls beyond the tolerance of its ladder.Limit.
//
// It measures the rate by the time at which each handler has started, which the request carries.
// Its own clock would blame the consumers for a slow machine: a request that is held up on its way
// moves into a later window, which can be full already. Open requests need no such care, because a
// request is open only while its handler runs.
type merchant struct {
	concurrency int
	callTime    time.Duration

	mu               sync.Mutex
	starts, arrivals []time.Time // of the accepted calls
	open, mostOpen   int
	refusals         []string
}

// newMerchant returns a merchant. A slow one reaches its concurrency before its rate.
func newMerchant(concurrency int, slow bool) *merchant {
	m := &merchant{concurrency: concurrency, callTime: 50 * time.Millisecond}
	if slow {
		m.callTime = time.Duration(m.toleratedOpen()) * 300 * time.Millisecond
	}
	return m
}

func (m *merchant) toleratedOpen() int { return max(m.concurrency, merchantReplicas) }

func (m *merchant) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	start, err := time.Parse(time.RFC3339Nano, r.Header.Get("Handler-Start"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if !m.admit(start) {
		w.WriteHeader(http.StatusTooManyRequests)
		return
	}
	time.Sleep(m.callTime)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open--
}

func (m *merchant) admit(start time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	starts := append(slices.Clone(m.starts), start)
	calls := fullestWindow(starts)
	if calls > toleratedCalls || m.open == m.toleratedOpen() {
		m.refusals = append(m.refusals, fmt.Sprintf("%d calls in ten seconds, %d open requests", calls, m.open+1))
		return false
	}
	m.starts = starts
	m.arrivals = append(m.arrivals, time.Now())
	m.open++
	m.mostOpen = max(m.mostOpen, m.open)
	return true
}

// fullestWindow returns the most times in any merchantWindow. The times can be in any order.
func fullestWindow(times []time.Time) (most int) {
	sorted := slices.SortedFunc(slices.Values(times), time.Time.Compare)
	for i, first := range sorted {
		end, _ := slices.BinarySearchFunc(sorted, first.Add(merchantWindow), time.Time.Compare)
		most = max(most, end-i)
	}
	return most
}

// summary describes how much of its limit the merchant has received since a time.
func (m *merchant) summary(since time.Time) string {
	calls := slices.DeleteFunc(slices.Clone(m.arrivals), since.After)
	took := calls[len(calls)-1].Sub(since)
	use := float64(len(calls)-1) / took.Seconds() / merchantRate
	return fmt.Sprintf("calls of %v, %.0f %% of the rate, at most %d starts and %d arrivals in ten seconds, %d open for a limit of %d",
		m.callTime, 100*use, fullestWindow(m.starts), fullestWindow(m.arrivals), m.mostOpen, m.concurrency)
}

func callMerchant(ctx context.Context, server *httptest.Server, name string) error {
	start := time.Now()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/"+name, http.NoBody)
	if err != nil {
		return err
	}
	request.Header.Set("Handler-Start", start.Format(time.RFC3339Nano))
	response, err := ladderhttp.Do(server.Client(), request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func TestFaultReplicasKeepTheLimitsOfEachKey(t *testing.T) {
	t.Parallel()
	const messages, keys = 2000, 20
	merchants := map[string]*merchant{}
	mux := http.NewServeMux()
	for i := range keys {
		name := strconv.Itoa(i)
		merchants[name] = newMerchant([]int{2, 3, 6}[i%3], i%4 == 0)
		mux.Handle("POST /"+name, merchants[name])
	}
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	merchantOf := func(d *ladder.Delivery) string { return strconv.Itoa(fixture.NumberOf(d) % keys) }

	s := newService(t, brokertest.VHost(t), amqp.Table{"x-queue-type": "quorum"})
	s.ladder = fixture.MustLadder(t, ladder.Config{Levels: 6})
	var deliveries atomic.Int64
	for replica := range merchantReplicas {
		config := ladder.ConsumerConfig{
			Concurrency: 20,
			Key: func(d *ladder.Delivery) string {
				deliveries.Add(1)
				return merchantOf(d)
			},
			KeyLimit: func(name string) ladder.Limit {
				return ladder.Limit{Rate: ladder.Rate{Messages: merchantRate}, Concurrency: merchants[name].concurrency}
			},
		}
		record := s.handler(strconv.Itoa(replica))
		fixture.StartConsumer(t, s.newConsumer(config), func(ctx context.Context, d *ladder.Delivery) error {
			if err := callMerchant(ctx, server, merchantOf(d)); err != nil {
				return err
			}
			assert.Equal(t, 1, d.Attempt, "message %s", d.MessageId)
			return record(ctx, d)
		})
	}
	// Running calls may exceed a concurrency while a replica joins, so the backlog comes afterwards.
	for replicasIn(s.list()) < merchantReplicas {
		require.Less(t, s.sent, messages, "a replica handles no message")
		s.send(1)
		s.awaitAll()
	}
	began := time.Now()
	s.send(messages - s.sent)
	for handled := 100; handled < messages; handled += 100 { // a slow machine only needs to make progress
		s.awaitCalls(handled)
	}
	s.awaitAll()

	s.assertUndisturbed()
	for i := range keys {
		m := merchants[strconv.Itoa(i)]
		m.mu.Lock()
		assert.Empty(t, m.refusals, "merchant %d", i)
		assert.Len(t, m.starts, messages/keys, "merchant %d", i)
		t.Logf("merchant %d: %s", i, m.summary(began))
		m.mu.Unlock()
	}
	t.Logf("%.1f deferrals for each message", float64(deliveries.Load()-messages)/messages)
}
