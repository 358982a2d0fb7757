package main

import (
	"io"
	"iter"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	tables "github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
	"github.com/rabbitladder/ladder/internal/text/sheet"
)

// print prints the failed messages, and reports whether it may have truncated a failure reason.
func (c *failedListCommand) print(out io.Writer, flags *ladderFlags, list iter.Seq[*ladder.Delivery]) (truncated bool, err error) {
	emptyText := "There are no failed messages."
	switch {
	case flags.wantsJSON():
		return false, writeJSONList(out, list, newFailedJSON)
	case flags.wantsCSV():
		return false, sheet.WriteAll(sheet.Failed(unescaped(out), time.Local), list)
	case c.isSet():
		emptyText = "No failed message matches."
	}
	columns := []column{
		messageColumn,
		nameColumn("destination", 3),
		countColumn("attempts", 2),
		nameColumn("failed in", 5),
		{title: "last"},
		countColumn("bytes", 4),
		errorColumn,
		timerKeyColumn,
		deadlineColumn,
		bodyColumn,
	}
	err = writeTable(out, list, emptyText, columns, func(d *ladder.Delivery) []any {
		queue := "?"
		var last time.Time
		reason := cell{text: "?"}
		if f := d.Failure; f != nil {
			queue = f.Queue
			last = f.Last
			reason = cell{text: strconv.Quote(excerpt(f.Reason)), short: collapseSpace(f.Reason)}
			reason = withKey(f.Key, f.HasKey, reason)
			truncated = truncated || screenOf(out).isTerminal() || excerpt(f.Reason) != f.Reason
		}
		destination := d.Destination
		if origin := sheet.OriginOf(d); origin.Exchange != "" {
			destination += " from " + origin.Exchange
		}
		if death, died := cause.LastDeath(d); died {
			last = death.Time
			if d.Failure == nil {
				queue = death.Queue
				reason.text = death.Reason
			}
		}
		body := bodyPreview(d.ContentType, d.ContentEncoding, d.Body)
		return []any{
			d.MessageId, destination, d.Attempt, queue, timeIfKnown(last), len(d.Body), reason,
			quoteIfSet(d.TimerKey), deadlineCell(sheet.DeadlineOf(d.Headers)), body,
		}
	})
	return truncated, err
}

type failedJSON struct {
	MessageID   string     `json:"message_id"`
	Destination string     `json:"destination"`
	Queue       string     `json:"queue"`
	Key         string     `json:"key,omitempty"`
	HasKey      bool       `json:"has_key,omitempty"`
	TimerKey    string     `json:"timer_key,omitempty"`
	Expires     time.Time  `json:"expires,omitzero"`
	Attempts    int        `json:"attempts"`
	Reason      string     `json:"reason"`
	First       time.Time  `json:"first_failure,omitzero"`
	Last        time.Time  `json:"last_failure,omitzero"`
	Headers     amqp.Table `json:"headers"`
	sheet.Origin
	bodyJSON
}

func newFailedJSON(d *ladder.Delivery) failedJSON {
	s := failedJSON{
		MessageID:   d.MessageId,
		Destination: d.Destination,
		Attempts:    d.Attempt,
		Headers:     tables.ForJSON(d.Headers),
		bodyJSON:    newBodyJSON(d.ContentType, d.ContentEncoding, d.Body),
		Origin:      sheet.OriginOf(d),
		TimerKey:    d.TimerKey,
		Expires:     jsontime.OrZero(d.Expires),
	}
	if f := d.Failure; f != nil {
		s.Queue = f.Queue
		s.Reason = f.Reason
		s.First = jsontime.OrZero(f.First)
		s.Last = jsontime.OrZero(f.Last)
		s.Key, s.HasKey = f.Key, f.HasKey
	}
	return s
}
