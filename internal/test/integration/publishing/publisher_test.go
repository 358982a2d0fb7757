package publishing_test

import (
	"context"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestPublishFillsInAndKeeps(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	stamp := time.Now().Add(-time.Hour).Truncate(time.Second)
	msg := amqp.Publishing{
		ContentType: "text/plain", ContentEncoding: "identity", CorrelationId: "c", ReplyTo: "r",
		MessageId: "mine", Timestamp: stamp, Type: "t", AppId: "a", DeliveryMode: amqp.Transient,
		Body: []byte("body"),
		Headers: amqp.Table{
			"string": "s", "int": 1 << 40, "nested": amqp.Table{"int": 1, "list": []any{1, []byte{2}, nil}},
			"x-death": []any{amqp.Table{"queue": l.Level(0)}}, "x-first-death-queue": "q", "x-last-death-reason": "expired",
			"x-delivery-count": int64(3), "x-acquired-count": int64(3), "ladder-attempt": int64(7),
		},
	}
	before := maps.Clone(msg.Headers)
	called := time.Now()
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 70*time.Millisecond, msg))
	require.NoError(t, p.PublishAt(testwait.Context(t), "work", called.Add(90*time.Millisecond), amqp.Publishing{}))
	assert.Equal(t, before, msg.Headers, "the caller's headers")
	assert.Equal(t, amqp.Transient, msg.DeliveryMode)

	list := got.WaitFor(t, 2)
	fixture.RequireOnTime(t, list)
	first, second := list[0], list[1]
	if first.MessageId != "mine" { // order is not guaranteed
		first, second = second, first
	}
	assert.Equal(t, amqp.Table{
		"string": "s", "int": int64(1 << 40), "nested": amqp.Table{"int": int64(1), "list": []any{int64(1), []byte{2}, nil}},
		ladder.HeaderNotBefore: first.NotBefore.UnixMilli(),
	}, first.Headers)
	assert.WithinDuration(t, called.Add(70*time.Millisecond), first.NotBefore, testwait.Limit)
	assert.Equal(t, amqp.Persistent, first.DeliveryMode)
	assert.Equal(t, []string{"text/plain", "identity", "c", "r", "mine", "t", "a", "body"},
		[]string{first.ContentType, first.ContentEncoding, first.CorrelationId, first.ReplyTo, first.MessageId, first.Type, first.AppId, string(first.Body)})
	assert.True(t, stamp.Equal(first.Timestamp))

	assert.Len(t, second.MessageId, 26)
	assert.WithinDuration(t, called, second.Timestamp, testwait.Limit)
	assert.Equal(t, called.Add(90*time.Millisecond).UnixMilli(), second.NotBefore.UnixMilli())
}

