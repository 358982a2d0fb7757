package session

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"
	"unicode"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/deadline"
)

// Call runs f, which waits for an answer from the broker. If ctx ends before f is done, Call drops
// the session (closes its socket), because nothing else makes amqp091-go stop waiting.
func (s *Session) Call(ctx context.Context, f func() error) error {
	began := time.Now()
	ctx, cancel := deadline.ForCall(ctx)
	defer cancel()
	answered := s.WatchCall(callKindOf(ctx))
	defer answered()
	recordTimeout := func() bool {
		timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
		if timedOut {
			s.timeoutCause.Store(new(context.Cause(ctx)))
			s.config.Unresponsive.Add(unresponsiveTTL, s.url)
		}
		return timedOut
	}
	stop := context.AfterFunc(ctx, func() {
		recordTimeout() // f may still succeed, but the next call will fail and needs the cause
		s.Drop(fmt.Errorf("%w: %w", errNoAnswer, ctx.Err()))
	})
	defer stop()
	err := f()
	if err != nil && (recordTimeout() || s.causedFailover(ctx, began)) {
		return fmt.Errorf("%w: %w", errNoAnswer, err)
	}
	return err
}

func callKindOf(ctx context.Context) CallKind {
	switch {
	case ctx.Value(backgroundKey{}) != nil:
		return setupCall
	case ctx.Done() != nil:
		return boundedCall
	default:
		return bestEffortCall
	}
}

type callerKey struct{}

// OnBehalfOf returns a context for calls that are made for a caller who may stop. When the caller's
// context ends, a call in flight goes on, but later ones fail as if the session had ended.
func OnBehalfOf(ctx, caller context.Context) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

// Detach returns a context for calls [OnBehalfOf] ctx. It does not end with ctx, because that would
// drop a session that others share.
func Detach(ctx context.Context) context.Context {
	return OnBehalfOf(context.WithoutCancel(ctx), ctx)
}

// callerErr returns an error if the calls of ctx are made [OnBehalfOf] a caller who has stopped.
func callerErr(ctx context.Context) error {
	if caller, ok := ctx.Value(callerKey{}).(context.Context); ok && caller.Err() != nil {
		return NotConnected(caller.Err())
	}
	return nil
}

type backgroundKey struct{}

// InBackground is like Detach, for calls that must not interrupt other work. If such a call gets no
// answer, it ends the session only once the session is [Session.Idle].
func InBackground(ctx context.Context) context.Context {
	return context.WithValue(Detach(ctx), backgroundKey{}, true)
}

// ExplainTimeout adds the timeout's cause to err if any call on this session has timed out. A
// timeout drops the session, so later calls would otherwise report only a closed connection.
func (s *Session) ExplainTimeout(err error) error {
	if cause := s.timeoutCause.Load(); cause != nil && err != nil {
		return withSentinel(*cause, err)
	}
	return err
}

// Do is like Call, but gives f an unshared channel and closes the channel afterwards. On a shared
// channel, two calls could get each other's answers: in a test, 158 of 19,200 concurrent calls did.
// If the broker refuses f for lack of permission, Do may call f again; see WithReauth.
func (s *Session) Do(ctx context.Context, f func(*amqp.Channel) error) error {
	return s.WithReauth(ctx, func(s *Session) error { return s.do(ctx, f) })
}

// DoBestEffort is like Do, but never drops the session or retries with a new login. Once it has
// started, it ignores the end of ctx.
func (s *Session) DoBestEffort(ctx context.Context, f func(*amqp.Channel) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return s.do(context.WithoutCancel(ctx), f)
}

func (s *Session) do(ctx context.Context, f func(*amqp.Channel) error) error {
	return s.withChannel(ctx, func(ch *pooledChannel) error {
		if err := f(ch.Channel); err != nil {
			_ = ch.Close() // most errors have already closed the channel
			return err
		}
		return ch.Close()
	})
}

// withChannel is like Call, but gives f a channel, which f must close or pass to putIdleChannel.
func (s *Session) withChannel(ctx context.Context, f func(*pooledChannel) error) error {
	select {
	case s.slots.calls <- struct{}{}:
		defer func() { <-s.slots.calls }()
	case <-s.done: // the session has ended, so getChannel below will fail
	case <-ctx.Done():
		if !s.Closed() { // otherwise, Call says whether this deadline has ended the session
			return ctx.Err()
		}
	}
	return s.Call(ctx, func() error {
		ch, err := s.getChannel()
		if err != nil {
			return err
		}
		if err := callerErr(ctx); err != nil { // only now, because opening a channel takes time
			s.putIdleChannel(ch)
			return err
		}
		return f(ch)
	})
}

