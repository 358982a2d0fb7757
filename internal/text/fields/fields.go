// Package fields lists the properties and headers of a message, for the command and the page.
package fields

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/wire"
)

// OfFailed returns a failed message for display. The result lacks the ladder's own headers, because
// callers show their contents in a summary.
func OfFailed(d *ladder.Delivery) amqp.Publishing {
	m := d.Publishing()
	// Publishing changes these fields for a new trip.
	m.MessageId = d.MessageId
	m.UserId = d.UserId
	m.Expiration = d.Expiration
	m.Priority = d.Priority
	m.DeliveryMode = d.DeliveryMode
	m.Headers = table.ForJSON(d.Headers)
	maps.DeleteFunc(m.Headers, func(name string, _ any) bool { return wire.IsReserved(name) })
	return m
}

// Properties returns the AMQP properties that are set.
func Properties(m amqp.Publishing) amqp.Table {
	all := amqp.Table{
		"content_type":     m.ContentType,
		"content_encoding": m.ContentEncoding,
		"delivery_mode":    m.DeliveryMode,
		"priority":         m.Priority,
		"correlation_id":   m.CorrelationId,
		"reply_to":         m.ReplyTo,
		"expiration":       m.Expiration,
		"message_id":       m.MessageId,
		"timestamp":        m.Timestamp,
		"type":             m.Type,
		"user_id":          m.UserId,
		"app_id":           m.AppId,
	}
	maps.DeleteFunc(all, func(_ string, value any) bool { return value == "" || value == uint8(0) || value == time.Time{} })
	return table.ForJSON(all)
}

// Flatten yields the names and values of a table as text, sorted by name. A value inside nested
// tables and arrays is named by its path, such as "a.b[0]". A very long path loses its middle.
func Flatten(entries amqp.Table) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for _, name := range slices.Sorted(maps.Keys(entries)) {
			if !flatten(name, entries[name], yield) {
				return
			}
		}
	}
}

func flatten(path string, value any, yield func(name, value string) bool) (more bool) {
	path = shortenPath(path)
	if nested, _ := value.(amqp.Table); len(nested) > 0 {
		for _, name := range slices.Sorted(maps.Keys(nested)) {
			if !flatten(path+"."+name, nested[name], yield) {
				return false
			}
		}
		return true
	}
	if array, _ := value.([]any); len(array) > 0 {
		for i, element := range array {
			if !flatten(fmt.Sprintf("%s[%d]", path, i), element, yield) {
				return false
			}
		}
		return true
	}
	return yield(path, cmp.Or(format(value), `""`))
}

// shortenPath keeps both ends of a path. Each value repeats the names of all tables around it, so
// whole paths could turn the headers of one message into a gigabyte of text.
func shortenPath(path string) string {
	const endBytes = table.MaxShortString
	if len(path) <= 2*endBytes+len("…") {
		return path
	}
	return humanize.Shorten(path, endBytes) + strings.ToValidUTF8(path[len(path)-endBytes:], "")
}

func format(value any) string {
	switch value := value.(type) {
	case amqp.Decimal:
		number := float64(value.Value) / math.Pow10(int(value.Scale))
		return fmt.Sprintf("%.*f", value.Scale, number)
	case []byte:
		if utf8.Valid(value) && !bytes.ContainsFunc(value, isUnprintable) {
			return string(value)
		}
		return fmt.Sprintf("%#x", value)
	}
	return fmt.Sprint(value)
}

func isUnprintable(r rune) bool { return !unicode.IsPrint(r) && !unicode.IsSpace(r) }
