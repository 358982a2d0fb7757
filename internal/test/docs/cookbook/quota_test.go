package cookbook

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// This file runs postTo against APIs in memory, on a virtual clock.

// An api answers a request with a status and a Retry-After, which can be "".
type api func() (status int, retryAfter string)

func (a api) RoundTrip(*http.Request) (*http.Response, error) {
	time.Sleep(20 * time.Millisecond)
	status, retryAfter := a()
	return &http.Response{StatusCode: status, Header: http.Header{"Retry-After": {retryAfter}}}, nil
}

// withQuota accepts this many requests in each period.
func withQuota(requests int, period time.Duration, refuse func(left time.Duration) (int, string)) api {
	var end time.Time
	used := 0
	return func() (int, string) {
		if !time.Now().Before(end) {
			end = time.Now().Add(period)
			used = 0
		}
		if used == requests {
			return refuse(time.Until(end))
		}
		used++
		return http.StatusOK, ""
	}
}

func silent429(time.Duration) (int, string) { return http.StatusTooManyRequests, "" }

func announcing(status int) func(time.Duration) (int, string) {
	return func(left time.Duration) (int, string) { return status, fmt.Sprintf("%.3f", left.Seconds()) }
}

// A postResult says what has become of the messages.
type postResult struct{ accepted, failed, lostAttempts int }

func postAll(t *testing.T, messages int, config ladder.ConsumerConfig, to api) (result postResult) {
	t.Helper()
	config.Connection = &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}
	config.Queue = "calls"
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(_ *testing.T, b *laddertest.Broker) {
		post := postTo(&http.Client{Transport: to}, "https://api.invalid")
		b.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
			err := post(ctx, d)
			if err == nil {
				result.accepted++
				result.lostAttempts += d.Attempt - 1
			}
			return err
		})
		for range messages {
			b.Enqueue("calls", amqp.Publishing{Timestamp: time.Now()})
		}
		b.Drain()
		result.failed = len(b.Failed("calls"))
	})
	return result
}

func TestEachUsedUpQuotaCostsOneAttempt(t *testing.T) {
	t.Parallel()
	result := postAll(t, 500, ladder.ConsumerConfig{}, withQuota(100, time.Minute, announcing(http.StatusForbidden)))
	assert.Equal(t, postResult{accepted: 500, lostAttempts: 4}, result)
}

func TestRateLimitBelowTheQuotaCostsNoAttempt(t *testing.T) {
	t.Parallel()
	config := ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 95, Per: time.Minute}}
	assert.Equal(t, postResult{accepted: 500}, postAll(t, 500, config, withQuota(100, time.Minute, silent429)))
}

// The code of docs/outages.md.
func patientConfig() (config ladder.ConsumerConfig) {
	// docs: begin
	config.Retry = ladder.ExponentialBackoff{MaxAttempts: -1, Max: 5 * time.Minute}
	config.MaxAge = 7 * 24 * time.Hour
	// docs: end
	return config
}

func TestUnlimitedAttemptsOutlastEachQuota(t *testing.T) {
	t.Parallel()
	for name, quota := range map[string]api{
		"one a second":        withQuota(1, time.Second, silent429),
		"with a fraction":     withQuota(1, 1500*time.Millisecond, announcing(http.StatusTooManyRequests)),
		"a 403 for each hour": withQuota(20, time.Hour, announcing(http.StatusForbidden)),
		"daily":               withQuota(100, 24*time.Hour, announcing(http.StatusTooManyRequests)),
	} {
		result := postAll(t, 500, patientConfig(), quota)
		assert.Equal(t, 500, result.accepted, name)
		assert.Zero(t, result.failed, name)
	}
}

func TestQuotaFailsNoMessage(t *testing.T) {
	t.Parallel()
	assert.Equal(t, 500, postAll(t, 500, ladder.ConsumerConfig{}, withQuota(1, time.Second, silent429)).accepted)
	assert.Equal(t, 103, postAll(t, 103, ladder.ConsumerConfig{}, withQuota(100, 24*time.Hour, silent429)).accepted)
}

// A few messages that keep failing for a day count as bad ones, unless the API has named a wait.
func TestOnlyUnlimitedAttemptsKeepTheLastMessagesOfALongSilentQuota(t *testing.T) {
	t.Parallel()
	long := func() api { return withQuota(100, 3*24*time.Hour, silent429) }
	assert.Equal(t, 3, postAll(t, 103, ladder.ConsumerConfig{}, long()).failed)

	patient := postAll(t, 103, patientConfig(), long())
	assert.Equal(t, 103, patient.accepted)
	assert.Zero(t, patient.failed)
}

func TestAPIThatRefusesEverythingFailsTheMessages(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusUnauthorized, http.StatusInternalServerError} {
		refusing := func() (int, string) { return status, "" }
		assert.Equal(t, postResult{failed: 20}, postAll(t, 20, ladder.ConsumerConfig{}, refusing))
	}
}
