package ops

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// checkPaused reports each paused queue, so that no pause is forgotten.
func (d *diagnosis) checkPaused() {
	for names, pause := range d.snapshot.Consumers.Paused {
		q := pause.Queue
		about := describePause(pause, time.Now())
		name := cmp.Or(q.Name, names.Target())
		if name == "" {
			d.add(Warning, QueuePaused, phrase.Exchange(string(names.Paused())),
				"It pauses a queue that does not exist. A new queue with that name would be paused, too."+about,
				"Run `ladder resume` with the queue's name, or delete this exchange and "+string(names.PauseHint())+".")
			continue
		}
		problem := "It is paused, but does not exist. A new queue with this name would be paused, too." + about
		if q.Name != "" {
			problem = "It is paused." + about + " " + describePausedQueue(q) + describeLimits(d.snapshot, q, "a pause", true)
		}
		d.add(Warning, QueuePaused, phrase.Queue(name), problem, "To end the pause, run "+commandline.For("resume", name)+".")
	}
}

// pauseGracePeriod is how long a pause may outlast its planned end before it counts as overdue. The
// broker needs about five seconds to end a pause, and clocks can differ.
const pauseGracePeriod = time.Minute

// describePause returns a pause's times, author and reason. Each sentence begins with a space.
func describePause(p snapshot.Pause, now time.Time) string {
	const layout = "2006-01-02 15:04:05 MST"
	moment := func(t time.Time) string { return t.UTC().Format(layout) + " (" + commandline.FromNow(t.Sub(now)) + ")" }
	var about strings.Builder
	if !p.Since.IsZero() {
		fmt.Fprintf(&about, " The pause began at %s.", moment(p.Since))
	}
	switch {
	case p.Until.IsZero():
	case now.Sub(p.Until) > pauseGracePeriod:
		fmt.Fprintf(&about, " The pause is overdue: it should have ended at %s. Nodes that are down, a changed policy or imported definitions can cause that.",
			moment(p.Until))
	default:
		fmt.Fprintf(&about, " The pause ends at %s.", moment(p.Until))
	}
	switch {
	case p.By != "" && p.Note != "":
		fmt.Fprintf(&about, " %q paused it, with the note %q.", p.By, p.Note)
	case p.By != "":
		fmt.Fprintf(&about, " %q paused it.", p.By)
	case p.Note != "":
		fmt.Fprintf(&about, " Its note is %q.", p.Note)
	}
	return about.String()
}

func describePausedQueue(q management.Queue) string {
	waiting := "Its number of messages is unknown"
	if q.Ready != nil {
		waiting = describeCount(*q.Ready + optional.OrZero(q.Unacknowledged))
	}
	const why = " A consumer needs up to 20 seconds to notice a pause, and then finishes its messages. Consumers that use another library ignore a pause."
	switch {
	case q.Consumers == nil:
		return waiting + "."
	case *q.Consumers == 0:
		return waiting + ", and no consumer is subscribed."
	case *q.Consumers == 1:
		return waiting + ", and 1 consumer is still subscribed." + why
	}
	return fmt.Sprintf("%s, and %d consumers are still subscribed.%s", waiting, *q.Consumers, why)
}

// describeLimits names the limits that can drop a queue's backlog during a pause or an outage. Each
// sentence begins with a space.
func describeLimits(s *snapshot.Snapshot, q management.Queue, during string, canExpire bool) string {
	var risks strings.Builder
	if ttl, ok := s.TTL(q); ok {
		fmt.Fprintf(&risks, " Its messages expire after %s, also during %s.", ttl, during)
	}
	for _, key := range []string{"max-length", "max-length-bytes"} {
		if limit := s.Setting(q, key); limit != nil && !s.RejectsOnOverflow(q) {
			fmt.Fprintf(&risks, " It drops its oldest messages when it is full (%s %s).", key, broker.FormatValue(limit))
		}
	}
	if expires := s.Setting(q, "expires"); expires != nil && canExpire {
		fmt.Fprintf(&risks, " RabbitMQ deletes it with its messages after %s ms without consumers (expires).", broker.FormatValue(expires))
	}
	return risks.String()
}
