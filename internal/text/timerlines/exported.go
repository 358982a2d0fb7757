package timerlines

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"uuid"

	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
)

// Origin has the fields that an exported timer keeps from its database. They mean the same as in
// timer.Entry.
type Origin struct {
	MessageID  string `json:"message_id"`
	Attempts   int    `json:"attempts,omitempty"`
	Error      string `json:"error,omitempty"`
	Unsendable bool   `json:"unsendable,omitempty"`
}

// IsExported reports whether the timer comes from a database.
func (o Origin) IsExported() bool { return o.MessageID != "" }

// wasClaimed reports whether a relay has taken the timer, whose key is then free for another one.
func (o Origin) wasClaimed() bool { return o.Attempts > 0 || o.Error != "" || o.Unsendable }

func (o Origin) check() error {
	id, err := uuid.Parse(o.MessageID)
	isCanonical := err == nil && id.String() == o.MessageID
	switch {
	case !o.IsExported() && o.wasClaimed():
		return errors.New(`"attempts", "error" and "unsendable" need "message_id"`)
	case o.IsExported() && !isCanonical:
		return fmt.Errorf("message_id %.100q: must be a UUID from an export: leave it out for a new timer", o.MessageID)
	case strings.Contains(o.Error, "\x00"):
		return fmt.Errorf("error %.100q: must have no zero byte", o.Error)
	}
	return nil
}

type exportedLine struct {
	Destination string    `json:"destination,omitempty"`
	Exchange    string    `json:"exchange,omitempty"`
	RoutingKey  *string   `json:"routing_key,omitempty"`
	Key         string    `json:"key"`
	At          time.Time `json:"at"`
	Deadline    time.Time `json:"deadline,omitzero"`
	Origin
	ContentType string            `json:"content_type,omitempty"`
	Headers     map[string]string `json:"headers,omitempty"`
	Body        string            `json:"body,omitempty"`
	BodyBase64  []byte            `json:"body_base64,omitempty"`
}

// Write writes an exported timer as a line that [Read] accepts. A body in JSON is written as text
// too, so that a tool which reformats the line can't change the body.
func Write(out io.Writer, t Timer) error {
	line := exportedLine{
		Key:         t.Key,
		At:          t.At,
		Deadline:    t.Deadline,
		Origin:      t.Origin,
		ContentType: t.ContentType,
		Headers:     t.Headers,
	}
	if exchange, routingKey := timerroute.Split(t.Destination); exchange != "" {
		line.Exchange = exchange
		line.RoutingKey = &routingKey
	} else {
		line.Destination = t.Destination
	}
	if content.IsText(t.Body) {
		line.Body = string(t.Body)
	} else {
		line.BodyBase64 = t.Body
	}
	encoder := json.NewEncoder(out)
	encoder.SetEscapeHTML(false)
	return encoder.Encode(line)
}

// joinDestination returns the destination that three fields of a line name, if any.
func joinDestination(destination, exchange, routingKey string) (string, error) {
	switch {
	case exchange == "" && routingKey != "":
		return "", errors.New(`"routing_key" needs "exchange"`)
	case exchange == "":
		return destination, nil
	case destination != "":
		return "", errors.New(`"destination" and "exchange" exclude each other: an exchange takes a "routing_key"`)
	}
	return timerroute.Join(exchange, routingKey), nil
}

// decodeBody returns the body that the fields "body" and "body_base64" give.
func decodeBody(text, encoded string) ([]byte, error) {
	switch {
	case encoded == "":
		return []byte(text), nil
	case text != "":
		return nil, errors.New(`"body" and "body_base64" exclude each other`)
	}
	body, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return nil, fmt.Errorf("body_base64: %w", err)
	}
	return body, nil
}

func parseAttempts(value json.RawMessage) (int, error) {
	const bits = 30 // relays add to a column of 32 bits
	attempts, err := strconv.ParseUint(string(value), 10, bits)
	if err != nil {
		return 0, fmt.Errorf("attempts %.100s: must be a count", value)
	}
	return int(attempts), nil
}

func parseUnsendable(value json.RawMessage) (unsendable bool, err error) {
	if json.Unmarshal(value, &unsendable) != nil {
		return false, fmt.Errorf("unsendable %.100s: must be true or false", value)
	}
	return unsendable, nil
}
