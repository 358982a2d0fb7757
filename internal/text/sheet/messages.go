package sheet

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
	"github.com/rabbitladder/ladder/ops"
)

// Failed returns a writer for failed messages, sorted by the time of their last failure.
func Failed(w io.Writer, zone *time.Location) *Sorted[*ladder.Delivery] {
	heading := []string{
		"message_id", "correlation_id", "destination", "queue", "attempts",
		"first_failure", "first_failure_zone", "last_failure", "last_failure_zone", "reason",
	}
	heading = slices.Concat(heading, contentHeading, []string{"exchange", "routing_key", "claimed_user", "dead_lettered_by", "key"}, timerHeading)
	failure := func(d *ladder.Delivery) *ladder.Failure { return cmp.Or(d.Failure, &ladder.Failure{}) }
	at := func(d *ladder.Delivery) time.Time { return failure(d).Last }
	return newSorted(w, heading, at, func(d *ladder.Delivery) []string {
		f := failure(d)
		first, firstZone := Time(f.First, zone)
		last, lastZone := Time(f.Last, zone)
		o := OriginOf(d)
		leading := []string{
			d.MessageId, d.CorrelationId, d.Destination, f.Queue, strconv.Itoa(d.Attempt),
			first, firstZone, last, lastZone, f.Reason,
		}
		contents := contentCells(d.Headers, d.ContentType, d.ContentEncoding, d.Body)
		trailing := []string{o.Exchange, o.RoutingKey, o.User, o.Died(), f.Key}
		return slices.Concat(leading, contents, trailing, timerCells(d.TimerKey, DeadlineOf(d.Headers), zone))
	})
}

// Parked returns a writer for parked (unroutable) messages, sorted by due time.
func Parked(w io.Writer, zone *time.Location) *Sorted[ops.Parked] {
	heading := []string{"message_id", "correlation_id", "destination", "published_for", "due", "due_zone", "exchange"}
	heading = slices.Concat(heading, contentHeading, []string{"to_exchange", "routing_key"}, timerHeading)
	at := func(p ops.Parked) time.Time { return p.NotBefore }
	return newSorted(w, heading, at, func(p ops.Parked) []string {
		due, dueZone := Time(p.NotBefore, zone)
		leading := []string{p.MessageID, p.Message.CorrelationId, p.Destination, p.PublishedFor, due, dueZone, p.Exchange}
		contents := contentCells(p.Message.Headers, p.Message.ContentType, p.Message.ContentEncoding, p.Message.Body)
		trailing := []string{p.ToExchange, p.Key}
		return slices.Concat(leading, contents, trailing, timerCells(p.TimerKey, DeadlineOf(p.Message.Headers), zone))
	})
}

// Delayed returns a writer for waiting or stopped messages, sorted by due time.
func Delayed(w io.Writer, zone *time.Location) *Sorted[ops.Delayed] {
	heading := []string{"message_id", "correlation_id", "destination", "to_exchange", "queue", "attempt", "sent", "sent_zone", "due", "due_zone"}
	at := func(m ops.Delayed) time.Time { return m.NotBefore }
	return newSorted(w, slices.Concat(heading, contentHeading, timerHeading), at, func(m ops.Delayed) []string {
		sent, sentZone := Time(m.Sent, zone)
		due, dueZone := Time(m.NotBefore, zone)
		leading := []string{
			m.MessageID, m.Message.CorrelationId, m.Destination, m.ToExchange, m.Queue, strconv.Itoa(m.Attempt),
			sent, sentZone, due, dueZone,
		}
		contents := contentCells(m.Message.Headers, m.Message.ContentType, m.Message.ContentEncoding, m.Message.Body)
		return slices.Concat(leading, contents, timerCells(m.TimerKey, DeadlineOf(m.Message.Headers), zone))
	})
}

// DeadlineOf returns the deadline in a message's headers, or the zero time. Unlike
// Delivery.Expires, the result is never the end of an Expiration.
func DeadlineOf(headers amqp.Table) time.Time {
	ms, ok := table.Integer(headers[ladder.HeaderDeadline])
	if !ok {
		return time.Time{}
	}
	return jsontime.OrZero(time.UnixMilli(ms))
}

// ExpirationOf returns a message's Expires, or the zero time if that only repeats its deadline.
func ExpirationOf(expires time.Time, headers amqp.Table) time.Time {
	if expires.Equal(DeadlineOf(headers)) {
		return time.Time{}
	}
	return jsontime.OrZero(expires)
}

var timerHeading = []string{"timer_key", "deadline", "deadline_zone"}

// timerCells returns the cells for the columns in timerHeading.
func timerCells(timerKey string, deadline time.Time, zone *time.Location) []string {
	clock, offset := Time(deadline, zone)
	return []string{timerKey, clock, offset}
}

var contentHeading = []string{"bytes", "headers", "body_encoding", "body"}

// contentCells returns the cells for the columns in contentHeading. A text body is decompressed and
// shown as text. Any other body is shown as the base64 of its original bytes.
func contentCells(headers amqp.Table, contentType, encoding string, body []byte) []string {
	const maxBytes = 4 * (maxCellLength + 1) // more than fits into a cell
	cells := []string{strconv.Itoa(len(body)), headersCell(headers)}
	if text, _ := content.Text(contentType, encoding, body); utf8.Valid(text) && !bytes.ContainsFunc(text, isBinary) {
		return append(cells, "text", string(text[:min(len(text), maxBytes)]))
	}
	return append(cells, "base64", base64.StdEncoding.EncodeToString(body[:min(len(body), maxBytes)]))
}

func isBinary(r rune) bool { return unicode.IsControl(r) && r != '\t' && r != '\n' && r != '\r' }

// headersCell returns the headers as JSON. This library's headers go into other columns instead.
func headersCell(headers amqp.Table) string {
	shown := table.ForJSON(headers)
	maps.DeleteFunc(shown, func(name string, _ any) bool { return IsOurs(name) })
	if len(shown) == 0 {
		return "{}"
	}
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(shown); err != nil {
		return fmt.Sprint(shown)
	}
	return strings.TrimSuffix(b.String(), "\n")
}
