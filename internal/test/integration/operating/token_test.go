package operating_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

const tokenLife = 16 * time.Second

func signedToken(key string) string {
	return fixture.SignedToken(key, "rabbitmq.configure:*/* rabbitmq.write:*/*/* rabbitmq.read:*/*/*", tokenLife)
}

// A tokenLogin is a Connection that logs in with tokens, and records its warnings.
type tokenLogin struct {
	ladder.Connection
	warnings fixture.LockedBuffer
	fetches  atomic.Int64
}

// newTokenLogin returns the given passwords from SASL, by the number of the call, and otherwise
// valid tokens.
func newTokenLogin(url string, passwords map[int64]func() string) *tokenLogin {
	login := new(tokenLogin)
	login.URLs = []string{url}
	login.Logger = slog.New(slog.NewTextHandler(&login.warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
	login.SASL = func(context.Context) ([]amqp.Authentication, error) {
		auth := &amqp.PlainAuth{Username: "shop", Password: signedToken(fixture.IssuerKey)}
		if password := passwords[login.fetches.Add(1)]; password != nil {
			auth.Password = password()
		}
		return []amqp.Authentication{auth}, nil
	}
	return login
}

func TestFaultLongTokensAreRenewed(t *testing.T) { //nolint:tparallel // the alarm affects the whole broker
	t.Parallel()
	broker := brokertest.Private(t)
	fixture.EnableOAuth(t, broker)
	l, url := fixture.MustLadder(t, ladder.Config{Levels: 3, Journal: true}), broker.URL(broker.LastingVHost(t))

	t.Run("a handler and an operation outlive two tokens", func(t *testing.T) {
		login := newTokenLogin(url, nil)
		started, retried, finished, release := make(chan bool, 100), make(chan bool, 100), make(chan error, 100), make(chan struct{})
		config := ladder.ConsumerConfig{Connection: &login.Connection, Queue: "jobs", Destinations: []string{"long", "retry", "fail"}}
		config.Retry = ladder.ExponentialBackoff{Initial: time.Second}
		fixture.Start(t, l, config, func(ctx context.Context, d *ladder.Delivery) error {
			switch {
			case d.Destination == "long":
				started <- true
				select {
				case <-release:
				case <-ctx.Done():
				}
				finished <- context.Cause(ctx)
			case d.Destination == "fail":
				return ladder.Permanent(fixture.ErrTest)
			case d.Attempt == 1:
				return fixture.ErrTest
			default:
				retried <- true
			}
			return nil
		})
		p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: &login.Connection})
		require.NoError(t, p.Publish(testwait.Context(t), "long", amqp.Publishing{}))
		require.NoError(t, p.Publish(testwait.Context(t), "fail", amqp.Publishing{}))
		fixture.Receive(t, started)
		fixture.WaitForCount(t, url, "jobs.failed", 1)
		o, err := ops.New(ops.Config{Ladder: l, Connection: &login.Connection, AllowUnseenPolicies: true})
		require.NoError(t, err)
		defer o.Close()
		_, err = o.DropFailed(fixture.Unhurried(t), "jobs", "a test", func(*ladder.Delivery) bool {
			for began := time.Now(); time.Since(began) < 2*tokenLife; {
				require.NoError(t, p.PublishDelayed(testwait.Context(t), "retry", time.Second, amqp.Publishing{}))
				fixture.Receive(t, retried)
			}
			return true
		})
		close(release)
		require.NoError(t, fixture.Receive(t, finished))
		require.NoError(t, err)
		assert.Empty(t, started)
		fixture.WaitForCount(t, url, "jobs.failed", 0)
		assert.NotRegexp(t, "connection|the journal", login.warnings.String())
	})

	t.Run("publishing goes on after a refused token", func(t *testing.T) {
		login := newTokenLogin(url, map[int64]func() string{2: func() string { return signedToken("another key") }})
		p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: &login.Connection})
		for ctx := testwait.Context(t); login.fetches.Load() < 3; {
			require.NoError(t, p.Publish(ctx, "work", amqp.Publishing{}))
		}
		require.NoError(t, p.Publish(testwait.Context(t), "work", amqp.Publishing{}))
		assert.Contains(t, login.warnings.String(), "NOT_ALLOWED - New secret was refused")
		assert.NotContains(t, login.warnings.String(), "eyJ")
	})

	t.Run("publishing goes on after an alarm that outlasts the token", func(t *testing.T) {
		login := newTokenLogin(url, nil)
		p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: &login.Connection})
		end := fixture.MemoryAlarm(t, broker)
		ctx, cancel := context.WithTimeout(t.Context(), 2*tokenLife)
		defer cancel()
		for ctx.Err() == nil {
			_ = p.Publish(ctx, "work", amqp.Publishing{})
		}
		end()
		require.NoError(t, p.Publish(testwait.Context(t), "work", amqp.Publishing{}))
	})

	t.Run("another backend ignores renewals", func(t *testing.T) {
		password := signedToken("another key")
		require.NoError(t, broker.AddUser(testwait.Context(t), "shop", password, fixture.VHostOf(t, url), ".*", ".*", ".*"))
		login := newTokenLogin(url, map[int64]func() string{1: func() string { return password }})
		p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: &login.Connection})
		require.Eventually(t, func() bool { return login.fetches.Load() >= 3 }, tokenLife+testwait.Limit, 50*time.Millisecond)
		require.NoError(t, p.Publish(testwait.Context(t), "work", amqp.Publishing{}))
		assert.NotContains(t, login.warnings.String(), "connection")
	})
}
