package ops

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func (d *diagnosis) checkOverdueMessages() {
	config := d.ladder.Config()
	for k := range config.Levels {
		name := d.ladder.Level(k)
		object := phrase.Queue(name)
		if n := d.snapshot.Unacknowledged(name); n > 0 && d.snapshot.DeadLetters.History[name].Last(snapshot.ShortWindow).Min.Unacknowledged > 0 {
			d.add(Warning, LevelConsumed, object, describeCount(n)+" that a reader has taken. They do not become due until it puts them back.",
				"Close the reader's connection, unless it is a running command of ladder. `rabbitmqctl list_channels vhost name messages_unacknowledged` shows it, among those of all virtual hosts.")
		}
		oldest, ok := d.snapshot.Queue[name].Oldest()
		if !ok {
			continue
		}
		// The message may have waited in all higher levels before this one.
		limit := time.Duration(1<<config.Levels-1<<k) * config.Unit
		if age := d.snapshot.At.Sub(oldest); age > limit+d.overdueAfter {
			d.add(Warning, MessageOverdue, object, fmt.Sprintf("By its timestamp, the next message was published %s ago. Unless it was published again, it should be %s old at most.", age.Round(time.Second), limit),
				"Ignore this if the message is a retry, was replayed or moved, or if its publisher set the timestamp. Otherwise the queue does not expire messages: check its arguments, its policies and the broker's log.")
		}
	}
}

// checkStuckEntries reports consumers' queues that refuse due messages. The messages then pile up
// in the entry queue in front of the consumer's queue.
func (d *diagnosis) checkStuckEntries() {
	s := d.snapshot
	for _, e := range reportEntries(s) {
		names, _ := entry.Parse(e.Queue)
		if !e.Stuck {
			if s.EntryMayBeStuck(names) {
				d.unchecked = append(d.unchecked, snapshot.DescribeUndecided(e.Queue, e.Messages))
			}
			continue
		}
		q := s.Queue[e.Target]
		problem := "It does not accept messages, or was full or down a short time ago, or the broker cannot keep up."
		remedy := "Make sure that it has room for all waiting messages."
		if q.Arguments["x-max-length"] != nil || q.Arguments["x-max-length-bytes"] != nil {
			remedy = "Let its consumers empty it. Its limit is an argument, which cannot be raised, so a large backlog takes several tries."
		} else if s.CanBeFull(q) {
			remedy = "Raise the limit in its policy until all waiting messages fit. With less room, each try delivers only a part."
		}
		switch s.RefusalReason(q) {
		case snapshot.QueueFull:
			problem = "It is full."
			if q.Consumers != nil && *q.Consumers == 0 {
				problem = "It is full, and has no consumer, or only consumers that hold back or wait for their RateLimit."
			}
		case snapshot.QueueDown:
			problem = "It is down."
			remedy = "Resolve its other finding first."
		default:
			remedy = d.withStoppedQueueHint(remedy)
		}
		object := phrase.Queue(cmp.Or(e.Target, e.Queue))
		if e.Exchange != "" {
			object = phrase.Exchange(e.Exchange)
			problem, remedy = d.explainStuckExchange(names)
		}
		remedy += " " + d.restartWorkersRemedy(e.Queue)
		if slices.Contains(s.DeadLetters.NodesWithoutWorkers, s.Queue[e.Queue].Leader) {
			problem = "Its entry queue has no dead-letter worker."
			remedy = workerCrashRemedy
		}
		problem += fmt.Sprintf(" Due messages wait in front of it: %d in %s", e.Messages, e.Queue)
		if e.Since != nil {
			problem += fmt.Sprintf(", for at least %s (since %s)", s.At.Sub(*e.Since), e.Since.Format(commandline.WithOffset))
		}
		d.add(Error, EntryStuck, object, problem+".", remedy)
	}
}

// stuckCauseCodes are the findings that can explain stuck dead letters. Such a finding counts as a
// certain cause if it is an error, and as a possible cause if it is a warning.
var stuckCauseCodes = []Code{
	ExchangeMissing, ParkingUnreachable, AlternateExchangeMissing, DestinationThroughExchange, DestinationRejects, DestinationStream,
}

