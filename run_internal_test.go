package ladder

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
)

// A pingedSender answers each Ping with its error.
type pingedSender struct {
	confirm.Sender
	err error
}

func (s pingedSender) Ping(context.Context, confirm.Setup) error { return s.err }

// runLogged runs a service whose first part is a publisher, and returns the log and Run's error.
func runLogged(signalled context.Context, t *testing.T, sender pingedSender, others ...Part) (string, error) {
	t.Helper()
	l, err := New(Config{})
	require.NoError(t, err)
	var log strings.Builder
	rabbit := &Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	p, err := internals{}.NewPublisher(l, PublisherConfig{Connection: rabbit}, sender)
	require.NoError(t, err)
	s, err := newService(append([]Part{p}, others...))
	require.NoError(t, err)
	err = s.run(t.Context(), signalled, func() {})
	time.Sleep(time.Hour) // nothing is logged after Run has returned
	return log.String(), err
}

func ignoreContext(context.Context) error {
	time.Sleep(10 * time.Minute)
	return nil
}

func failAfterAMinute(context.Context) error {
	time.Sleep(time.Minute)
	return assert.AnError
}

func TestRunLogsAFailureWhileItWaits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log, err := runLogged(t.Context(), t, pingedSender{}, Task(failAfterAMinute), Task(ignoreContext))
		require.ErrorIs(t, err, assert.AnError)
		assert.Regexp(t, `^time=\S+1:15\.000\S+ level=ERROR .*\n$`, log)
		assert.Contains(t, log, assert.AnError.Error())
		assert.Contains(t, log, `waiting_for="part 3 (task github.com/rabbitladder/ladder.ignoreContext)"`)
	})
}

func TestRunLogsNoOrdinaryStop(t *testing.T) {
	t.Parallel()
	const never = 24 * time.Hour
	stopSlowly := Task(func(ctx context.Context) error {
		<-ctx.Done()
		time.Sleep(14 * time.Second)
		return nil
	})
	for name, c := range map[string]struct {
		signalAfter time.Duration
		parts       []Part
	}{
		"the last task ends":       {never, []Part{Task(ignoreContext)}},
		"all parts stop in time":   {never, []Part{Task(failAfterAMinute), stopSlowly}},
		"a signal":                 {time.Second, []Part{Task(ignoreContext)}},
		"a signal, then a failure": {time.Second, []Part{Task(failAfterAMinute), Task(ignoreContext)}},
		"a failure, then a signal": {time.Minute + time.Second, []Part{Task(failAfterAMinute), Task(ignoreContext)}},
	} {
		synctest.Test(t, func(t *testing.T) {
			signalled, cancel := context.WithTimeout(t.Context(), c.signalAfter)
			defer cancel()
			log, _ := runLogged(signalled, t, pingedSender{}, c.parts...)
			assert.Empty(t, log, name)
		})
	}
}

func TestRunLogsThatItHasOnlyAPublisher(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log, err := runLogged(t.Context(), t, pingedSender{})
		require.NoError(t, err)
		assert.Regexp(t, `^\S+ level=WARN .*closes its publishers.*\n$`, log)

		log, err = runLogged(t.Context(), t, pingedSender{err: ErrAccessRefused})
		require.ErrorIs(t, err, ErrAccessRefused)
		assert.Empty(t, log, "the error is the reason")
	})
}

func TestRunRefusesConsumersThatTakeEachOthersMessages(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	const url = "amqp://ann:secret@127.0.0.1:1/shop"
	part := func(url, queue string, destinations ...string) Part {
		c, err := NewConsumer(l, ConsumerConfig{Connection: &Connection{URLs: []string{url}}, Queue: queue, Destinations: destinations})
		require.NoError(t, err)
		return c.With(Mux{}.Handle)
	}
	for name, c := range map[string]struct {
		other   Part
		refused bool
	}{
		"other destinations": {part(url, "api", "c"), true},
		"another user":       {part("amqp://bob:secret@127.0.0.1:1/shop", "api", "c"), true},

		"the same destinations": {part(url, "api", "b", "a"), false},
		"one in common":         {part(url, "api", "b", "c"), false},
		"no destinations":       {part(url, "api"), false},
		"another queue":         {part(url, "web", "c"), false},
		"another virtual host":  {part("amqp://ann:secret@127.0.0.1:1/bank", "api", "c"), false},
		"another port":          {part("amqp://ann:secret@127.0.0.1:2/shop", "api", "c"), false},
		"another host":          {part("amqp://ann:secret@127.0.0.2:1/shop", "api", "c"), false},
	} {
		_, err := newService([]Part{part(url, "api", "a", "b"), part(url, "between", "d"), c.other})
		if !c.refused {
			require.NoError(t, err, name)
			continue
		}
		require.ErrorIs(t, err, ErrInvalidConfig, name)
		assert.ErrorContains(t, err, `Queue "api": its consumers for ["a" "b"] and for ["c"] would take each other's messages`, name)
	}
}
