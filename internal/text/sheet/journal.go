package sheet

import (
	"io"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// Retries returns a writer for the results of [ops.Journal.Retries], with times in the given zone.
func Retries(w io.Writer, zone *time.Location) *Writer[ops.Note] {
	heading := []string{
		"message_id", "queue", "destination", "attempt", "kind", "time", "time_zone", "next", "next_zone", "overdue",
		"reason", "cause", "program", "key", "timer_key",
	}
	return New(w, heading, func(n ops.Note) []string {
		at, atZone := Time(n.Time, zone)
		next, nextZone := Time(n.Next, zone)
		return []string{
			n.MessageID, n.Queue, n.Destination, strconv.Itoa(n.Attempt), string(n.Kind), at, atZone, next, nextZone, strconv.FormatBool(n.Overdue),
			n.Reason, n.Cause, n.Program, n.Key, n.TimerKey,
		}
	})
}

// History returns a writer for the results of [ops.Journal.History], with times in the given zone.
func History(w io.Writer, zone *time.Location) *Writer[ops.Note] {
	heading := []string{
		"time", "time_zone", "message_id", "queue", "destination", "attempt", "kind", "due", "due_zone", "next", "next_zone",
		"reason", "cause", "by", "program", "key", "timer_key",
	}
	return New(w, heading, func(n ops.Note) []string {
		at, atZone := Time(n.Time, zone)
		due, dueZone := Time(n.Due, zone)
		next, nextZone := Time(n.Next, zone)
		return []string{
			at, atZone, n.MessageID, n.Queue, n.Destination, strconv.Itoa(n.Attempt), string(n.Kind), due, dueZone, next, nextZone,
			n.Reason, n.Cause, n.By, n.Program, n.Key, n.TimerKey,
		}
	})
}

// Failures returns a writer for counts of failed attempts, with times in the given zone.
func Failures(w io.Writer, zone *time.Location) *Writer[ops.Failures] {
	heading := []string{
		"from", "from_zone", "queue", "cause", "attempts", "retried", "postponed", "failed", "first", "first_zone", "last", "last_zone", "reason",
	}
	return New(w, heading, func(f ops.Failures) []string {
		from, fromZone := Time(f.From, zone)
		first, firstZone := Time(f.First, zone)
		last, lastZone := Time(f.Last, zone)
		return []string{
			from, fromZone, f.Queue, f.Cause, strconv.Itoa(f.Attempts()), strconv.Itoa(f.Retried), strconv.Itoa(f.Postponed), strconv.Itoa(f.Failed),
			first, firstZone, last, lastZone, f.Reason,
		}
	})
}

// Actions returns a writer for the actions of operators, with times in the given zone.
func Actions(w io.Writer, zone *time.Location) *Writer[ops.Action] {
	heading := []string{"time", "time_zone", "by", "action", "queue", "count", "filter", "note", "error", "unfinished", "program"}
	return New(w, heading, func(a ops.Action) []string {
		at, atZone := Time(a.Time, zone)
		return []string{
			at, atZone, a.By, string(a.Kind), a.Queue, strconv.Itoa(a.Count), a.Filter, a.Note, a.Error, strconv.FormatBool(a.Unfinished), a.Program,
		}
	})
}

var holdColumns = []string{"queue", "since", "since_zone", "consumers", "reason", "next_probe", "next_probe_zone", "last_error"}

func holdCells(h ops.Hold, zone *time.Location) []string {
	since, sinceZone := Time(h.Since, zone)
	probe, probeZone := Time(h.NextProbe, zone)
	return []string{h.Queue, since, sinceZone, strconv.Itoa(h.Consumers), h.Reason, probe, probeZone, h.LastError}
}

// Holds returns a writer for the results of [ops.Journal.Holds], with times in the given zone.
func Holds(w io.Writer, zone *time.Location) *Writer[ops.Hold] {
	return New(w, holdColumns, func(h ops.Hold) []string { return holdCells(h, zone) })
}

// HeldKeys is like [Holds], for the results of [ops.Journal.HeldKeys].
func HeldKeys(w io.Writer, zone *time.Location) *Writer[ops.HeldKey] {
	heading := append([]string{"key"}, holdColumns...)
	return New(w, heading, func(k ops.HeldKey) []string {
		return append([]string{k.Key}, holdCells(k.Hold, zone)...)
	})
}
