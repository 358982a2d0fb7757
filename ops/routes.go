package ops

import (
	"cmp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// Routes index the bindings of a delivery exchange by destination, because there can be thousands.
type routes struct {
	ladder *ladder.Ladder
	exact  map[string][]*route // by destination
	// patterns are all other routes that can match messages of the ladder, sorted by key.
	patterns []*route
}

// A route is a binding key with all its bindings.
type route struct {
	key         string
	words       []string
	destination string // "" for a pattern
	bindings    []management.Binding
}

func routesOf(l *ladder.Ladder, bindings []management.Binding) *routes {
	r := &routes{ladder: l, exact: map[string][]*route{}}
	known := map[string]*route{}
	for _, b := range bindings {
		if same := known[b.Key]; same != nil {
			same.bindings = append(same.bindings, b)
			continue
		}
		found := &route{key: b.Key, words: wordsOf(b.Key), bindings: []management.Binding{b}}
		known[b.Key] = found
		rest, ok := destinationIn(l, found.words)
		switch {
		// "#.1.billing" also matches messages for billing, by their last bit.
		case ok && !isPattern(rest) && (site.FormatOf(l).Exact || rest[0] != "0" && rest[0] != "1"):
			found.destination = strings.Join(rest, ".")
			r.exact[found.destination] = append(r.exact[found.destination], found)
		case matchesSome(found.words, l.Config().Levels):
			r.patterns = append(r.patterns, found)
		}
	}
	slices.SortFunc(r.patterns, func(a, b *route) int { return cmp.Compare(a.key, b.key) })
	return r
}

// to returns the routes that match messages for a destination.
func (r *routes) to(destination string) []*route {
	found := slices.Clone(r.exact[destination])
	if !site.FormatOf(r.ladder).Exact { // a binding for billing catches sales.billing
		for _, rest, more := strings.Cut(destination, "."); more; _, rest, more = strings.Cut(rest, ".") {
			for _, shorter := range r.exact[rest] {
				if shorter.words[0] == "#" {
					found = append(found, shorter)
				}
			}
		}
	}
	if len(r.patterns) == 0 {
		return found
	}
	words := keyWords(r.ladder, destination)
	for _, p := range r.patterns {
		if overlap(p.words, words) {
			found = append(found, p)
		}
	}
	return found
}

// A boundExchange is an exchange between the delivery exchange and queues; see format.viaExchanges.
type boundExchange struct {
	kind     string
	bindings []management.Binding
	routes   *routes // the bindings, by destination
	// alternate is true if it has an alternate exchange, or may have one.
	alternate bool
}

func newBoundExchange(l *ladder.Ladder, e management.Exchange, onward []management.Binding) *boundExchange {
	return &boundExchange{kind: e.Type, bindings: onward, routes: routesOf(l, onward), alternate: e.Arguments[alternateExchange] != nil}
}

// queues returns the queues that messages for a destination reach through the exchange. sure is
// false if there may be others: the exchange has an unknown type, leads to further exchanges, or
// has an alternate exchange.
func (e *boundExchange) queues(destination string) (queues []string, sure bool) {
	bindings := e.bindings
	switch e.kind {
	case "fanout":
	case "topic":
		bindings = nil
		for _, r := range e.routes.to(destination) {
			bindings = append(bindings, r.bindings...)
		}
	case "direct":
		bindings = nil // nobody binds by a key with a ladder's bits
	default:
		return nil, false
	}
	for _, b := range bindings {
		if b.DestinationType != "queue" {
			return nil, false
		}
		queues = append(queues, b.Destination)
	}
	return queues, len(queues) > 0 || !e.alternate
}
