// Package timerlines reads and writes timers as JSON Lines, for cmd/ladder and ladderui. It does
// not import package timer, which would make the root module depend on pgx.
package timerlines

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/internal/wire"
)

// Example is a valid line.
const Example = `{"key": "trial-ending:42", "delay": "3d", "body": "hello"}`

// A Timer is a parsed line of the input. The fields from Destination to Body mean the same as in
// timer.Timer.
type Timer struct {
	Line        int    // counted from 1
	Destination string // empty if the line names none
	Key         string
	Delay       time.Duration
	At          time.Time
	Deadline    time.Time
	ContentType string
	Headers     map[string]string
	Body        []byte
	Origin
}

// Read calls fn for each timer in the input. Read stops at the first error, and adds the line
// number to the error. A time in the past is an error, unless the timer is exported. A time without
// a UTC offset is interpreted in now.Location(). If destination is set, all timers are for it.
//
// As in timer.ScheduleMany, a key can occur again only after a timer without a delay, and only if
// the timers are not stored with IfAbsent. A timer that a relay had claimed occupies no key.
func Read(input []byte, destination string, now time.Time, ifAbsent bool, fn func(Timer) error) error {
	lineOfKey := map[[2]string]int{} // by destination and key
	lineOfID := map[string]int{}
	err := eachLine(input, func(number int, line []byte) error {
		t, err := parseTimer(line, now)
		t.Line = number
		t.Destination = cmp.Or(t.Destination, destination)
		name := [2]string{t.Destination, t.Key}
		isUndelayed := t.Delay == 0 && t.At.IsZero()
		switch {
		case err != nil:
			return err
		case destination != "" && t.Destination != destination:
			return fmt.Errorf("the timer is for %.300s, and not for %.300s", timerroute.Describe(t.Destination), timerroute.Describe(destination))
		case t.IsExported() && lineOfID[t.MessageID] > 0:
			return fmt.Errorf("the message_id %s is also on line %d: leave it out for a new timer", t.MessageID, lineOfID[t.MessageID])
		case t.wasClaimed():
		case lineOfKey[name] > 0:
			return fmt.Errorf("the key %q is also on line %d: each timer needs another key", t.Key, lineOfKey[name])
		case !isUndelayed || ifAbsent:
			lineOfKey[name] = number
		}
		lineOfID[t.MessageID] = number
		return fn(t)
	})
	if err == nil && len(lineOfID) == 0 { // empty input can mean that an earlier command in a shell pipeline failed
		return errors.New("the input has no timers: write lines such as " + Example)
	}
	return err
}

// eachLine calls fn with each non-blank line, which must be UTF-8. It returns the first error, with
// its line number.
func eachLine(input []byte, fn func(number int, line []byte) error) error {
	number := 0
	for line := range bytes.Lines(input) {
		number++
		line = bytes.Trim(line, "\ufeff \t\r\n") // concatenated files have byte order marks on later lines, too
		switch {
		case !content.IsText(line):
			return fmt.Errorf("line %d: %w", number, content.ErrEncoding)
		case len(line) > 0:
			if err := fn(number, line); err != nil {
				return fmt.Errorf("line %d: %w", number, err)
			}
		}
	}
	return nil
}

func parseTimer(line []byte, now time.Time) (t Timer, err error) {
	var at, delay, deadline, body, encodedBody, bodyType, exchange, routingKey string
	texts := map[string]*string{
		"key": &t.Key, "at": &at, "delay": &delay, "deadline": &deadline,
		"body": &body, "body_base64": &encodedBody, "content_type": &t.ContentType,
		"destination": &t.Destination, "exchange": &exchange, "routing_key": &routingKey,
		"message_id": &t.MessageID, "error": &t.Error,
	}
	err = eachField(line, func(name string, value json.RawMessage) (err error) {
		isKnown := texts[name] != nil || name == "headers" || name == "attempts" || name == "unsendable"
		switch {
		case !isKnown:
			return fmt.Errorf("unknown field %.100q: the fields are key, at, delay, deadline, body, body_base64, content_type, headers "+
				"and those of an export", name)
		case string(value) == "null":
		case name == "headers":
			t.Headers, err = parseHeaders(value)
		case name == "attempts":
			t.Attempts, err = parseAttempts(value)
		case name == "unsendable":
			t.Unsendable, err = parseUnsendable(value)
		case name == "key" && value[0] != '"':
			t.Key, err = parseNumberKey(value)
		case name == "body" && (value[0] == '{' || value[0] == '['):
			body = string(value)
			bodyType = "application/json"
		case name == "body" && value[0] != '"':
			return fmt.Errorf("body %.100s: must be text in double quotes, an object or an array", value)
		default:
			*texts[name], err = parseText(name, value)
		}
		return err
	})
	isKeyBlank := strings.TrimSpace(t.Key) == ""
	switch err := cmp.Or(err, t.check()); {
	case err != nil:
		return t, err
	case t.Key == "", isKeyBlank && !t.IsExported():
		return t, errors.New(`"key" is missing or empty: each timer needs one`)
	case t.IsExported() && at == "":
		return t, errors.New(`a timer with a "message_id" needs "at"`)
	case (at == "") == (delay == ""):
		return t, errors.New(`a timer needs either "at" or "delay": use "delay": "0s" to send it now`)
	case at != "":
		if t.At, err = parseTime(at, now.Location()); err != nil {
			return t, fmt.Errorf("at %w", err)
		}
	default:
		if t.Delay, err = commandline.ParseDuration(strings.TrimSpace(delay)); err != nil {
			return t, fmt.Errorf("delay %w", err)
		}
	}
	earliest := now
	if t.IsExported() {
		earliest = time.Unix(0, 0).In(now.Location()) // after the zero time, which would mean none
		// A relay would not send this header, and its value could get the timer refused.
		delete(t.Headers, wire.HeaderDeliveryTime)
	}
	timeHasPassed := at != "" && t.At.Before(earliest)
	if t.Delay < 0 || timeHasPassed {
		return t, fmt.Errorf(`%.100q is in the past: use "delay": "0s" to send the message now`, cmp.Or(at, delay))
	}
	if t.Deadline, err = parseDeadline(deadline, earliest); err != nil {
		return t, fmt.Errorf("deadline %w", err)
	}
	if t.Destination, err = joinDestination(t.Destination, exchange, routingKey); err != nil {
		return t, err
	}
	t.ContentType = cmp.Or(t.ContentType, bodyType)
	t.Body, err = decodeBody(body, encodedBody)
	return t, err
}

