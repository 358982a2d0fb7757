package cookbook

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// The advice of docs/testing.md for handlers that call an API.
func TestFakeAPIFollowsTheVirtualClock(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		recovery := time.Now().Add(30 * time.Minute)
		var accepted []string
		mock := func(w http.ResponseWriter, r *http.Request) {
			if time.Now().Before(recovery) {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			body, err := io.ReadAll(r.Body)
			assert.NoError(t, err)
			accepted = append(accepted, string(body))
		}
		server := httptest.NewTestServer(t, http.HandlerFunc(mock))
		b.Consume(invoices(nil), postTo(server.Client(), "http://api.invalid"))
		b.Enqueue("invoices", amqp.Publishing{Body: []byte("17")})
		b.Advance(29 * time.Minute)
		require.Empty(t, accepted)
		b.Drain()
		require.Equal(t, []string{"17"}, accepted)
	})
}
