package main

import (
	"cmp"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	tables "github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// printDelayed prints waiting or stopped messages.
func printDelayed(out io.Writer, flags *ladderFlags, list iter.Seq[ops.Delayed], emptyText string) error {
	switch {
	case flags.wantsJSON():
		return writeJSONList(out, list, newDelayedJSON)
	case flags.wantsCSV():
		return sheet.WriteAll(sheet.Delayed(unescaped(out), time.Local), list)
	}
	columns := []column{
		messageColumn,
		{title: "destination", minWidth: 24},
		{title: "due"},
		{title: "sent", minor: 2},
		nameColumn("queue", 3),
		countColumn("next attempt", 4),
		timerKeyColumn,
		deadlineColumn,
		bodyColumn,
	}
	return writeTable(out, list, emptyText, columns, func(m ops.Delayed) []any {
		if m.ToExchange != "" {
			m.Destination = fmt.Sprintf("exchange %s, key %q", m.ToExchange, m.Destination)
		}
		body := bodyPreview(m.Message.ContentType, m.Message.ContentEncoding, m.Message.Body)
		return []any{
			m.MessageID, m.Destination, timeIfKnown(m.NotBefore), timeIfKnown(m.Sent), cmp.Or(m.Queue, "-"), m.Attempt,
			quoteIfSet(m.TimerKey), deadlineCell(sheet.DeadlineOf(m.Message.Headers)), body,
		}
	})
}

type delayedJSON struct {
	ops.Delayed
	Headers amqp.Table `json:"headers"`
	bodyJSON
}

func newDelayedJSON(m ops.Delayed) delayedJSON {
	return delayedJSON{
		Delayed:  m,
		Headers:  tables.ForJSON(m.Message.Headers),
		bodyJSON: newBodyJSON(m.Message.ContentType, m.Message.ContentEncoding, m.Message.Body),
	}
}

// A delayedTarget names where messages are going. One field is set, or none for "all others".
type delayedTarget struct {
	Destination string `json:"destination,omitempty"`
	ToExchange  string `json:"to_exchange,omitempty"`
	Queue       string `json:"queue,omitempty"`
}

func (t delayedTarget) String() string {
	switch {
	case t.Queue != "":
		return "retries of queue " + t.Queue
	case t.ToExchange != "":
		return "exchange " + t.ToExchange
	}
	return cmp.Or(t.Destination, "(all others)")
}

type delayedGroup struct {
	delayedTarget
	Messages int       `json:"messages"`
	FirstDue time.Time `json:"first_due,omitzero"`
	LastDue  time.Time `json:"last_due,omitzero"`
}

// maxDelayedGroups bounds the memory, in case each message has a destination of its own.
const maxDelayedGroups = 10_000

// printDelayedGroups counts the messages for each target, and prints the largest group first.
func printDelayedGroups(out io.Writer, flags *ladderFlags, list iter.Seq[ops.Delayed]) error {
	groups := map[delayedTarget]delayedGroup{}
	for m := range list {
		target := delayedTarget{ToExchange: m.ToExchange, Queue: m.Queue}
		if target == (delayedTarget{}) {
			target.Destination = m.Destination
		}
		if _, known := groups[target]; !known && len(groups) >= maxDelayedGroups {
			target = delayedTarget{}
		}
		g := groups[target]
		g.delayedTarget = target
		g.Messages++
		isEarliest := g.FirstDue.IsZero() || m.NotBefore.Before(g.FirstDue)
		if !m.NotBefore.IsZero() && isEarliest {
			g.FirstDue = m.NotBefore
		}
		if m.NotBefore.After(g.LastDue) {
			g.LastDue = m.NotBefore
		}
		groups[target] = g
	}
	sorted := slices.SortedFunc(maps.Values(groups), func(a, b delayedGroup) int {
		return cmp.Or(
			cmp.Compare(b.Messages, a.Messages),
			cmp.Compare(a.String(), b.String()),
		)
	})
	if flags.wantsJSON() {
		return writeJSON(out, append([]delayedGroup{}, sorted...))
	}
	columns := []column{
		{title: "destination", minWidth: 24},
		countColumn("messages", 0),
		{title: "first due"},
		{title: "last due"},
	}
	return writeTable(out, slices.Values(sorted), "No message waits in the levels.", columns, func(g delayedGroup) []any {
		return []any{g.String(), g.Messages, timeIfKnown(g.FirstDue), timeIfKnown(g.LastDue)}
	})
}
