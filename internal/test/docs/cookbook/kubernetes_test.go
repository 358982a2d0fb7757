package cookbook

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func probes(consumer *ladder.Consumer) *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := consumer.Healthy(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return &http.Server{Addr: ":8080", Handler: mux, ReadHeaderTimeout: time.Minute}
}

func TestReadinessProbe(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	consumer, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: s.rabbit, Queue: "orders"})
	require.NoError(t, err)
	server := probes(consumer)
	status := func() int {
		answer := httptest.NewRecorder()
		server.Handler.ServeHTTP(answer, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/ready", http.NoBody))
		return answer.Code
	}
	assert.Equal(t, http.StatusServiceUnavailable, status())
	start(t, consumer, func(context.Context, *ladder.Delivery) error { return nil })
	assert.True(t, testwait.Poll(testwait.Limit, func() bool { return status() == http.StatusOK }))
}
