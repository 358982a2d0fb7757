// Package oauth tests the login of docs/reference/permissions.md. It is a module of its own, so
// that the library does not depend on golang.org/x/oauth2.
package oauth

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func useTokens(rabbit *ladder.Connection, config *clientcredentials.Config) {
	// docs: begin
	config.Scopes = []string{"rabbitmq.configure:*/*", "rabbitmq.read:*/*/*", "rabbitmq.write:*/*/*"}
	rabbit.SASL = func(ctx context.Context) ([]amqp.Authentication, error) {
		token, err := config.Token(ctx)
		if err != nil {
			return nil, err
		}
		return []amqp.Authentication{&amqp.PlainAuth{Password: token.AccessToken}}, nil
	}
	// docs: end
}

func TestFaultLongOAuthRecipe(t *testing.T) {
	t.Parallel()
	const life = 20 * time.Second
	broker := brokertest.Private(t)
	fixture.EnableOAuth(t, broker)
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"access_token": %q, "expires_in": %v}`, fixture.SignedToken(fixture.IssuerKey, r.FormValue("scope"), life), life.Seconds())
	}))
	t.Cleanup(issuer.Close)
	l := fixture.MustLadder(t, ladder.Config{Levels: 6})

	t.Run("a connection outlives its first token", func(t *testing.T) {
		t.Parallel()
		var warnings fixture.LockedBuffer
		rabbit := fixture.Patient(broker.URL(broker.LastingVHost(t)))
		rabbit.Logger = slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
		useTokens(rabbit, &clientcredentials.Config{TokenURL: issuer.URL})
		attempts := make(chan int, 10)
		config := ladder.ConsumerConfig{Connection: rabbit, Queue: "mailer", Destinations: []string{"welcome"}}
		fixture.Start(t, l, config, func(_ context.Context, d *ladder.Delivery) error {
			attempts <- d.Attempt
			if d.Attempt == 1 {
				return fixture.ErrTest
			}
			return nil
		})
		publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: rabbit})
		require.NoError(t, publisher.PublishDelayed(testwait.Context(t), "welcome", life+time.Second, amqp.Publishing{}))
		assert.Equal(t, 1, fixture.Receive(t, attempts))
		assert.Equal(t, 2, fixture.Receive(t, attempts))
		assert.NotRegexp(t, "connection|token", warnings.String())
	})

	t.Run("scopes without a routing key are refused", func(t *testing.T) {
		t.Parallel()
		rabbit, config := fixture.Patient(broker.URL(broker.LastingVHost(t))), &clientcredentials.Config{TokenURL: issuer.URL}
		useTokens(rabbit, config)
		for i, scope := range config.Scopes {
			config.Scopes[i] = strings.Replace(scope, "*/*/*", "*/*", 1)
		}
		publisher := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: rabbit})
		err := publisher.PublishDelayed(testwait.Context(t), "welcome", time.Second, amqp.Publishing{})
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		assert.ErrorContains(t, err, "access to topic")
	})
}
