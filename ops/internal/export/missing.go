package export

import (
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/route"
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
		_, isSplitter := ownerOfSplitter(r)
		isMark := isSplitter && f.marks[r]
		if e, ok := routeExchange(r); ok && !isMark {
			internal = append(internal, Exchange{Reference: r, Kind: e.Kind, Arguments: e.Arguments(), AutoDelete: e.AutoDelete})
			if isSplitter { // the input has no binding if its entry queue was deleted, but must still park messages
				missing = append(missing, Reference{r.kind, r.VHost, e.Alternate})
			}
		} else if arguments, ours := argumentsOfInternalExchange(r.Name); ours && r.kind == ladder.ToExchange {
			// The exchange that marks a queue as paused is auto-delete if a timer ends the pause.
			timer, isPause := entry.TimerOfMark(r.Name)
			hasTimer := isPause && f.defined[Reference{ladder.ToQueue, r.VHost, timer}]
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

// laddersIn returns the names of the ladders that an object with this name could belong to.
func laddersIn(name string) (ladders []string) {
	for _, at := range ownObject.FindAllStringIndex(name, -1) {
		ladders = append(ladders, name[:at[1]-1])
	}
	return ladders
}

func unroutableOf(ladderName string) string { return ladderName + ".unroutable" }

// routeExchange returns the definition of r, if r is an exchange on a route of any ladder.
func routeExchange(r Reference) (route.Exchange, bool) {
	if r.kind != ladder.ToExchange {
		return route.Exchange{}, false
	}
	// A fork has "~" before the ladder.
	for _, l := range slices.Concat(laddersIn(r.Name), laddersIn(strings.TrimPrefix(r.Name, "~"))) {
		routes := route.Ladder{Name: l, Unroutable: unroutableOf(l)}
		if e, ok := routes.FindExchange(r.Name); ok {
			return e, true
		}
	}
	return route.Exchange{}, false
}

// argumentsOfInternalExchange returns the arguments of an exchange that is on no route. The result
// ours is false if the exchange is not an internal fanout exchange of a ladder.
func argumentsOfInternalExchange(name string) (arguments map[string]any, ours bool) {
	for _, l := range laddersIn(name) {
		_, isMark := entry.Owner(l, name)
		all := entry.Names{Ladder: l}
		if id, isBypass := strings.CutPrefix(name, broker.Bypass(all)); isBypass {
			return map[string]any{topic.AlternateExchange: all.Splitter() + id}, true
		}
		if isMark || name == unroutableOf(l) || name == string(entry.AllIsolated(l)) {
			return nil, true
		}
	}
	return nil, foreignUnroutable.MatchString(name) || foreignPause.MatchString(name)
}

// sharedEntryPattern matches an exchange on the way to short-lived queues, and captures its ladder.
var sharedEntryPattern = regexp.MustCompile(`^(.+?` + strings.TrimSuffix(broker.SizePattern, `\.`) + `)` + regexp.QuoteMeta(entry.SharedInfix))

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
	for _, l := range laddersIn(r.Name) {
		if names, ok := entry.Owner(l, r.Name); ok {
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
