package export

import (
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// An Exchange is an internal exchange of a ladder. RabbitMQ does not export these.
type Exchange struct {
	Reference
	Kind       string
	Arguments  map[string]any // can be nil
	AutoDelete bool
}

// Missing returns the objects that the file refers to but does not define. The first result has the
// internal exchanges of ladders. The second has all other undefined objects in bindings.
func (f *File) Missing() (internal []Exchange, others []Reference) {
	seen := map[Reference]bool{}
	missing := slices.Concat(f.missingInBindings, f.missingInArguments)
	for i := 0; i < len(missing); i++ {
		r := missing[i]
		if seen[r] || !f.lacks(r) {
			continue
		}
		seen[r] = true
		if shared, ok := sharedEntryExchange(r); ok {
			internal = append(internal, shared)
		} else if names, ok := ownerOfSplitter(r); ok && !f.marks[r] {
			internal = append(internal, Exchange{
				Reference:  r,
				Kind:       "direct",
				Arguments:  map[string]any{topic.AlternateExchange: names.Input()},
				AutoDelete: true,
			})
			// The input has no binding if its entry queue was deleted, but must still park messages.
			missing = append(missing, Reference{r.kind, r.VHost, names.Input()})
		} else if arguments, ours := argumentsOfInternalExchange(r.Name); ours && r.kind == ladder.ToExchange {
			// The exchange that marks a queue as paused is auto-delete if a timer ends the pause.
			timer, isMark := entry.TimerOfMark(r.Name)
			hasTimer := isMark && f.defined[Reference{ladder.ToQueue, r.VHost, timer}]
			internal = append(internal, Exchange{
				Reference:  r,
				Kind:       "fanout",
				Arguments:  arguments,
				AutoDelete: hasTimer,
			})
		} else if i < len(f.missingInBindings) {
			others = append(others, r)
		}
	}
	return internal, others
}

var (
	// ownObject matches the part such as ".25x1s." in the object names of this library's ladders.
	ownObject = regexp.MustCompile(broker.SizePattern)
	// foreignUnroutable matches the alternate exchange we add to NServiceBus and Celery ladders.
	foreignUnroutable = regexp.MustCompile(`^` + ladder.DefaultName + `\.(nsb\.v2|(.+_)?celery_delayed)\.unroutable$`)
	// foreignPause matches the exchanges that mark a queue of NServiceBus or Celery as paused.
	foreignPause = regexp.MustCompile(`^(nsb\.v2|(?:.+?_)?celery_delayed)\.(?:level|echo)-paused[.-]`)
)

// argumentsOfInternalExchange returns the arguments of the named exchange. The result ours is false
// if the exchange is not an internal fanout exchange of a ladder.
func argumentsOfInternalExchange(name string) (arguments map[string]any, ours bool) {
	for _, at := range ownObject.FindAllStringIndex(name, -1) {
		l := name[:at[1]-1]
		unroutable := l + ".unroutable"
		names, ok := entry.Owner(l, name)
		// With an empty exchange name, these names are prefixes. A fork has "~" before the ladder.
		ofExchange := entry.OfExchange(l, "")
		fork := entry.OfExchange(strings.TrimPrefix(l, "~"), "").Fork()
		bypass := broker.Bypass(entry.Names{Ladder: l})
		switch {
		case strings.HasPrefix(name, ofExchange.Queue()) || strings.HasPrefix(name, fork):
			return nil, true
		case ok && name == names.Queue(), ok && name == names.Input(), strings.HasPrefix(name, ofExchange.Link()):
			return map[string]any{topic.AlternateExchange: unroutable}, true
		case strings.HasPrefix(name, bypass):
			mark := entry.Names{Ladder: l}.Splitter() + strings.TrimPrefix(name, bypass)
			return map[string]any{topic.AlternateExchange: mark}, true
		case ok || name == unroutable || name == string(entry.AllIsolated(l)):
			return nil, true
		}
	}
	return nil, foreignUnroutable.MatchString(name) || foreignPause.MatchString(name)
}

// sharedEntryPattern matches an exchange on the way to short-lived queues, and captures its ladder.
var sharedEntryPattern = regexp.MustCompile(`^(.+?` + strings.TrimSuffix(broker.SizePattern, `\.`) + `)` + regexp.QuoteMeta(entry.SharedInfix))

// sharedEntryExchange returns the definition of an exchange on the way to short-lived queues.
func sharedEntryExchange(r Reference) (Exchange, bool) {
	found := sharedEntryPattern.FindStringSubmatch(r.Name)
	if found == nil || r.kind != ladder.ToExchange {
		return Exchange{}, false
	}
	switch l := found[1]; r.Name {
	case entry.SharedQueue(l):
		return Exchange{r, "topic", nil, false}, true
	case entry.SharedInput(l):
		return Exchange{r, "fanout", map[string]any{topic.AlternateExchange: l + ".unroutable"}, false}, true
	default:
		_, ok := entry.ParsePresence(l, r.Name)
		return Exchange{r, "direct", map[string]any{topic.AlternateExchange: entry.SharedInput(l)}, true}, ok
	}
}

// isOrphanedPresence reports whether r is the presence exchange of a queue that the file lacks, such
// as an exclusive one. Restored without its queue, the exchange would keep messages from being
// parked.
func (f *File) isOrphanedPresence(r Reference) bool {
	if r.kind != ladder.ToExchange || !strings.Contains(r.Name, entry.SharedInfix) { // spares most names the slow pattern
		return false
	}
	found := sharedEntryPattern.FindStringSubmatch(r.Name)
	if found == nil {
		return false
	}
	names, ok := entry.ParsePresence(found[1], r.Name)
	return ok && !f.hasQueue(r.VHost, names)
}

// isOrphanedSplitter is like isOrphanedPresence, for a splitter at one end of binding b. A mark with
// the splitter's name is bound only to itself and to the entry queue, and stays.
func (f *File) isOrphanedSplitter(r Reference, b binding) bool {
	names, ok := ownerOfSplitter(r)
	if !ok || !f.lacks(r) {
		return false
	}
	ofMark := b.Source == b.Destination || b.Destination == names.Queue()
	return !ofMark && !f.hasQueue(r.VHost, names)
}

// ownerOfSplitter returns the names of the queue whose splitter r is.
func ownerOfSplitter(r Reference) (entry.Names, bool) {
	if r.kind != ladder.ToExchange || !strings.Contains(r.Name, entry.Names{}.Splitter()) { // spares most names the slow pattern
		return entry.Names{}, false
	}
	for _, at := range ownObject.FindAllStringIndex(r.Name, -1) {
		if names, ok := entry.Owner(r.Name[:at[1]-1], r.Name); ok {
			return names, r.Name == names.Splitter()
		}
	}
	return entry.Names{}, false
}

// A queueID identifies a queue as the names of its exchanges do, which can have only a hash of the
// queue's name.
type queueID struct {
	vhost string
	names entry.Names // without a ladder
}

// hasQueue reports whether the file defines the queue that names belong to.
func (f *File) hasQueue(vhost string, names entry.Names) bool {
	if f.queues == nil {
		f.queues = map[queueID]bool{}
		for q := range f.defined {
			if q.kind == ladder.ToQueue {
				f.queues[queueID{q.VHost, entry.Of("", q.Name)}] = true
			}
		}
	}
	names.Ladder = ""
	return f.queues[queueID{vhost, names}]
}

// anyLadder matches the end of a ladder's name in any format, and a dot.
const anyLadder = `(` + broker.SizePattern + `|^nsb\.v2\.|(^|_)celery_delayed\.)`

var (
	// These patterns match the library's short-lived objects that have bindings. "echo-" queues are
	// exclusive, so they are never exported. The other objects can be declared during the export,
	// after RabbitMQ has listed the queues and exchanges but before it lists the bindings.
	transientQueue    = regexp.MustCompile(anyLadder + `(echo-[A-Z2-7]+$|canary-)`)
	transientExchange = regexp.MustCompile(anyLadder + `(` + regexp.QuoteMeta(wire.ReplayInfix[1:]) + `|pause-note[.-]|canary-)`)

	anyDelivery = regexp.MustCompile(`(` + broker.SizePattern + `delivery|^nsb\.v2\.delay-delivery|(^|_)celery_delayed_delivery)$`)
)

// isTransient reports whether an object at one end of binding b is useless on a restored broker. An
// example is a server-named queue that is bound to a ladder: no client can declare that name again.
func isTransient(end Reference, b binding) bool {
	if end.kind == ladder.ToExchange {
		return transientExchange.MatchString(end.Name)
	}
	if transientQueue.MatchString(end.Name) {
		return true
	}
	if entry.IsServerNamed(end.Name) && anyDelivery.MatchString(b.Source) {
		return true
	}
	if names, ok := entry.Parse(b.Source); ok && names == entry.Of(names.Ladder, end.Name) {
		return true // the queue's entry exchange parks messages without this binding
	}
	return sharedEntryPattern.MatchString(b.Source)
}