func TestPublishRefuses(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), MaxMessageBytes: 1000})
	long := strings.Repeat("x", 256)
	for name, c := range map[string]struct {
		m    ladder.Message
		want error
		text string
	}{
		"an expiration":            {ladder.Message{Publishing: amqp.Publishing{Expiration: "100"}}, ladder.ErrInvalidMessage, `Expiration "100"`},
		"a CC header":              {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"CC": []any{"other"}}}}, ladder.ErrInvalidMessage, "header CC"},
		"a BCC header":             {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"BCC": []any{"other"}}}}, ladder.ErrInvalidMessage, "header BCC"},
		"a uint64 header":          {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"n": uint64(1)}}}, ladder.ErrInvalidMessage, `header "n": type uint64`},
		"a map header":             {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"m": map[string]any{}}}}, ladder.ErrInvalidMessage, `header "m": type map[string]interface {}`},
		"a bad value in a list":    {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"l": []any{amqp.Table{"d": time.Second}}}}}, ladder.ErrInvalidMessage, `element 0`},
		"a long header name":       {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{long: 1}}}, ladder.ErrInvalidMessage, "256 bytes"},
		"a long message id":        {ladder.Message{Publishing: amqp.Publishing{MessageId: long}}, ladder.ErrInvalidMessage, "MessageId has 256 bytes"},
		"a long content type":      {ladder.Message{Publishing: amqp.Publishing{ContentType: long}}, ladder.ErrInvalidMessage, "ContentType has 256 bytes"},
		"a long correlation id":    {ladder.Message{Publishing: amqp.Publishing{CorrelationId: long}}, ladder.ErrInvalidMessage, "CorrelationId has 256 bytes"},
		"a header without end":     {ladder.Message{Publishing: amqp.Publishing{Headers: endless()}}, ladder.ErrInvalidMessage, "more than 32 deep"},
		"a header with many parts": {ladder.Message{Publishing: amqp.Publishing{Headers: doubling()}}, ladder.ErrInvalidMessage, "more than 131072 values"},
		"too long an array":        {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"a": make([]any, 8193)}}}, ladder.ErrInvalidMessage, "8193 elements"},
		"too large a table":        {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"t": numbered(8193)}}}, ladder.ErrInvalidMessage, "8193 entries"},
		"too many headers":         {ladder.Message{Publishing: amqp.Publishing{Headers: numbered(8177)}}, ladder.ErrInvalidMessage, "8177 headers"},
		"a float that is none":     {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"f": []any{math.NaN()}}}}, ladder.ErrInvalidMessage, "NaN"},
		"an infinite float":        {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"f": float32(math.Inf(1))}}}, ladder.ErrInvalidMessage, "Inf"},
		"an instant before all":    {ladder.Message{At: time.Date(-5, 1, 1, 0, 0, 0, 0, time.UTC)}, ladder.ErrInvalidMessage, "year -5"},
		"another's user id":        {ladder.Message{Publishing: amqp.Publishing{UserId: "someone else"}}, ladder.ErrInvalidMessage, `UserId "someone else"`},
		"headers beyond a frame":   {ladder.Message{Publishing: amqp.Publishing{Headers: amqp.Table{"s": strings.Repeat("x", 131072)}}}, ladder.ErrInvalidMessage, "frame"},
		"a large body":             {ladder.Message{Publishing: amqp.Publishing{Body: make([]byte, 1001)}}, ladder.ErrMessageTooLarge, "1001 bytes, MaxMessageBytes is 1000"},
		"no destination":           {ladder.Message{Destination: "-"}, ladder.ErrInvalidDestination, "empty"},
		"a delay over the horizon": {ladder.Message{Delay: l.Horizon() + 1}, ladder.ErrDelayTooLong, l.Horizon().String()},
		"an instant over it":       {ladder.Message{At: time.Now().Add(time.Hour)}, ladder.ErrDelayTooLong, l.Horizon().String()},
		"a delay and an instant":   {ladder.Message{Delay: 1, At: time.Now()}, ladder.ErrInvalidMessage, "both"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if c.m.Destination == "" {
				c.m.Destination = "work"
			}
			c.m.Destination = strings.TrimPrefix(c.m.Destination, "-")
			err := p.PublishBatch(testwait.Context(t), []ladder.Message{{Destination: "work"}, c.m, {Destination: "work"}})
			var batch *ladder.BatchError
			require.ErrorAs(t, err, &batch)
			require.Len(t, batch.Failed, 1)
			assert.Equal(t, 1, batch.Failed[0].Index)
			require.ErrorIs(t, err, c.want)
			require.ErrorIs(t, batch.Failed[0].Err, c.want)
			assert.ErrorContains(t, err, c.text)
			assert.True(t, ladder.SafeToRetry(err))
			got.WaitFor(t, 2)
		})
	}
}

// TestPublishManyHeaders shows that a consumer can read every message that is not refused,
// including the headers that the broker adds.
func TestPublishManyHeaders(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", l.Horizon(), amqp.Publishing{Headers: numbered(8176)}))
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", l.Horizon(), amqp.Publishing{Headers: amqp.Table{"a": make([]any, 8192), "t": numbered(8192)}}))
	got.WaitFor(t, 2)
}

// doubling returns a small table with 2^30 leaves.
func doubling() amqp.Table {
	table := amqp.Table{}
	for range 30 {
		table = amqp.Table{"a": table, "b": table}
	}
	return table
}

func endless() amqp.Table {
	table := amqp.Table{}
	table["itself"] = table
	return table
}

// TestPublishDeepHeader shows that a consumer can read every message that is not refused.
// amqp091-go limits the nesting, and closes the connection over a deeper header.
func TestPublishDeepHeader(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	deep, depth := any("bottom"), 0
	for {
		next := []any{deep}
		if err := p.PublishDelayed(testwait.Context(t), "work", 30*time.Millisecond, amqp.Publishing{Headers: amqp.Table{"deep": next}}); err != nil {
			require.ErrorIs(t, err, ladder.ErrInvalidMessage)
			break
		}
		deep = next
		depth++
	}
	assert.Equal(t, 32, depth)
	got.WaitFor(t, depth)
}

func TestPublishAtZeroTime(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	err := p.PublishAt(testwait.Context(t), "work", time.Time{}, amqp.Publishing{})
	require.ErrorIs(t, err, ladder.ErrInvalidMessage)
	assert.True(t, ladder.SafeToRetry(err))
}

