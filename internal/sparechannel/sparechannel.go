// Package sparechannel makes calls that the broker may refuse, without harming a user's channel.
// The broker closes a channel when it refuses a call, and that ends the channel's consumers.
package sparechannel

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"

	amqp "github.com/rabbitmq/amqp091-go"
)

// ErrUnavailable means that [Do] could not open a channel, and has not called its function.
var ErrUnavailable = errors.New("no spare channel")

// Do calls f with a new channel on the connection of ch, and closes the new channel afterwards.
func Do(ch *amqp.Channel, f func(spare *amqp.Channel) error) error {
	conn := connectionOf(ch)
	if conn == nil {
		return ErrUnavailable
	}
	spare, err := conn.Channel()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	// amqp091-go's automatic recovery can reopen a refused channel before f has seen the refusal,
	// and f then never returns. So Do watches for the refusal itself.
	closed := spare.NotifyClose(make(chan *amqp.Error, 1))
	result := make(chan error, 1)
	go func() { result <- f(spare) }()
	select {
	case err := <-result:
		_ = spare.Close()
		return err
	case reason := <-closed:
		go func() { _ = spare.Close() }()
		return cmp.Or(reason, amqp.ErrClosed)
	}
}

// connectionField is unexported, and amqp091-go has no method that returns its value. The value
// never changes, so reading it needs no lock.
var connectionField, _ = reflect.TypeFor[amqp.Channel]().FieldByName("connection")

// connectionOf returns nil if the program's version of amqp091-go lacks connectionField.
func connectionOf(ch *amqp.Channel) *amqp.Connection {
	if connectionField.Type != reflect.TypeFor[*amqp.Connection]() {
		return nil
	}
	return (*amqp.Connection)(reflect.ValueOf(ch).Elem().FieldByIndex(connectionField.Index).UnsafePointer())
}
