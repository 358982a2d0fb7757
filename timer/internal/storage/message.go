package storage

import (
	"fmt"
	"maps"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// HeaderDeadline is the stored header that has Timer.Deadline, in RFC 3339. Unlike a column, a
// header needs no migration, and every relay copies it to the outbox table. No publisher sends this
// text, because the header's name is reserved.
const HeaderDeadline = "ladder-deadline"

// WithDeadline returns the headers to store for a timer, and leaves the given ones unchanged.
func WithDeadline(headers map[string]string, deadline time.Time) map[string]string {
	if _, isForged := headers[HeaderDeadline]; !isForged && deadline.IsZero() {
		return headers
	}
	stored := make(map[string]string, len(headers)+1)
	maps.Copy(stored, headers)
	delete(stored, HeaderDeadline)
	if !deadline.IsZero() {
		stored[HeaderDeadline] = deadline.UTC().Format(time.RFC3339Nano)
	}
	return stored
}

// ParseDeadline parses the value of HeaderDeadline. The empty text means no deadline.
func ParseDeadline(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	deadline, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, fmt.Errorf("%w: header %s %.100q: must be a time in RFC 3339", ladder.ErrInvalidMessage, HeaderDeadline, text)
	}
	return deadline, nil
}

// MissedDeadlineError returns the error of a move that would make a timer miss its deadline. key
// and deadline are the stored values.
func MissedDeadlineError(key, deadline string) error {
	const format = "%w: timer %q would miss its deadline, %.100s, which changes only if you schedule the timer again"
	return fmt.Errorf(format, ladder.ErrInvalidMessage, key, deadline)
}

// AddHeaders gives a timer's message its headers, its deadline and its timer key. The message must
// have its MessageId. key and headers are the stored values.
func AddHeaders(m *ladder.Message, key string, headers map[string]string) (err error) {
	table := make(amqp.Table, len(headers)+1)
	for name, value := range headers {
		table[name] = value
	}
	delete(table, ladder.HeaderTimerKey)
	if id := m.Publishing.MessageId; key != id {
		table[ladder.HeaderTimerKey] = strings.TrimSuffix(key, OlderKey("", id))
	}
	m.Publishing.Headers = table
	m.Deadline, err = ParseDeadline(headers[HeaderDeadline])
	return err
}

// OlderKey returns the key under which an undelayed message waits after a newer timer has taken its
// key.
func OlderKey(key, id string) string { return key + "@" + id }
