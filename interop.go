package ladder

import (
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// This file is for messages that are exchanged with NServiceBus and Celery. docs/interop.md
// shows how to share their ladders.
//
// Their ladders are shared unchanged. If we added an argument to their queues, the broker would
// close the channel of every other program that declares them.

// NServiceBusV2 returns the ladder that NServiceBus endpoints share in a virtual host:
// nsb.v2.delay-level-00 to -27, up to 2^28 - 1 seconds (8.5 years). Use it to exchange delayed
// messages with NServiceBus endpoints. The destination is an endpoint's address.
//
// A [Publisher] adds the headers that NServiceBus expects, unless the message has them; see
// [NServiceBusMessage].
//
// This ladder has no parking queue for unroutable messages. If a due message's destination has no
// binding, the message stays in its last level. With 32 such messages, that level is blocked for
// everyone. Package ops finds such messages, and can add a parking queue.
//
// To use slack, call [New] with Config.Format and Config.Slack, or publish with [WithSlack].
func NServiceBusV2() *Ladder {
	l, err := New(Config{Format: FormatNServiceBusV2})
	if err != nil {
		panic(err) // impossible: the configuration is constant
	}
	return l
}

// CeleryConfig configures [Celery].
type CeleryConfig struct {
	// Prefix is the prefix of all names, without the underscore that follows it, as in
	// prefix_celery_delayed_0. Defaults to none, as in Celery.
	Prefix string
	// QueueType is the value of Celery's setting broker_native_delayed_delivery_queue_type.
	// Defaults to [Quorum], as in Celery.
	QueueType QueueType
}

// Celery returns the ladder that Celery's workers share in a virtual host: celery_delayed_0 to _27,
// up to 2^28 - 1 seconds (8.5 years). Use it to send delayed tasks to Celery's workers, and to
// receive what Python programs send with a countdown or an eta. The destination is the routing key
// that a worker's queue is bound with. An error wraps [ErrInvalidConfig].
//
// Celery rounds delays down to whole seconds, and its workers wait out the remaining fraction. So
// messages from Celery can arrive up to a second early. Use middleware.AwaitDue to make a Go
// handler wait too. Messages from this library are never early.
//
// As with [NServiceBusV2], there is no parking queue, and messages without a binding can block the
// ladder. To use slack, call [New] with Config.Slack, or publish with [WithSlack].
func Celery(config CeleryConfig) (*Ladder, error) {
	return New(Config{Format: FormatCelery, Name: config.Prefix, QueueType: config.QueueType})
}

const (
	nsbDelay         = "NServiceBus.Transport.RabbitMQ.DelayInSeconds"
	nsbTimeSent      = "NServiceBus.TimeSent"
	nsbRetriedAt     = "NServiceBus.Retries.Timestamp"
	nsbEnclosedTypes = "NServiceBus.EnclosedMessageTypes"
	nsbContentType   = "NServiceBus.ContentType"
)

// NServiceBusMessage returns a message for an NServiceBus endpoint. enclosedTypes lists the full
// .NET names of the message's type and interfaces, separated by semicolons. A full name looks like
// "Sales.OrderPlaced, Sales". contentType is the body's MIME type, such as "application/json".
//
// A [Publisher] fills in the rest: the required message ID and, with the ladder of [NServiceBusV2],
// TimeSent and the delay in seconds. Set ReplyTo to get replies, and add other NServiceBus headers
// as you need them.
func NServiceBusMessage(enclosedTypes, contentType string, body []byte) amqp.Publishing {
	name, _, _ := strings.Cut(enclosedTypes, ",")
	return amqp.Publishing{
		Type:        name,
		ContentType: contentType,
		Body:        body,
		Headers:     amqp.Table{nsbEnclosedTypes: enclosedTypes, nsbContentType: contentType},
	}
}

// stampNServiceBus sets DelayInSeconds so that TimeSent plus the delay is at or after the due time.
// NServiceBus's tools and this library read that sum as the due time. A usable TimeSent is kept. An
// earlier retry's timestamp is deleted, because [dueOfNServiceBus] would prefer it to TimeSent.
func stampNServiceBus(headers amqp.Table, now, due time.Time) {
	delete(headers, nsbRetriedAt)
	// TimeSent has only microseconds. Leftover nanoseconds would round a delay of 42 s up to 43 s.
	now = now.Truncate(time.Microsecond)
	due = due.Truncate(time.Microsecond)
	text, _ := headers[nsbTimeSent].(string)
	sent, ok := parseNServiceBusTime(text)
	delay := ceilUnits(max(due.Sub(sent), 0), time.Second)
	if !ok || delay >= 1<<foreignLevels { // TimeSent is missing, or so old that the delay overflows
		headers[nsbTimeSent] = formatNServiceBusTime(now)
		delay = ceilUnits(max(due.Sub(now), 0), time.Second)
	}
	headers[nsbDelay] = int32(delay) // NServiceBus's tool accepts only an int32; 28 bits fit
}

// dueOfNServiceBus returns when a message is due according to NServiceBus's headers.
func dueOfNServiceBus(headers amqp.Table) (time.Time, bool) {
	delay, delayed := table.Integer(headers[nsbDelay])
	if !delayed {
		return time.Time{}, false
	}
	var latest time.Time
	for _, key := range []string{nsbTimeSent, nsbRetriedAt} { // a retry's delay counts from the retry
		text, _ := headers[key].(string)
		if at, ok := parseNServiceBusTime(text); ok && at.After(latest) {
			latest = at
		}
	}
	return latest.Add(time.Duration(delay) * time.Second), !latest.IsZero()
}

// dueOfCelery returns when a message is due according to Celery's eta header.
func dueOfCelery(headers amqp.Table) (time.Time, bool) {
	text, _ := headers["eta"].(string)
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05.999999999"} { // an eta without a zone is UTC
		if at, err := time.Parse(layout, text); err == nil {
			return at, true
		}
	}
	return time.Time{}, false
}

// trimDelayBits removes whole sets of 28 delay bits from the start of a destination. Some versions
// of Kombu leave the previous delay's bits in the routing key when they retry a task (kombu#2556).
func trimDelayBits(destination string) string {
	const n = 2 * foreignLevels
	for len(destination) > n && strings.Count(destination[:n], "0.")+strings.Count(destination[:n], "1.") == foreignLevels {
		destination = destination[n:]
	}
	return destination
}

// NServiceBus writes times in UTC, as 2026-12-09 22:15:04:123456 Z.
const (
	nsbTimeLayout = "2006-01-02 15:04:05.000000"
	nsbTimeDot    = len("2006-01-02 15:04:05")
)

func formatNServiceBusTime(at time.Time) string {
	text := at.UTC().Format(nsbTimeLayout)
	return text[:nsbTimeDot] + ":" + text[nsbTimeDot+1:] + " Z"
}

func parseNServiceBusTime(text string) (time.Time, bool) {
	text, ok := strings.CutSuffix(text, " Z")
	if !ok || len(text) != len(nsbTimeLayout) || text[nsbTimeDot] != ':' {
		return time.Time{}, false
	}
	at, err := time.Parse(nsbTimeLayout, text[:nsbTimeDot]+"."+text[nsbTimeDot+1:])
	return at, err == nil
}