func TestPublishOwnUserID(t *testing.T) {
	t.Parallel()
	l, target, got := fixture.Declared(t)
	u, err := url.Parse(target)
	require.NoError(t, err)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(target)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{UserId: u.User.Username()}))
	assert.Equal(t, u.User.Username(), got.WaitFor(t, 1)[0].UserId)
}

// TestPublishAgainWhatWasConsumed publishes a received message unchanged, with the broker's x-death
// header. Before 4.0, RabbitMQ drops it unless the publisher removes that header.
func TestPublishAgainWhatWasConsumed(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	deliveries, err := ch.Consume("work", "", true, false, false, false, nil)
	require.NoError(t, err)
	msg := amqp.Publishing{MessageId: "round", Headers: amqp.Table{"own": "header"}}
	for round := 0; round < 12; {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 30*time.Millisecond, msg))
		select {
		case d := <-deliveries:
			msg = amqp.Publishing{MessageId: d.MessageId, Headers: d.Headers}
			if _, waited := d.Headers["x-death"]; waited { // on a busy machine the delay can be over before it is sent
				round++
			}
		case <-time.After(testwait.Limit):
			require.Fail(t, "lost", brokertest.LostOrEarly+"in round %d", round)
		}
	}
	assert.Equal(t, "header", msg.Headers["own"])
}

func TestPublishConcurrently(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	ctx := testwait.Context(t)
	var publishing sync.WaitGroup
	for range 50 {
		publishing.Go(func() {
			for i := range 10 {
				assert.NoError(t, p.PublishDelayed(ctx, "work", time.Duration(i)*time.Millisecond, amqp.Publishing{}))
			}
		})
		publishing.Go(func() {
			assert.NoError(t, p.PublishBatch(ctx, fixture.Make20(t)))
		})
	}
	publishing.Wait()
	list := got.WaitFor(t, 50*30)
	fixture.RequireOnTime(t, list)
	assert.Len(t, list, 50*30)
}

func TestPublishBatchOfNone(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	assert.NoError(t, p.PublishBatch(testwait.Context(t), nil))
}

func TestPublishWithEndedContext(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for range 200 {
		err := p.PublishDelayed(ended, "work", 0, amqp.Publishing{})
		require.ErrorIs(t, err, context.Canceled)
		require.True(t, ladder.SafeToRetry(err))
	}
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: "the only one"}))
	assert.Len(t, got.WaitFor(t, 1), 1)
}

// TestPublishCancelledAtRandom ends contexts while thousands of messages are in flight. A message
// that is reported as not sent must not arrive, and no slot may be lost.
func TestPublishCancelledAtRandom(t *testing.T) {
	t.Parallel()
	const messages = 3000
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	var mu sync.Mutex
	unsent, confirmed := map[string]bool{}, map[string]bool{}
	var publishing sync.WaitGroup
	for g := range 100 {
		publishing.Go(func() {
			for i := range messages / 100 {
				id := fmt.Sprintf("%d-%d", g, i)
				ctx, cancel := context.WithTimeout(t.Context(), rand.N(10*time.Millisecond))
				err := p.PublishDelayed(ctx, "work", 0, amqp.Publishing{MessageId: id})
				cancel()
				mu.Lock()
				if err == nil {
					confirmed[id] = true
				} else if ladder.SafeToRetry(err) {
					unsent[id] = true
				}
				mu.Unlock()
			}
		})
	}
	publishing.Wait()
	// They all went to one destination, which has 32 slots. If one message in a hundred lost its
	// slot, none would be left.
	require.NoError(t, p.PublishBatch(testwait.Context(t), fixture.Make20(t)))
	for _, a := range got.WaitFor(t, len(confirmed)+20) {
		assert.False(t, unsent[a.MessageId], "%s was said not to be sent", a.MessageId)
	}
	t.Logf("%d confirmed, %d not sent, %d unknown", len(confirmed), len(unsent), messages-len(confirmed)-len(unsent))
}

func TestPublisherClose(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url, got := fixture.Declared(t)
	p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, err)
	ctx := testwait.Context(t)
	const callers = 50
	errs := make([]error, callers)
	var publishing sync.WaitGroup
	for i := range callers {
		publishing.Go(func() { errs[i] = p.PublishDelayed(ctx, "work", 0, amqp.Publishing{}) })
	}
	require.NoError(t, p.Close(ctx))
	publishing.Wait()
	confirmed := 0
	for _, err := range errs {
		if err == nil {
			confirmed++
			continue
		}
		require.ErrorIs(t, err, ladder.ErrClosed)
		assert.True(t, ladder.SafeToRetry(err), "Close waited for what was under way")
	}
	got.WaitFor(t, confirmed)
	require.NoError(t, p.Close(ctx), "closing again")
	require.ErrorIs(t, p.PublishDelayed(ctx, "work", 0, amqp.Publishing{}), ladder.ErrClosed)
	require.ErrorIs(t, p.PublishBatch(ctx, fixture.Make20(t)), ladder.ErrClosed)
}

