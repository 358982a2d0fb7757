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
			return parkedJSON{
				Parked:   p,
				Headers:  tables.ForJSON(p.Message.Headers),
				bodyJSON: newBodyJSON(p.Message.ContentType, p.Message.ContentEncoding, p.Message.Body),
			}
		})
	case flags.wantsCSV():
		return sheet.WriteAll(sheet.Parked(unescaped(out), time.Local), list)
	case c.isSet():
		emptyText = "No parked message matches."
	}
	return writeTable(out, list, emptyText, parkedColumns, parkedRow)
}

type parkedJSON struct {
	ops.Parked
	Headers amqp.Table `json:"headers"`
	bodyJSON
}

func printParked(out io.Writer, listed []ops.Parked, indent string) error {
	t := newTable(out, indent, parkedColumns...)
	for _, p := range listed {
		t.row(parkedRow(p)...)
	}
	return t.Flush()
}

var parkedColumns = []column{
	messageColumn,
	{title: "destination", minWidth: 24},
	{title: "was due"},
	countColumn("bytes", 2),
	nameColumn("not routed by", 3),
	timerKeyColumn,
	deadlineColumn,
	bodyColumn,
}

func parkedRow(p ops.Parked) []any {
	due := cell{text: "?"}
	if !p.NotBefore.IsZero() {
		due = cell{text: p.NotBefore.Format(time.DateTime), short: formatShortTime(p.NotBefore)}
	}
	if p.ToExchange != "" {
		p.Destination = fmt.Sprintf("exchange %s, key %q", p.ToExchange, p.Key)
	}
	body := bodyPreview(p.Message.ContentType, p.Message.ContentEncoding, p.Message.Body)
	return []any{p.MessageID, p.Destination, due, p.Size, p.Exchange, quoteIfSet(p.TimerKey), deadlineCell(sheet.DeadlineOf(p.Message.Headers)), body}
}
