package ops

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/internal/management"
)

// The results of whyRefusing.
const (
	queueFull = "full"
	queueDown = "down"
)

// whyRefusing returns the visible reason why a queue takes no messages, or "".
func (s *snapshot) whyRefusing(q management.Queue) string {
	if s.isDown(q) || s.isLeaderless(q) || lacksMajority(q) {
		return queueDown
	}
	reached := func(key string, n *int64) bool {
		if n == nil {
			return false
		}
		limit, ok := integer(s.setting(q, key))
		return ok && *n >= limit
	}
	if s.rejects(q) && (reached("max-length", q.Ready) || reached("max-length-bytes", q.ReadyBytes)) {
		return queueFull
	}
	return ""
}

// rejects tells whether a queue rejects messages when it has reached a limit.
func (s *snapshot) rejects(q management.Queue) bool {
	overflow, _ := s.setting(q, "overflow").(string)
	return strings.HasPrefix(overflow, "reject-publish")
}

// checkStuckEntries reports the queues that do not take the messages from their entries.
func (d *diagnosis) checkStuckEntries() {
	s := d.snapshot
	for _, e := range reportEntries(s) {
		if !e.Stuck {
			continue
		}
		problem, remedy := "It takes no messages, or was full or down a short time ago.", "Make sure that it has room for all of them."
		switch q := s.queue[e.Target]; s.whyRefusing(q) {
		case queueFull:
			problem, remedy = "It is full.", "Raise the limit in its policy until all of them fit. With less room, each try delivers only a part."
			if q.Consumers != nil && *q.Consumers == 0 {
				problem = "It is full, and has no consumer."
			}
			if q.Arguments["x-max-length"] != nil || q.Arguments["x-max-length-bytes"] != nil {
				remedy = "Let its consumers empty it. Its limit is an argument, which cannot be raised, so a large backlog takes several tries."
			}
		case queueDown:
			problem, remedy = "It is down.", "Resolve its other finding first."
		}
		problem += fmt.Sprintf(" Due messages wait in front of it: %d in %s", e.Messages, e.Queue)
		if e.Since != nil {
			problem += fmt.Sprintf(", for at least %s (since %s)", s.at.Sub(*e.Since), e.Since.Format(time.DateTime+" MST"))
		}
		d.add(Error, EntryStuck, "queue "+cmp.Or(e.Target, e.Queue), problem+".", remedy+" "+d.retryNow(e.Queue))
	}
}

// checkDeadLetters reports the stuck dead letters of a queue. kind is the word for the queue. It
// returns false if there are none.
func (d *diagnosis) checkDeadLetters(name, kind string) bool {
	stuck, piled := d.snapshot.stuck[name], d.snapshot.maybeStuck[name]
	if stuck == 0 && piled < blocking {
		return false
	}
	suspects, full := d.suspects()
	problem := messages(stuck) + " past their time. The next queue confirmed none of them during this inspection."
	if stuck == 0 {
		if len(suspects) == 0 {
			return false
		}
		problem = messages(piled) + " past their time, and their number did not fall during this inspection."
	}
	if max(stuck, piled) >= blocking {
		problem += " With so many, the " + kind + " stands still for all destinations."
	}
	if len(suspects) > 0 {
		problem += " Suspected queues: " + some(suspects) + "."
	}
	remedy := "The exchange or queue that they go to is missing, rejects them or has no majority. Resolve the other findings first."
	if len(full) > 0 && d.ladder.EntryQueue(full[0]) != "" {
		remedy = "Run " + commandFor("isolate", full...) + "."
	}
	d.add(Error, DeadLettersStuck, "queue "+name, problem, remedy+" "+d.retryNow(name))
	return true
}

// suspects describes the queues that refuse the messages of levels, and names the full ones.
func (d *diagnosis) suspects() (all, full []string) {
	for _, name := range d.exposed {
		why := d.snapshot.whyRefusing(d.snapshot.queue[name])
		if why != "" {
			all = append(all, name+" ("+why+")")
		}
		if why == queueFull {
			full = append(full, name)
		}
	}
	for _, q := range d.snapshot.entries {
		if why := d.snapshot.whyRefusing(q); why != "" {
			all = append(all, q.Name+" ("+why+")")
		}
	}
	return all, full
}

// retryNow says how to restart a queue's dead-letter worker. The queue gives all unconfirmed
// messages to the new one. No change of bindings or policies makes a worker retry a rejected
// message sooner.
func (d *diagnosis) retryNow(queue string) string {
	code := fmt.Sprintf(`Q = rabbit_misc:r(%s, queue, %s), S = rabbit_fifo_dlx_sup, `+
		`[{supervisor:terminate_child(S, P), supervisor:start_child(S, [Q])} || `+
		`{_, P, _, _} <- supervisor:which_children(S), element(2, sys:get_state(P)) == Q].`,
		erlangBinary(d.snapshot.vhost), erlangBinary(queue))
	return fmt.Sprintf("By default, RabbitMQ retries a message after three to six minutes. To retry at once, run this on %s (up to %d messages can come twice): `rabbitmqctl eval '%s'`",
		cmp.Or(d.snapshot.queue[queue].Leader, "the queue's leader"), blocking, code)
}

var plainWord = regexp.MustCompile(`^[\w./:@-]+$`)

// erlangBinary returns a literal that needs no escapes between a shell's single quotes.
func erlangBinary(text string) string {
	if plainWord.MatchString(text) {
		return `<<"` + text + `">>`
	}
	return "<<" + strings.NewReplacer("[", "", "]", "", " ", ",").Replace(fmt.Sprintf("%d", []byte(text))) + ">>"
}

// commandFor returns a command of ladder for a remedy.
func commandFor(verb string, arguments ...string) string {
	words := []string{"ladder", verb}
	if slices.ContainsFunc(arguments, func(word string) bool { return strings.HasPrefix(word, "-") }) {
		words = append(words, "--")
	}
	for _, word := range arguments {
		if !plainWord.MatchString(word) {
			word = commandline.Quote(word)
		}
		words = append(words, word)
	}
	return "`" + strings.Join(words, " ") + "`"
}
