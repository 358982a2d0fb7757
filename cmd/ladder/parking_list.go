package main

import (
	"fmt"
	"io"
	"iter"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	tables "github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

func (c *parkingListCommand) print(out io.Writer, flags *ladderFlags, list iter.Seq[ops.Parked]) error {
	emptyText := "Nothing is parked."
	switch {
	case flags.wantsJSON():
		return writeJSONList(out, list, func(p ops.Parked) parkedJSON {
			return parkedJSON{p, tables.ForJSON(p.Message.Headers), newBodyJSON(p.Message.ContentType, p.Message.ContentEncoding, p.Message.Body)}
		})
	case flags.wantsCSV():
		return sheet.WriteAll(sheet.Parked(unescaped(out), time.Local), list)
	case c.isSet():
		emptyText = "No parked message matches."
	}
	return writeTable(newTable(out, ""), list, emptyText, parkedHeading, parkedRow)
}

type parkedJSON struct {
	ops.Parked
	Headers amqp.Table `json:"headers"`
	bodyJSON
}

func printParked(out io.Writer, listed []ops.Parked, indent string) error {
	t := newTable(out, indent)
	t.row(parkedHeading...)
	for _, p := range listed {
		t.row(parkedRow(p)...)
	}
	return t.Flush()
}

var parkedHeading = []any{"message", "destination", "was due", "bytes", "not routed by", "body"}

func parkedRow(p ops.Parked) []any {
	due := "?"
	if !p.NotBefore.IsZero() {
		due = p.NotBefore.Format(time.DateTime)
	}
	if p.ToExchange != "" {
		p.Destination = fmt.Sprintf("exchange %s, key %q", p.ToExchange, p.Key)
	}
	return []any{p.MessageID, p.Destination, due, p.Size, p.Exchange, bodyPreview(p.Message.ContentType, p.Message.ContentEncoding, p.Message.Body)}
}
