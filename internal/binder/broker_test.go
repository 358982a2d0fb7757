package binder_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// A broker stores exchanges, queues and bindings, and carries no messages.
type broker struct {
	mu        sync.Mutex
	objects   map[object]bool
	bindings  map[route.Bind]bool
	forbidden string // a name or a binding key that the user has no permission to change
	writes    int
}

type object struct{ kind, name string }

func exchange(name string) object { return object{"exchange", name} }
func queue(name string) object    { return object{"queue", name} }

func destinationOf(b route.Bind) object {
	if b.ToExchange {
		return exchange(b.Destination)
	}
	return queue(b.Destination)
}

func (b *broker) update(change func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change()
}

// has reports whether the object that a step declares exists.
func (b *broker) has(step route.Step) (exists bool) {
	b.update(func() {
		switch s := step.(type) {
		case route.Exchange:
			exists = b.objects[exchange(s.Name)]
		case route.Queue:
			exists = b.objects[queue(s.Name)]
		case route.Bind:
			exists = b.bindings[s]
		}
	})
	return exists
}

// remove deletes the object that a step declares.
func (b *broker) remove(step route.Step) {
	b.update(func() {
		switch s := step.(type) {
		case route.Exchange:
			b.delete(exchange(s.Name))
		case route.Queue:
			b.delete(queue(s.Name))
		case route.Bind:
			delete(b.bindings, s)
		}
	})
}

func (b *broker) delete(o object) {
	delete(b.objects, o)
	maps.DeleteFunc(b.bindings, func(bound route.Bind, _ bool) bool {
		return exchange(bound.Source) == o || destinationOf(bound) == o
	})
}

// bindingsWith returns the bindings whose key ends in a destination.
func (b *broker) bindingsWith(destination string) (found []route.Bind) {
	b.update(func() { found = slices.Collect(maps.Keys(b.bindings)) })
	return slices.DeleteFunc(found, func(bound route.Bind) bool { return !strings.HasSuffix(bound.Key, "."+destination) })
}

// connect opens a session, which ends with the test.
func (b *broker) connect(t *testing.T) *session.Session {
	t.Helper()
	on, err := session.Open(t.Context(), session.Config{
		URLs:         []string{"amqp://broker"},
		DialTimeout:  time.Minute,
		WriteTimeout: time.Minute,
		SetupTimeout: time.Minute,
		KnownLadders: new(session.KnownLadders),
		Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go b.serve(server)
			return client, nil
		},
	}, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { _ = on.Close(context.Background()) })
	return on
}

func (b *broker) serve(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	send := func(channel uint16, fields ...any) {
		frame := protocol.Frame{Kind: protocol.FrameMethod, Channel: channel, Payload: protocol.Encode(fields...)}
		_, _ = conn.Write(frame.AppendTo(nil)) // the next read fails too
	}
	if _, err := io.ReadFull(conn, make([]byte, len(protocol.Header))); err != nil {
		return
	}
	properties := protocol.LongString(protocol.Encode("version", protocol.FieldString, protocol.LongString("4.4.2")))
	send(0, protocol.ConnectionStart, protocol.Major, protocol.Minor, properties, protocol.LongString("PLAIN"), protocol.LongString("en_US"))
	refused := map[uint16]bool{}
	for {
		frame, err := protocol.ReadFrame(conn)
		if err != nil {
			return
		}
		if isHeartbeat := frame.Kind != protocol.FrameMethod; isHeartbeat {
			_, _ = conn.Write(frame.AppendTo(nil)) // the next read fails too
			continue
		}
		d := protocol.Decoder(frame.Payload)
		method := protocol.Method(d.Long())
		if method == protocol.ChannelOpen {
			delete(refused, frame.Channel)
		}
		if refused[frame.Channel] && method != protocol.ChannelClose {
			continue
		}
		var answer []any
		b.update(func() { answer = b.answer(method, &d) })
		if answer != nil {
			refused[frame.Channel] = answer[0] == protocol.ChannelClose
			send(frame.Channel, answer...)
		}
	}
}