// A Request is a call, such as a declaration or a binding, that leaves the state of its channel
// unchanged. Its only result is success or the broker's refusal.
type Request func(ch *amqp.Channel, noWait bool) error

// Barrier is a Request that changes nothing and needs no permission. If it ends a pipeline, a
// queue's declaration before it needs no answer, although a refusal still arrives. To answer, the
// broker would ask the queue for its counts, which hangs while a classic queue's node is down.
func Barrier(ch *amqp.Channel, _ bool) error { return ch.Qos(0, 0, false) }

// Pipeline sends several requests in one round trip. The broker handles them in order, and stops at
// the first request that it refuses. Only the error text shows which request failed.
//
// In other respects Pipeline is like Do, except that it leaves its channel open for reuse.
func (s *Session) Pipeline(ctx context.Context, requests ...Request) error {
	return s.WithReauth(ctx, func(s *Session) error { return s.pipeline(ctx, requests) })
}

// PipelineBestEffort is like Pipeline, but never drops the session or retries with a new login.
func (s *Session) PipelineBestEffort(ctx context.Context, requests ...Request) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return s.pipeline(context.WithoutCancel(ctx), requests)
}

func (s *Session) pipeline(ctx context.Context, requests []Request) error {
	return s.withChannel(ctx, func(ch *pooledChannel) error {
		for i, request := range requests {
			if err := request(ch.Channel, i < len(requests)-1); err != nil {
				_ = ch.Close() // most errors have already closed the channel
				return ch.closeReasonOr(err)
			}
		}
		s.putIdleChannel(ch)
		return nil
	})
}

// WithOwnConnection calls f with a temporary connection to the same node. Nothing that happens
// there is logged, or affects s. The purpose is added to the connection's name. If ctx ends, the
// connection is dropped, and the error wraps that of ctx.
func (s *Session) WithOwnConnection(ctx context.Context, purpose string, f func(*Session) error) error {
	config := s.config
	config.URLs = []string{s.url}
	config.Name += " " + purpose
	config.Quota = nil
	config.Unresponsive = nil
	own, err := connect(ctx, config, "", 0, slog.New(slog.DiscardHandler), Events{})
	if err != nil {
		return err
	}
	defer func() { _ = own.Close(ctx) }()
	stop := context.AfterFunc(ctx, func() { own.Drop(errClosedLocally) })
	defer stop()
	err = f(own)
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// ErrRefusalLost means that the broker has closed the connection with an internal error. The broker
// was probably refusing a call, and failed to encode the error text; see [Session.DoForQueue].
var ErrRefusalLost = errors.New("the broker could not send its refusal")

// DoForQueue is like Do, for a call that names a queue and that the broker may refuse. RabbitMQ
// truncates long error texts, and 4.3.6 closes the whole connection if the cut splits a UTF-8
// character. If the queue's name is long and not ASCII, f therefore runs on a temporary connection.
func (s *Session) DoForQueue(ctx context.Context, queue string, f func(*amqp.Channel) error) error {
	return s.isolateIfUnsafeName(ctx, queue, func(on *Session) error { return on.Do(ctx, f) })
}

// PipelineForQueue is like Pipeline, but uses a temporary connection when DoForQueue would.
func (s *Session) PipelineForQueue(ctx context.Context, queue string, requests ...Request) error {
	return s.isolateIfUnsafeName(ctx, queue, func(on *Session) error { return on.Pipeline(ctx, requests...) })
}

// IsUnsafeName reports whether an error text with a queue's name could be truncated inside a
// character.
func IsUnsafeName(queue string) bool {
	const maxSafeBytes = 160 // an error text has up to 255 bytes, with up to 80 before the name
	return len(queue) > maxSafeBytes && strings.ContainsFunc(queue, func(r rune) bool { return r > unicode.MaxASCII })
}

// isolateIfUnsafeName calls f with s, or with a temporary session if the queue [IsUnsafeName].
func (s *Session) isolateIfUnsafeName(ctx context.Context, queue string, f func(*Session) error) error {
	if !IsUnsafeName(queue) {
		return f(s)
	}
	separate, err := connect(ctx, s.config, "", 0, s.logger, Events{})
	if err != nil { // for example, the broker's connection limit is reached
		return f(s)
	}
	defer func() { _ = separate.Close(ctx) }()
	err = f(separate)
	if closed, ok := errors.AsType[*amqp.Error](err); ok && closed.Code == amqp.InternalError {
		return withSentinel(ErrRefusalLost, err)
	}
	return err
}
