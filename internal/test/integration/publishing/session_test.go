package publishing_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func sessionConfig(urls ...string) session.Config {
	return session.Config{
		URLs: urls, Name: "session test", Heartbeat: 10 * time.Second,
		DialTimeout: testwait.Limit / 2, WriteTimeout: testwait.Limit / 2, SetupTimeout: testwait.Limit / 2,
	}
}

var quietLogger = slog.New(slog.DiscardHandler)

func keepSession(t *testing.T, c session.Config, events session.Events) *session.Reconnector {
	t.Helper()
	k := session.NewReconnector(c, quietLogger, events)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
		defer cancel()
		assert.NoError(t, k.Close(ctx))
	})
	return k
}

// failure returns why the first attempt to connect has failed.
func failure(t *testing.T, c session.Config) error {
	t.Helper()
	ctx, cancel := context.WithCancel(testwait.Context(t))
	defer cancel()
	_, err := keepSession(t, c, session.Events{}).Wait(ctx, true, func(error) { cancel() })
	return err
}

func TestNextSessionIsAnother(t *testing.T) {
	t.Parallel()
	proxy, through := brokertest.Proxied(t, brokertest.For(t).URL)
	var mu sync.Mutex
	var told []string
	tell := func(s string) {
		mu.Lock()
		defer mu.Unlock()
		told = append(told, s)
	}
	k := keepSession(t, sessionConfig(through), session.Events{
		Up:   func(uint64) { tell("up") },
		Lost: func(_ uint64, err error) { assert.Error(t, err); tell("lost") },
	})
	first, err := k.Current(testwait.Context(t))
	require.NoError(t, err)
	assert.Equal(t, uint64(1), first.Generation)
	assert.NotEmpty(t, first.Version())
	assert.NotEmpty(t, first.User)
	assert.Positive(t, first.FrameSize())
	channel, _, err := first.OpenChannel()
	require.NoError(t, err)

	proxy.Cut()
	<-first.Done()
	require.Error(t, first.Err())
	second, err := k.Current(testwait.Context(t))
	require.NoError(t, err)
	assert.Equal(t, uint64(2), second.Generation)
	assert.True(t, channel.IsClosed(), "the first is gone for good")
	require.ErrorIs(t, channel.Ack(1, false), amqp.ErrClosed)
	mu.Lock()
	defer mu.Unlock()
	assert.Equal(t, []string{"up", "lost", "up"}, told)
}

func TestClosedMainChannelEndsTheSession(t *testing.T) {
	t.Parallel()
	s, err := session.Open(testwait.Context(t), sessionConfig(brokertest.For(t).URL), quietLogger)
	require.NoError(t, err)
	_, err = s.Channel.QueueDeclarePassive("no such queue", true, false, false, false, nil)
	require.Error(t, err)
	<-s.Done()
	var refused *amqp.Error
	require.ErrorAs(t, s.Err(), &refused)
	assert.Equal(t, amqp.NotFound, refused.Code)
}

// An answer can arrive just as the time runs out. The call then succeeds, but its session is
// dropped, and the next call must say why.
func TestTimeRunsOutWithTheAnswer(t *testing.T) {
	t.Parallel()
	s, err := session.Open(testwait.Context(t), sessionConfig(brokertest.For(t).URL), quietLogger)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	require.NoError(t, s.Call(ctx, func() error {
		<-s.Done()
		return nil
	}))
	err = s.Do(testwait.Context(t), func(*amqp.Channel) error { return nil })
	require.ErrorIs(t, s.ExplainTimeout(err), context.DeadlineExceeded)
}