// answer returns the fields of the answer to a method, or nil if it gets none.
func (b *broker) answer(method protocol.Method, d *protocol.Decoder) []any {
	switch method { //nolint:exhaustive // the binder sends no other method that needs an answer
	case protocol.ConnectionStartOK:
		return []any{protocol.ConnectionTune, protocol.ChannelMax, protocol.FrameMax, protocol.NoHeartbeat}
	case protocol.ConnectionOpen:
		return []any{protocol.ConnectionOpenOK, ""}
	case protocol.ConnectionClose:
		return []any{protocol.ConnectionCloseOK}
	case protocol.ChannelOpen:
		return []any{protocol.ChannelOpenOK, protocol.LongString("")}
	case protocol.ChannelClose:
		return []any{protocol.ChannelCloseOK}
	case protocol.ExchangeDeclare:
		name := d.Name()
		d.ShortString() // the kind
		return b.declare(exchange(name), d.Flags(), protocol.ExchangeDeclareOK)
	case protocol.QueueDeclare:
		name := d.Name()
		return b.declare(queue(name), d.Flags(), protocol.QueueDeclareOK, name, uint32(0), uint32(0))
	case protocol.ExchangeDelete:
		return b.deleteExchange(d.Name(), d.Flags())
	case protocol.ExchangeBind:
		return b.bind(readBinding(d, true), d.Flags(), protocol.ExchangeBindOK)
	case protocol.QueueBind:
		return b.bind(readBinding(d, false), d.Flags(), protocol.QueueBindOK)
	case protocol.ExchangeUnbind:
		return b.unbind(readBinding(d, true), d.Flags(), protocol.ExchangeUnbindOK)
	case protocol.QueueUnbind:
		return b.unbind(readBinding(d, false), 0, protocol.QueueUnbindOK)
	}
	return nil
}

func readBinding(d *protocol.Decoder, toExchange bool) route.Bind {
	return route.Bind{Destination: d.Name(), Source: d.ShortString(), Key: d.ShortString(), ToExchange: toExchange}
}

func refusal(code uint16, format string, args ...any) []any {
	return []any{protocol.ChannelClose, code, fmt.Sprintf(format, args...), uint32(0)}
}

func notFound(o object) []any {
	return refusal(amqp.NotFound, "NOT_FOUND - no %s '%s' in vhost '/'", o.kind, o.name)
}

// write counts a change, and returns its refusal if one of the names is forbidden.
func (b *broker) write(names ...string) []any {
	b.writes++
	if b.forbidden != "" && slices.Contains(names, b.forbidden) {
		return refusal(amqp.AccessRefused, "ACCESS_REFUSED - access to '%s' refused", b.forbidden)
	}
	return nil
}

func unless(noWait bool, answer ...any) []any {
	if noWait {
		return nil
	}
	return answer
}

func (b *broker) declare(o object, flags protocol.Flags, ok ...any) []any {
	if flags.Has(protocol.DeclarePassive) {
		if !b.objects[o] {
			return notFound(o)
		}
	} else if refused := b.write(o.name); refused != nil {
		return refused
	}
	b.objects[o] = true
	return unless(flags.Has(protocol.DeclareNoWait), ok...)
}

func (b *broker) deleteExchange(name string, flags protocol.Flags) []any {
	if refused := b.write(name); refused != nil {
		return refused
	}
	for bound := range b.bindings {
		if bound.Source == name && flags.Has(protocol.DeleteIfUnused) {
			return refusal(amqp.PreconditionFailed, "PRECONDITION_FAILED - exchange '%s' in vhost '/' in use", name)
		}
	}
	b.delete(exchange(name))
	return unless(flags.Has(protocol.DeleteNoWait), protocol.ExchangeDeleteOK)
}

func (b *broker) bind(binding route.Bind, flags protocol.Flags, ok protocol.Method) []any {
	if refused := b.write(binding.Source, binding.Destination, binding.Key); refused != nil {
		return refused
	}
	for _, end := range []object{exchange(binding.Source), destinationOf(binding)} {
		if !b.objects[end] {
			return notFound(end)
		}
	}
	b.bindings[binding] = true
	return unless(flags.Has(protocol.BindNoWait), ok)
}

func (b *broker) unbind(binding route.Bind, flags protocol.Flags, ok protocol.Method) []any {
	if refused := b.write(binding.Source, binding.Destination, binding.Key); refused != nil {
		return refused
	}
	delete(b.bindings, binding)
	return unless(flags.Has(protocol.BindNoWait), ok)
}