// checkDeadLetters reports the stuck dead letters of levels and holding queues, and returns how
// many each queue has. It looks for causes in d.findings, so it must run after the checks that
// report those causes.
func (d *diagnosis) checkDeadLetters() map[string]int64 {
	s := d.snapshot
	suspects, full := s.RefusingQueues(d.ladder)
	c := d.classifyStuckCause(suspects)
	stuck, unseen := s.StuckDeadLetters(d.ladder, c)
	d.unchecked = append(d.unchecked, unseen...)
	for name, n := range s.DeadLetters.MaybeStuck {
		if stuck[name] == 0 {
			d.add(Warning, DeadLettersStuck, phrase.Queue(name), describeCount(n)+" past their time, and their number did not fall during this inspection.",
				"Inspect again: the broker may only be busy. If they stay, a destination's queue rejects them, has no majority or was deleted.")
		}
	}
	queues := slices.Concat(broker.LevelsOf(d.ladder), s.Holding.Queues)
	queues = slices.DeleteFunc(queues, func(name string) bool { return stuck[name] == 0 })
	if len(queues) == 0 {
		return stuck
	}
	d.escalateCauses(c, full)
	remedy := d.stuckRemedy(c, full, queues)
	for _, name := range queues {
		problem := describeCount(stuck[name]) + " past their time and stuck."
		if stuck[name] >= snapshot.WorkerPrefetch && c == snapshot.NoCause {
			problem += " With so many, either it stands still for all destinations, or the broker cannot keep up."
		} else if stuck[name] >= snapshot.WorkerPrefetch {
			problem += " With so many, it stands still for all destinations."
		}
		if len(suspects) > 0 {
			problem += " Suspected queues: " + broker.Abbreviate(suspects) + "."
		}
		if version.Before(s.Broker.Version, 4, 3, 0) {
			problem += " Before RabbitMQ 4.3, one stuck message keeps the level's whole log on disk, which grows with each message that passes."
		}
		d.add(Error, DeadLettersStuck, phrase.Queue(name), problem, remedy)
	}
	return stuck
}

func (d *diagnosis) classifyStuckCause(suspects []string) snapshot.Cause {
	if len(suspects) > 0 {
		return snapshot.CertainCause
	}
	c := snapshot.NoCause
	for _, f := range d.findings {
		if slices.Contains(stuckCauseCodes, f.Code) {
			if f.Severity == Error {
				return snapshot.CertainCause
			}
			c = snapshot.PossibleCause
		}
	}
	return c
}

// escalateCauses turns the warnings that explain stuck messages into errors.
func (d *diagnosis) escalateCauses(c snapshot.Cause, full []string) {
	for i := range d.findings {
		switch f := &d.findings[i]; {
		case f.Code == DestinationRejects && slices.Contains(full, phrase.QueueName(f.Object)):
			f.Severity = Error
			f.Problem = "It is full, and messages are stuck. " + f.Problem
		case c == snapshot.PossibleCause && len(d.snapshot.DeadLetters.NodesWithoutWorkers) == 0 && slices.Contains(stuckCauseCodes, f.Code):
			f.Severity = Error
			f.Problem = "Messages are stuck, and it may be the cause. " + f.Problem
		}
	}
}

const workerCrashRemedy = "Resolve " + string(DeadLetteringStopped) + " first."

func (d *diagnosis) stuckRemedy(c snapshot.Cause, full, stuck []string) string {
	remedy := "Resolve the errors above first."
	switch {
	case len(d.snapshot.DeadLetters.NodesWithoutWorkers) > 0:
		return workerCrashRemedy
	case len(full) > 0 && d.ladder.EntryQueue(full[0]) != "":
		remedy = strings.TrimSpace(strings.Join(mapSlice(full, d.directRemedy), ""))
	case c == snapshot.NoCause:
		remedy = "The inspection found no queue that refuses these messages now. A queue may have been full or down some minutes ago, or the broker may be overloaded: check its CPU, disk and log."
	}
	if c != snapshot.CertainCause {
		// A spare queue for all destinations would also take the messages that should be parked.
		remedy += " " + d.spareQueueRemedy("run "+commandline.For("bind", "SPARE", "DESTINATION")+
			" for each destination that the old queue had, or for all if in doubt. Skip destinations that have no queue now, or SPARE takes their messages instead of the parking queue",
			"run "+commandline.For("unbind", "SPARE", "DESTINATION")+" for each")
		if broker.HasEntries(d.ladder) {
			remedy += " `ladder clean` then deletes SPARE's entry queue."
		}
	}
	return remedy + " " + d.restartWorkersRemedy(stuck...)
}