// TestDo shows that a refused call closes only its own channel, and that concurrent calls get their
// own answers.
func TestDo(t *testing.T) {
	t.Parallel()
	k := keepSession(t, sessionConfig(brokertest.For(t).URL), session.Events{})
	s, err := k.Current(testwait.Context(t))
	require.NoError(t, err)
	ctx := testwait.Context(t)
	var calling sync.WaitGroup
	for i := range 20 {
		calling.Go(func() {
			err := s.Do(ctx, func(ch *amqp.Channel) error {
				if i%2 == 0 {
					_, err := ch.QueueDeclarePassive("no such queue", true, false, false, false, nil)
					return err
				}
				q, err := ch.QueueDeclare("", false, false, true, false, nil)
				assert.Zero(t, q.Messages)
				return err
			})
			if i%2 == 0 {
				assert.Error(t, err)
			} else {
				assert.NoError(t, err)
			}
		})
	}
	calling.Wait()
	select {
	case <-s.Done():
		assert.Fail(t, "the session ended", "%v", s.Err())
	default:
	}
}

func TestDoEndsWithItsContext(t *testing.T) {
	t.Parallel()
	proxy, through := brokertest.Proxied(t, brokertest.For(t).URL)
	k := keepSession(t, sessionConfig(through), session.Events{})
	s, err := k.Current(testwait.Context(t))
	require.NoError(t, err)
	proxy.Stall(brokertest.Downstream)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	require.Error(t, s.Do(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare("", false, false, true, false, nil)
		return err
	}))
	<-s.Done()
	require.ErrorIs(t, s.Err(), context.DeadlineExceeded)
	proxy.Pass()
}

func TestCloseOfStalledSessionIsPrompt(t *testing.T) {
	t.Parallel()
	proxy, through := brokertest.Proxied(t, brokertest.For(t).URL)
	c := sessionConfig(through)
	c.WriteTimeout, c.Heartbeat = time.Hour, time.Hour
	k := session.NewReconnector(c, quietLogger, session.Events{})
	s, err := k.Current(testwait.Context(t))
	require.NoError(t, err)
	channel, _, err := s.OpenChannel()
	require.NoError(t, err)
	proxy.StallBoth()
	writing := make(chan struct{})
	go func() { // fills all buffers and then holds amqp091-go's lock
		close(writing)
		for channel.Publish("", "nobody", false, false, amqp.Publishing{Body: make([]byte, 1<<20)}) == nil {
		}
	}()
	<-writing
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	closed := make(chan struct{})
	go func() { _ = k.Close(ctx); close(closed) }()
	select {
	case <-closed:
	case <-time.After(testwait.Limit / 4):
		require.Fail(t, "Close hangs")
	}
	_, err = k.Current(testwait.Context(t))
	require.ErrorIs(t, err, session.ErrClosed)
}

// TestSilentPeer dials a listener that accepts connections but never answers.
func TestSilentPeer(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	c := sessionConfig("amqp://user:topsecret@"+listener.Addr().String()+"/", brokertest.For(t).URL)
	c.DialTimeout = 200 * time.Millisecond
	for range 4 { // in whichever order they are tried
		keepSession(t, c, session.Events{})
	}
	c.URLs = c.URLs[:1]
	err = failure(t, c)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.ErrorContains(t, err, listener.Addr().String())
	assert.NotContains(t, err.Error(), "topsecret")
}

// A setup records its calls, and fails a given number of times.
type setup struct {
	calls    atomic.Int32
	failures int32
	err      error
}

func (*setup) Needs() session.Setup { return nil }

func (s *setup) SetUp(context.Context, *session.Session) error {
	if s.calls.Add(1) <= s.failures {
		return s.err
	}
	return nil
}

func TestSetUpRunsOnceForAll(t *testing.T) {
	t.Parallel()
	s, err := keepSession(t, sessionConfig(brokertest.For(t).URL), session.Events{}).Current(testwait.Context(t))
	require.NoError(t, err)
	fails := &setup{failures: 1, err: errors.New("passing")}
	require.ErrorIs(t, s.SetUp(testwait.Context(t), fails), fails.err)
	require.Eventually(t, func() bool { return s.SetUp(testwait.Context(t), fails) == nil }, testwait.Limit, 10*time.Millisecond)
	assert.Equal(t, int32(2), fails.calls.Load(), "a failure counts for a second")

	once := &setup{}
	var asking sync.WaitGroup
	for range 50 {
		asking.Go(func() { assert.NoError(t, s.SetUp(testwait.Context(t), once)) })
	}
	asking.Wait()
	assert.Equal(t, int32(1), once.calls.Load())
	found := time.Now()
	for range 2 {
		require.NoError(t, s.SetUpAgain(testwait.Context(t), once, found, errors.New("something is missing")))
		assert.Equal(t, int32(2), once.calls.Load())
	}
}

