package main

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/rivo/uniseg"

	"github.com/rabbitladder/ladder"
	tables "github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/fields"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// A shownMessage is a failed, parked or stopped message, prepared for printing in full.
type shownMessage struct {
	amqp.Publishing
	failedIn string // the consumer's queue, if it is known
	summary  []labeledValue
	toJSON   func(detailsJSON) any
}

// detailsJSON has the fields that "show" adds to those of a list.
type detailsJSON struct {
	Properties map[string]any `json:"properties"`
	History    []ops.Note     `json:"history"`
}

type labeledValue struct{ label, value string }

func newShownFailed(d *ladder.Delivery) shownMessage {
	f := newFailedJSON(d)
	key := ""
	if f.HasKey {
		key = strconv.Quote(f.Key)
	}
	m := shownMessage{Publishing: fields.OfFailed(d), failedIn: f.Queue, summary: []labeledValue{
		{"Destination", f.Destination},
		{"Failed in", f.Queue},
		{"Timer key", quoteIfSet(f.TimerKey)},
		{"Customer key", key},
		{"Reason", f.Reason},
		{"Attempts", strconv.Itoa(f.Attempts)},
		{"Was due", formatIfSet(d.NotBefore)},
		{"Deadline", describeDeadline(d)},
		{"Expires", formatIfSet(sheet.ExpirationOf(f.Expires, d.Headers))},
		{"First failure", formatIfSet(f.First)},
		{"Last failure", formatIfSet(f.Last)},
		{"Exchange", f.Exchange},
		{"Routing key", f.RoutingKey},
		{"Claimed user", f.User},
		{"Dead-lettered by", f.Died()},
	}}
	m.toJSON = func(details detailsJSON) any {
		return struct {
			failedJSON
			detailsJSON
		}{f, details}
	}
	return m
}

func newShownParked(p ops.Parked) shownMessage {
	m := shownMessage{Publishing: p.Message, summary: []labeledValue{
		{"Destination", p.Destination},
		{"For exchange", p.ToExchange},
		{"Timer key", quoteIfSet(p.TimerKey)},
		{"Was due", formatIfSet(p.NotBefore)},
		{"Deadline", formatIfSet(sheet.DeadlineOf(p.Message.Headers))},
		{"Expires", formatIfSet(sheet.ExpirationOf(p.Expires, p.Message.Headers))},
		{"Not routed by", p.Exchange},
		{"Routing key", p.Key},
	}}
	m.Headers = tables.ForJSON(m.Headers) // also removes the signature
	m.toJSON = func(details detailsJSON) any {
		return struct {
			parkedJSON
			detailsJSON
		}{parkedJSON{p, m.Headers, newBodyJSON(m.ContentType, m.ContentEncoding, m.Body)}, details}
	}
	return m
}

func newShownStopped(d ops.Delayed) shownMessage {
	m := shownMessage{Publishing: d.Message, summary: []labeledValue{
		{"Destination", d.Destination},
		{"For exchange", d.ToExchange},
		{"Queue", d.Queue},
		{"Timer key", quoteIfSet(d.TimerKey)},
		{"Next attempt", strconv.Itoa(d.Attempt)},
		{"Sent", formatIfSet(d.Sent)},
		{"Due", formatIfSet(d.NotBefore)},
		{"Deadline", formatIfSet(sheet.DeadlineOf(d.Message.Headers))},
		{"Expires", formatIfSet(sheet.ExpirationOf(d.Expires, d.Message.Headers))},
	}}
	m.Headers = tables.ForJSON(m.Headers) // also removes the signature
	m.toJSON = func(details detailsJSON) any {
		return struct {
			delayedJSON
			detailsJSON
		}{newDelayedJSON(d), details}
	}
	return m
}

func formatIfSet(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Local().Format(commandline.WithOffset)
}

func (m shownMessage) print(out io.Writer, flags *ladderFlags, history []ops.Note) error {
	properties := fields.Properties(m.Publishing)
	if flags.wantsJSON() {
		return writeJSON(out, m.toJSON(detailsJSON{properties, history}))
	}
	printValues(out, "", append([]labeledValue{{"Message", cmp.Or(m.MessageId, "(no identifier)")}}, m.summary...))
	printEntries(out, "Properties", properties)
	printEntries(out, "Headers", m.Headers)
	printBody(out, m.Publishing)
	if history == nil {
		return nil
	}
	printSectionTitle(out, "History")
	if len(history) == 0 {
		_, err := fmt.Fprintln(out, "  The journal has no notes about this message.")
		return err
	}
	t := newTable(out, "  ", column{title: "time"}, countColumn("attempt", 0), column{title: "what happened", minWidth: 20, isWhole: true},
		wholeErrorColumn, programColumn)
	for _, n := range history {
		attempt := strings.TrimPrefix(strconv.Itoa(n.Attempt), "0") // an operator's action has none
		t.row(timeCell(n.Time), attempt, cell{text: describeEvent(n), style: eventStyles[n.Kind]}, reasonCell(n.Reason), n.Program)
	}
	return t.Flush()
}

func printSectionTitle(out io.Writer, title string) {
	fmt.Fprintln(out)
	printWrapped(out, "", "", cell{text: title + ":", style: bold})
}

// printValues aligns the values after their labels. It keeps line breaks, and skips empty values.
func printValues(out io.Writer, indent string, values []labeledValue) {
	const maxLabelWidth = 28 // a longer label does not move the other values
	width := 0
	for _, v := range values {
		width = min(max(width, uniseg.StringWidth(v.label)), maxLabelWidth)
	}
	for _, v := range values {
		padding := max(width-uniseg.StringWidth(v.label), 0)
		label := v.label + ":  " + strings.Repeat(" ", padding)
		blank := strings.Repeat(" ", width+len(":  "))
		for line := range strings.Lines(strings.ReplaceAll(v.value, "\t", "    ")) {
			line = strings.TrimSuffix(line, "\n")
			if uniseg.StringWidth(label) > len(blank) {
				line = label + line // a long label wraps with its value
				label = ""
			}
			printWrapped(out, indent+label, indent+blank, cell{text: line})
			label = blank
		}
	}
}

func printEntries(out io.Writer, title string, entries amqp.Table) {
	var values []labeledValue
	for name, value := range fields.Flatten(entries) {
		values = append(values, labeledValue{name, value})
	}
	if len(values) > 0 {
		printSectionTitle(out, title)
		printValues(out, "  ", values)
	}
}

// printBody prints a text in full, and the beginning of any other body as a hex dump. It does not
// wrap long lines, because the added line breaks would spoil a copy of the body.
func printBody(out io.Writer, m amqp.Publishing) {
	const maxDumpBytes = 512
	printSectionTitle(out, "Body, "+pluralize(len(m.Body), "byte"))
	body, err := content.Text(m.ContentType, m.ContentEncoding, m.Body)
	if err != nil {
		printWrapped(out, "  ", "  ", cell{text: "(not decoded: " + err.Error() + ")", style: warn})
	}
	text := hex.Dump(body[:min(len(body), maxDumpBytes)])
	if content.IsText(body) {
		text = strings.ReplaceAll(string(content.IndentJSON(body)), "\r\n", "\n")
	} else if len(body) > maxDumpBytes {
		text += fmt.Sprintf("and %s: -o json has all.", pluralize(len(body)-maxDumpBytes, "more byte"))
	}
	fmt.Fprintln(out, "  "+strings.ReplaceAll(strings.TrimSuffix(text, "\n"), "\n", "\n  "))
}