// TestPublisherStartsBeforeItsBroker shows that a service can start while its broker is down.
func TestPublisherStartsBeforeItsBroker(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	proxy, through := brokertest.Proxied(t, url)
	proxy.Refuse()
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(through)})
	require.ErrorIs(t, p.PublishDelayed(shortly(t), "work", 0, amqp.Publishing{}), ladder.ErrNotConnected)
	result := make(chan error, 1)
	go func() {
		result <- p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: "early bird"})
	}()
	proxy.Pass()
	require.NoError(t, fixture.Receive(t, result))
	assert.Equal(t, "early bird", got.WaitFor(t, 1)[0].MessageId)
}

// TestRefusedPublisherKeepsTrying grants the user's permissions only after publishes have failed.
func TestRefusedPublisherKeepsTrying(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(fixture.AsUser(t, url, "^$", ".*", "^$"))})
	for range 100 { // at once, or this would take longer than the test has
		err := p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{})
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		require.True(t, ladder.SafeToRetry(err))
	}
	vhost := fixture.VHostOf(t, url)
	require.NoError(t, brokertest.For(t).Broker.AddUser(testwait.Context(t), "user-"+vhost, "secret", vhost, ".*", ".*", ".*"))
	require.Eventually(t, func() bool { return p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}) == nil }, testwait.Limit, 10*time.Millisecond)
	got.WaitFor(t, 1)
}

func TestPublisherConnectErrors(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	l := fixture.Small(t)

	t.Run("wrong password", func(t *testing.T) {
		t.Parallel()
		err := connect(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(env.Broker.UserURL("nobody", "topsecret", env.VHost))})
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		assert.NotContains(t, err.Error(), "topsecret")
	})
	t.Run("no such virtual host", func(t *testing.T) {
		t.Parallel()
		err := connect(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(env.Broker.URL("no such host"))})
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
	})
	t.Run("nobody listens", func(t *testing.T) {
		t.Parallel()
		p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo("amqp://guest:topsecret@127.0.0.1:1/")})
		var err error
		require.Eventually(t, func() bool { // a busy machine can take longer than this deadline to try once
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			err = p.Ping(ctx)
			return err == nil || strings.Contains(err.Error(), "127.0.0.1:1")
		}, testwait.Limit, time.Millisecond)
		require.ErrorIs(t, err, ladder.ErrNotConnected)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.NotContains(t, err.Error(), "topsecret")
	})
	t.Run("the second URL answers", func(t *testing.T) {
		t.Parallel()
		require.NoError(t, connect(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo("amqp://127.0.0.1:1/", env.URL, "amqp://127.0.0.1:1/")}))
	})
}

// TestCutLoginsAreNoRefusal cuts connections right after the client has sent its credentials.
// amqp091-go reports that as wrong credentials. For those, RabbitMQ waits three seconds before it
// closes the connection.
func TestCutLoginsAreNoRefusal(t *testing.T) {
	t.Parallel()
	const cuts = 3
	l, url, got := fixture.Declared(t)

	t.Run("publisher", func(t *testing.T) {
		t.Parallel()
		proxy, through := brokertest.Proxied(t, url)
		proxy.CutLogins(cuts)
		p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(through)})
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
		got.WaitFor(t, 1)
	})
	t.Run("consumer", func(t *testing.T) {
		t.Parallel()
		proxy, through := brokertest.Proxied(t, url)
		proxy.CutLogins(cuts)
		fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(through), Queue: "other"}, func(context.Context, *ladder.Delivery) error { return nil })
	})
	t.Run("wrong password", func(t *testing.T) {
		t.Parallel()
		env := brokertest.For(t)
		proxy, through := brokertest.Proxied(t, env.Broker.UserURL("nobody", "secret", env.VHost))
		proxy.CutLogins(1)
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(through), Queue: "other"})
		require.NoError(t, err)
		require.ErrorIs(t, c.Run(testwait.Context(t), func(context.Context, *ladder.Delivery) error { return nil }), ladder.ErrAccessRefused)
	})
}
