package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/timer"
)

type timersScheduleCommand struct {
	Destination string `arg:"" help:"The destination of the timers."`
	File        string `arg:"" optional:"" help:"A file with one JSON object on each line. Default: the standard input." default:"-"`
	IfAbsent    bool   `help:"Keep timers that already exist, instead of replacing them."`
}

const exampleLine = `{"key": "trial-ending:42", "delay": "3d", "body": "hello"}`

// Help is what kong adds to the command's help.
func (timersScheduleCommand) Help() string {
	return `Each line is a timer. It needs a key, and either "at" or "delay":

  ` + exampleLine + `
  {"key": "invoice:7", "at": "2027-01-02 15:04", "body": "{\"id\": 7}", "content_type": "application/json", "headers": {"tenant": "a"}}

A time without an offset is in this machine's zone, and must not be in the past. If a line is wrong, nothing is stored. The limits are
100000 timers and 64 MiB of input, 64 KiB for a body and 366 days for a delay.

A timer replaces a waiting or unsendable one with the same key, so this is also how you correct an unsendable timer. The new message
has a new identifier. If an earlier attempt has delivered the old one, consumers get both. A timer that was sent leaves no trace:
running the command again sends it again, even with --if-absent.

Examples:
  ladder timers schedule reminders timers.jsonl
  ladder timers schedule reminders --if-absent < timers.jsonl`
}

// maxTimersInput is the most bytes of input. It is also the limit of ScheduleMany.
const maxTimersInput = 64 << 20

// Run runs the command.
func (c *timersScheduleCommand) Run(ctx context.Context, flags *ladderFlags, with streams) error {
	if _, err := flags.database(); err != nil {
		return err
	}
	all, err := c.read(ctx, with.in)
	if err != nil {
		return fmt.Errorf("%w: nothing was stored: %w", errUsage, err)
	}
	var results []timer.Scheduled
	err = flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		results, err = timers.ScheduleMany(ctx, db, all)
		return err
	})
	if err != nil {
		return err
	}
	var replaced, kept int
	for _, r := range results {
		if r.Kept {
			kept++
		} else if r.Replaced {
			replaced++
		}
	}
	text := fmt.Sprintf("Scheduled %s for %s.", countOf(len(results)-kept, "timer"), c.Destination)
	if replaced > 0 {
		text += fmt.Sprintf(" Replaced %s.", countOf(replaced, "existing timer"))
	}
	if kept > 0 {
		text += fmt.Sprintf(" Kept %s.", countOf(kept, "existing timer"))
	}
	return timersOutcome{text: text, json: map[string]int{"scheduled": len(results) - kept, "replaced": replaced, "kept": kept}}.print(flags, with)
}

// read returns the timers of the input if all are valid.
func (c *timersScheduleCommand) read(ctx context.Context, in io.Reader) ([]timer.Timer, error) {
	checker, err := timer.New(timer.Config{})
	if err != nil {
		return nil, err
	}
	if err := checkTimer(ctx, checker, timer.Timer{Destination: c.Destination}); err != nil {
		return nil, err
	}
	if c.File != "-" {
		file, err := os.Open(c.File)
		if err != nil {
			return nil, err
		}
		defer func() { _ = file.Close() }()
		in = file
	}
	var all []timer.Timer
	lineOf, now := map[string]int{}, time.Now()
	err = eachLine(in, maxTimersInput, func(number int, line []byte) error {
		t, err := parseTimer(line, now)
		switch {
		case err != nil:
			return err
		case len(all) == timer.MaxBatch:
			return fmt.Errorf("the input must have at most %d timers: split it", timer.MaxBatch)
		case lineOf[t.Key] > 0:
			return fmt.Errorf("the key %q is also on line %d: each timer needs another key", t.Key, lineOf[t.Key])
		}
		t.Destination = c.Destination
		err = checkTimer(ctx, checker, t)
		t.IfAbsent = c.IfAbsent
		all, lineOf[t.Key] = append(all, t), number
		return err
	})
	if err == nil && len(all) == 0 { // as after a failed command in a pipe
		err = errors.New("the input has no timers: write lines such as " + exampleLine)
	}
	return all, err
}

// checkTimer applies the library's rules to a timer. ScheduleMany does that too, but its error
// cannot name the line.
func checkTimer(ctx context.Context, checker *timer.Timers, t timer.Timer) error {
	if _, err := checker.Schedule(ctx, dryRun{}, t); err != nil {
		return errors.New(strings.TrimPrefix(err.Error(), "ladder: "))
	}
	return nil
}

// dryRun is a database that stores nothing.
type dryRun struct{}

func (d dryRun) QueryRow(context.Context, string, ...any) pgx.Row { return d }

func (dryRun) Scan(...any) error { return nil }

// parseTimer parses a line of the input.
func parseTimer(line []byte, now time.Time) (t timer.Timer, err error) {
	var at, delay, body string
	texts := map[string]*string{"key": &t.Key, "at": &at, "delay": &delay, "body": &body, "content_type": &t.ContentType}
	err = eachField(line, func(name string, value json.RawMessage) (err error) {
		switch {
		case name != "headers" && texts[name] == nil:
			return fmt.Errorf("unknown field %.100q: the fields are key, at, delay, body, content_type and headers", name)
		case string(value) == "null":
		case name == "headers":
			t.Headers, err = parseHeaders(value)
		default:
			*texts[name], err = parseText(name, value)
		}
		return err
	})
	switch {
	case err != nil:
		return t, err
	case strings.TrimSpace(t.Key) == "":
		return t, errors.New(`"key" is missing or empty: each timer needs one`)
	case (at == "") == (delay == ""):
		return t, errors.New(`a timer needs either "at" or "delay": use "delay": "0s" to send it now`)
	case at != "":
		if err := (*moment)(&t.At).UnmarshalText([]byte(at)); err != nil {
			return t, fmt.Errorf("at %w", err)
		}
	default:
		if t.Delay, err = commandline.ParseDuration(strings.TrimSpace(delay)); err != nil {
			return t, fmt.Errorf("delay %w", err)
		}
	}
	if t.Delay < 0 || at != "" && t.At.Before(now) {
		return t, fmt.Errorf(`%.100q is in the past: use "delay": "0s" to send the message now`, cmp.Or(at, delay))
	}
	t.Body = []byte(body)
	return t, nil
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

// escapes matches the escapes of JSON. Its group is half a surrogate pair, which package json would
// replace by U+FFFD.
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

// eachField calls do for each field of a JSON object. Unlike json.Unmarshal, it rejects a name that
// occurs twice.
func eachField(object []byte, do func(name string, value json.RawMessage) error) error {
	if object[0] != '{' {
		return fmt.Errorf("%.40q: each line must be a JSON object such as %s", object, exampleLine)
	}
	if err := json.Unmarshal(object, new(json.RawMessage)); err != nil {
		return fmt.Errorf("%w: each line must be one complete JSON object", err)
	}
	d, seen := json.NewDecoder(bytes.NewReader(object)), map[string]bool{}
	_, _ = d.Token() // the brace of a valid object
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
		if err := do(name, value); err != nil {
			return err
		}
	}
	return nil
}
