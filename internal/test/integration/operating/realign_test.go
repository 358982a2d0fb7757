package operating_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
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

// Publishers and consumers continue while messages are published again.
func TestRealign(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 9, Unit: 80 * time.Millisecond})
	arrived := s.collect()
	const delay, late = 40 * time.Second, 25 * time.Second
	route, err := s.ladder.Route(delay, boundDestination)
	require.NoError(t, err)
	published := time.Now()
	due := published.Add(delay - late)
	s.publish(route.Exchange, route.Key, amqp.Publishing{MessageId: "late", Headers: amqp.Table{ladder.HeaderNotBefore: due.UnixMilli()}})
	// These stay, and arrive when their keys say.
	wrong := map[string]any{
		"absent": nil, "in seconds": due.Unix(), "zero": int64(0), "negative": int64(-5), "text": "soon",
		"in a hundred days": due.AddDate(0, 0, 100).UnixMilli(),
	}
	for id, instant := range wrong {
		s.publish(route.Exchange, route.Key, amqp.Publishing{MessageId: id, Headers: amqp.Table{ladder.HeaderNotBefore: instant}})
	}
	s.publish("", s.ladder.Level(8), amqp.Publishing{MessageId: "strange"})
	s.fill(moreThanABatch, 3*time.Second, 10*time.Second)
	meanwhile := 0
	result, err := s.operator.Realign(testwait.Context(t), func(ops.Result) {
		s.fillFrom(1000*(meanwhile+1), 10, time.Second, 5*time.Second)
		meanwhile++
	})
	require.NoError(t, err)
	assert.Positive(t, result.Done)
	assert.GreaterOrEqual(t, result.Kept, 1+len(wrong))
	require.GreaterOrEqual(t, len(result.Errors), 1+len(wrong))
	for _, err := range result.Errors {
		assert.ErrorContains(t, err, "message ")
	}
	for _, a := range arrived.WaitFor(t, moreThanABatch+1+len(wrong)+10*meanwhile) {
		if a.MessageId == "late" {
			assert.Less(t, a.At.Sub(due), late/2)
		}
		if _, ok := wrong[a.MessageId]; ok {
			assert.False(t, a.At.Before(published.Add(delay)), "%s%s came early", brokertest.LostOrEarly, a.MessageId)
		}
	}
}

// Realign must refuse: every message would be early or late by the difference between the clocks.
func TestRealignRefusesAnotherClock(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fill(1, 100*time.Minute, 2*time.Hour) // it stays in the highest level, so it is counted once
	api, err := url.Parse(s.broker.ManagementURL())
	require.NoError(t, err)
	for _, c := range []struct {
		ahead time.Duration
		says  string
	}{{-time.Minute, "behind"}, {0, ""}, {time.Minute, "ahead of"}} {
		proxy := httputil.NewSingleHostReverseProxy(api)
		proxy.ModifyResponse = func(r *http.Response) error {
			date, err := http.ParseTime(r.Header.Get("Date"))
			r.Header.Set("Date", date.Add(-c.ahead).Format(http.TimeFormat))
			return err
		}
		server := httptest.NewServer(proxy)
		address := strings.Replace(server.URL, "://", "://"+api.User.String()+"@", 1)
		operator := s.newOperator(func(config *ops.Config) { config.ManagementURL = address })
		for name, do := range map[string]func() (ops.Result, error){
			"realign": func() (ops.Result, error) { return operator.Realign(testwait.Context(t), nil) },
			"move": func() (ops.Result, error) {
				return operator.Move(testwait.Context(t), s.beside(fixture.Slow(fixture.Named("new"))).operator, nil)
			},
		} {
			if c.says == "" && name == "move" {
				continue // it would take the message away
			}
			result, err := do()
			if c.says == "" {
				require.NoError(t, err)
				assert.Equal(t, 1, result.Done)
				continue
			}
			require.ErrorContains(t, err, "this machine's clock is about", name)
			require.ErrorContains(t, err, c.says, name)
			assert.Zero(t, result.Done)
		}
		server.Close()
	}
}

func TestRealignsThatCannotBe(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	unmanaged := s.newOperator(withoutAPI)
	_, err := unmanaged.Realign(testwait.Context(t), nil)
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	require.ErrorContains(t, err, "management URL")
	foreign := s.newOperator(func(c *ops.Config) { c.Ladder = ladder.NServiceBusV2() })
	_, err = foreign.Realign(testwait.Context(t), nil)
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
}

// BenchmarkRealign compares the rates of Realign and Move.
func BenchmarkRealign(b *testing.B) {
	const messages = 100_000
	broker := brokertest.For(b).Broker
	for b.Loop() {
		b.StopTimer()
		from, to := newSite(b, broker, ladder.Config{Levels: 20}), newSite(b, broker, ladder.Config{Levels: 21})
		from.fill(messages, 2*time.Hour, 20*time.Hour)
		b.StartTimer()
		rate := func(f func() (ops.Result, error)) float64 {
			begin := time.Now()
			result, err := f()
			require.NoError(b, err)
			require.GreaterOrEqual(b, result.Done, messages)
			return messages / time.Since(begin).Seconds()
		}
		realigned := rate(func() (ops.Result, error) { return from.operator.Realign(b.Context(), nil) })
		moved := rate(func() (ops.Result, error) { return hasty(from.operator).Move(b.Context(), to.operator, nil) })
		b.ReportMetric(realigned, "realigned/s")
		b.ReportMetric(moved, "moved/s")
		b.ReportMetric(realigned/moved, "ratio")
	}
}