var wholeNumber = regexp.MustCompile(`^-?\d+$`)

// parseNumberKey returns the digits of a timer key that is a JSON number. It rejects 42.0 and
// 1e+21, which tools write after converting an ID to a float. A program that looks for the key "42"
// would not find "42.0", and the conversion may have lost digits.
func parseNumberKey(value json.RawMessage) (string, error) {
	if !wholeNumber.Match(value) {
		return "", fmt.Errorf("key %.100s: must be text in double quotes, or a whole number without a point or an exponent", value)
	}
	return string(value), nil
}

func parseTime(text string, zone *time.Location) (time.Time, error) {
	// time.Parse could return the location time.Local, and the caller would take the time for local.
	if at, err := time.ParseInLocation(time.RFC3339, text, time.UTC); err == nil {
		return at, nil
	}
	return commandline.ParseTime(text, zone)
}

// parseDeadline returns the zero time for an empty text.
func parseDeadline(text string, earliest time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	deadline, err := parseTime(text, earliest.Location())
	if err == nil && deadline.Before(earliest) {
		err = fmt.Errorf("%.100q is in the past: consumers would not handle the message", text)
	}
	return deadline, err
}

func parseHeaders(object json.RawMessage) (map[string]string, error) {
	if object[0] != '{' {
		return nil, fmt.Errorf(`headers %.100s: must be an object such as {"tenant": "a"}`, object)
	}
	headers := map[string]string{}
	return headers, eachField(object, func(name string, value json.RawMessage) (err error) {
		headers[name], err = parseText(fmt.Sprintf("header %.100q:", name), value)
		return err
	})
}

// escapes matches each escape sequence in a JSON string. The capture group matches an unpaired
// surrogate, which package json would silently replace by U+FFFD.
var escapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)|\\.`)

func parseText(name string, value json.RawMessage) (text string, err error) {
	if value[0] != '"' {
		return "", fmt.Errorf("%s %.100s: must be text in double quotes", name, value)
	}
	if err := json.Unmarshal(value, &text); err != nil || !strings.ContainsRune(text, '\ufffd') {
		return text, err
	}
	for _, escape := range escapes.FindAllSubmatch(value, -1) {
		if escape[1] != nil {
			return "", fmt.Errorf("%s %.100s: %s is only half a character", name, value, escape[1])
		}
	}
	return text, nil
}

// eachField calls fn for each field of a JSON object. Unlike json.Unmarshal, it rejects duplicates.
func eachField(object []byte, fn func(name string, value json.RawMessage) error) error {
	if object[0] != '{' {
		return fmt.Errorf("%.40q: each line must be a JSON object such as %s, or come from `ladder timers list --export`", object, Example)
	}
	if err := json.Unmarshal(object, new(json.RawMessage)); err != nil {
		return fmt.Errorf("%w: each line must be one complete JSON object", err)
	}
	seen := map[string]bool{}
	d := json.NewDecoder(bytes.NewReader(object))
	_, _ = d.Token() // skip the opening brace; the object is known to be valid
	for d.More() {
		token, _ := d.Token()
		name, _ := token.(string)
		if seen[name] {
			return fmt.Errorf("the field %.100q occurs twice", name)
		}
		seen[name] = true
		var value json.RawMessage
		if err := d.Decode(&value); err != nil {
			return err
		}
		if err := fn(name, value); err != nil {
			return err
		}
	}
	return nil
}
