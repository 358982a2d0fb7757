package confirm

import (
	"context"
	"errors"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"
)

// RabbitMQ reports an alarm only after a publish. On a new connection, all waiting messages would
// thus be written before the report arrives. The broker would read them after the alarm, and only
// then start their delays. If the previous connection has ended in an alarm, the first publish is
// therefore an empty message in a transaction, which is rolled back.

// An alarmCheck finds out when an earlier connection's alarm has ended.
type alarmCheck struct {
	start sync.Once
	done  chan struct{} // closed when the broker has read the publish, or the session has ended
}

func newAlarmCheck() *alarmCheck { return &alarmCheck{done: make(chan struct{})} }

// endedInAlarm reports whether an alarm may still be active when the next connection opens.
func (c *connection) endedInAlarm() bool {
	isUnchecked := c.alarm != nil && !isClosed(c.alarm.done)
	return isUnchecked || c.session.EndedBlocked()
}

// startAlarmCheck starts the connection's alarmCheck, if it has one. Pass a message's route, for
// which the user should have permission.
//
//nolint:contextcheck,nolintlint // the check is shared, so it ends only with the session
func (c *connection) startAlarmCheck(exchange, key string) {
	if c.alarm == nil {
		return
	}
	check := func(ch *amqp.Channel) error { return publishAndRollBack(ch, exchange, key, amqp.Publishing{}) }
	c.alarm.start.Do(func() {
		go func() {
			defer close(c.alarm.done)
			_ = c.session.DoBestEffort(context.Background(), check) // a refusal also shows that the broker reads
		}()
	})
}

// publishAndRollBack makes the broker read and check a message, which no queue gets.
func publishAndRollBack(ch *amqp.Channel, exchange, key string, msg amqp.Publishing) error {
	closed := ch.NotifyClose(make(chan *amqp.Error, 1))
	if err := ch.Tx(); err != nil {
		return err
	}
	if err := ch.Publish(exchange, key, false, false, msg); err != nil {
		return err
	}
	err := ch.TxRollback()
	if errors.Is(err, amqp.ErrClosed) { // a refusal can close the channel before the rollback is sent
		if reason := <-closed; reason != nil {
			return reason
		}
	}
	return err
}
