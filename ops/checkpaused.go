package ops

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/survey"
)

// checkPaused reports each paused queue, so that no pause is forgotten.
func (d *diagnosis) checkPaused() {
	for names, q := range d.snapshot.Consumers.Paused {
		name := cmp.Or(q.Name, names.Target())
		if name == "" {
			d.add(Warning, QueuePaused, "exchange "+string(names.Paused()),
				"It pauses a queue that does not exist. A new queue with that name would be paused, too.",
				"Run `ladder resume` with the queue's name, or delete this exchange and "+string(names.PauseHint())+".")
			continue
		}
		problem := "It is paused, but does not exist. A new queue with this name would be paused, too."
		if q.Name != "" {
			problem = "It is paused. " + pausedState(q) + d.pauseRisks(q)
		}
		d.add(Warning, QueuePaused, "queue "+name, problem, "To end the pause, run "+commandline.For("resume", name)+".")
	}
}

func pausedState(q management.Queue) string {
	waiting := "Its number of messages is unknown"
	if q.Ready != nil {
		waiting = messages(*q.Ready + survey.OrZero(q.Unacknowledged))
	}
	const why = " A consumer needs up to 20 seconds and the time to finish its messages. Earlier versions and other libraries ignore a pause."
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

// pauseRisks says how a queue can lose the messages that wait in it.
func (d *diagnosis) pauseRisks(q management.Queue) string {
	s := d.snapshot
	var risks strings.Builder
	if ttl, ok := s.TTL(q); ok {
		fmt.Fprintf(&risks, " Its messages expire after %s, also during a pause.", ttl)
	}
	for _, key := range []string{"max-length", "max-length-bytes"} {
		if limit := s.Setting(q, key); limit != nil && !s.Rejects(q) {
			fmt.Fprintf(&risks, " It drops its oldest messages when it is full (%s %s).", key, site.Plain(limit))
		}
	}
	if expires := s.Setting(q, "expires"); expires != nil {
		fmt.Fprintf(&risks, " RabbitMQ deletes it with its messages after %s ms without consumers (expires).", site.Plain(expires))
	}
	return risks.String()
}