func TestCredentialsAreAskedForEachDial(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	u, err := url.Parse(env.URL)
	require.NoError(t, err)
	password, _ := u.User.Password()
	c := sessionConfig(env.Broker.UserURL("nobody", "wrong", env.VHost))
	asked := 0
	c.SASL = func(context.Context) ([]amqp.Authentication, error) {
		asked++
		return []amqp.Authentication{&amqp.PlainAuth{Username: u.User.Username(), Password: password}}, nil
	}
	proxy, through := brokertest.Proxied(t, c.URLs[0])
	c.URLs = []string{through}
	k := keepSession(t, c, session.Events{})
	s, err := k.Current(testwait.Context(t))
	require.NoError(t, err)
	proxy.Cut()
	<-s.Done()
	_, err = k.Current(testwait.Context(t))
	require.NoError(t, err)
	assert.GreaterOrEqual(t, asked, 2)
	assert.Equal(t, u.User.Username(), s.User)
}

func TestLogsHaveNoPassword(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	var log fixture.LockedBuffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	k := session.NewReconnector(sessionConfig(env.Broker.UserURL("nobody", "topsecret", env.VHost)), logger, session.Events{})
	_, err := k.Ready(testwait.Context(t))
	require.Error(t, err)
	require.NoError(t, k.Close(testwait.Context(t)))
	assert.True(t, session.Refused(err))
	assert.Contains(t, log.String(), "connecting failed")
	assert.NotContains(t, log.String(), "topsecret")
	assert.NotContains(t, err.Error(), "topsecret")
}

func TestTLS(t *testing.T) {
	t.Parallel()
	target, certificate := brokertest.OverTLS(t, brokertest.For(t).URL)
	trusted := x509.NewCertPool()
	trusted.AddCert(certificate)
	c := sessionConfig(target)
	c.TLS = &tls.Config{RootCAs: trusted, MinVersion: tls.VersionTLS12}
	k := keepSession(t, c, session.Events{})
	s, err := k.Current(testwait.Context(t))
	require.NoError(t, err)
	assert.Equal(t, uint64(1), s.Generation)
	assert.Empty(t, c.TLS.ServerName, "the caller's configuration is not changed")

	// A message that amqp091-go cannot read leaves the connection open.
	require.NoError(t, s.Do(testwait.Context(t), func(ch *amqp.Channel) error {
		q, err := ch.QueueDeclare("", false, false, true, false, nil)
		require.NoError(t, err)
		deliveries, err := ch.Consume(q.Name, "", true, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, ch.Publish("", q.Name, false, false, amqp.Publishing{Headers: amqp.Table{"many": make([]any, 9000)}}))
		_, cut := session.DroppedHeaders(fixture.Receive(t, deliveries).Headers)
		assert.True(t, cut)
		return nil
	}))

	// An untrusted certificate.
	c.TLS = nil
	err = failure(t, c)
	require.Error(t, err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	assert.True(t, untrusted, err)
	assert.False(t, session.Refused(err))
}

// The broker cancels the consumer, and leaves its channel open.
func TestSessionLosesItsDeliveriesWithTheirQueue(t *testing.T) {
	t.Parallel()
	ctx := testwait.Context(t)
	url := brokertest.For(t).URL
	s, err := session.Open(ctx, sessionConfig(url), quietLogger)
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close(ctx)) }()
	const queue = "deleted-under-its-reader"
	_, err = s.Channel.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	_, err = s.Channel.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, s.CheckDeliveries(ctx, s))

	_, err = fixture.OpenChannel(t, url).QueueDelete(queue, false, false, false)
	require.NoError(t, err)
	require.True(t, testwait.Poll(testwait.Limit, s.HasLostDeliveries))
	require.ErrorIs(t, s.CheckDeliveries(ctx, s), session.ErrDeliveriesLost)
	assert.False(t, s.Closed())
}