// spareQueueRemedy explains the causes that an inspection cannot see, given the steps that bind and
// unbind a queue. If a target queue goes away while all others have confirmed a message, the
// dead-letter worker keeps that message until a new target confirms it.
func (d *diagnosis) spareQueueRemedy(bind, unbind string) string {
	remedy := "If a queue was deleted or unbound before it had confirmed a message, waiting may not help. To release such messages without rabbitmqctl, " +
		"declare a durable queue with a new name (SPARE) and no limits, and " + bind + ". SPARE gets copies of the stuck messages at the next retry, " +
		"and of other messages that fall due. When this finding is gone, " + unbind + ", and only then delete SPARE."
	if version.Before(d.snapshot.Broker.Version, 4, 0, 0) {
		remedy += " If the broker's log reports a dead-letter cycle, a publisher has copied the header x-death from an earlier delivery. " +
			"RabbitMQ 3 never passes such a message on, so make the publisher drop that header."
	}
	return d.withStoppedQueueHint(remedy)
}

// withStoppedQueueHint begins a remedy with how to find a stopped quorum queue, on the versions
// where an inspection cannot. There, the management API lists the queue's running node as online,
// and has no check for leaders. AMQP counts 0 messages, as for an empty queue.
func (d *diagnosis) withStoppedQueueHint(remedy string) string {
	if !version.HidesStoppedQueues(d.snapshot.Broker.Version) {
		return remedy
	}
	return fmt.Sprintf("On RabbitMQ 3.13 and 4.0, an inspection can't see that a quorum queue has stopped on a running node. "+
		"Run `rabbitmq-queues quorum_status %s QUEUE` for each queue that should get these messages, and restart each node that it lists as noproc. %s",
		suggest.VHost("--vhost", d.snapshot.Broker.VHost), remedy)
}

// restartWorkersRemedy says how to restart the dead-letter workers of the given queues. A restart
// helps because a new worker immediately retries all unconfirmed messages. A running worker waits
// for minutes, even if bindings or policies change.
func (d *diagnosis) restartWorkersRemedy(queues ...string) string {
	var names, nodes []string
	for _, name := range queues {
		names = append(names, erlangBinary(name))
		nodes = append(nodes, cmp.Or(d.snapshot.Queue[name].Leader, "the queue's leader"))
	}
	slices.Sort(nodes)
	code := fmt.Sprintf(`S = rabbit_fifo_dlx_sup, [{supervisor:terminate_child(S, P), supervisor:start_child(S, [Q])} || `+
		`{_, P, _, _} <- supervisor:which_children(S), Q <- [element(2, sys:get_state(P))], N <- [%s], Q == rabbit_misc:r(%s, queue, N)].`,
		strings.Join(names, ", "), erlangBinary(d.snapshot.Broker.VHost))
	return fmt.Sprintf("Never switch the overflow policy of the ladder's queues, even for a moment: that destroys their due messages. "+
		"By default, RabbitMQ retries a message after three to six minutes. To retry at once, run this on %s (up to %d messages can come twice, and this finding stays for ten more seconds): `rabbitmqctl eval '%s'`",
		strings.Join(slices.Compact(nodes), " and on "), snapshot.WorkerPrefetch*len(queues), code)
}

var shellSafePattern = regexp.MustCompile(`^[\w./:@-]+$`)

// erlangBinary returns text as an Erlang binary literal that is safe in a shell's single quotes.
func erlangBinary(text string) string {
	if shellSafePattern.MatchString(text) {
		return `<<"` + text + `">>`
	}
	return "<<" + strings.NewReplacer("[", "", "]", "", " ", ",").Replace(fmt.Sprintf("%d", []byte(text))) + ">>"
}
