package overview

import (
	"maps"
	"slices"
)

// An access says in which queues or destinations the user may search one kind of place.
type access struct {
	kind    PlaceKind
	permit  func(Place) error // or nil, which allows all
	allowed map[string]bool   // the answers so far, by name
	refusal error             // nil if no name was refused
}

// accessTo asks about the kind as a whole, and about each name. The names must not depend on the
// search's text, or a gap would tell that a refused place has that text.
func (s Search) accessTo(kind PlaceKind, names []string) *access {
	a := &access{kind: kind, permit: s.Permit, allowed: map[string]bool{}}
	a.allows("")
	for _, name := range names {
		a.allows(name)
	}
	return a
}

func (a *access) allows(name string) bool {
	if a.permit == nil {
		return true
	}
	if _, asked := a.allowed[name]; !asked {
		err := a.permit(Place{Kind: a.kind, Name: name})
		a.allowed[name] = err == nil
		if err != nil {
			a.refusal = err
		}
	}
	return a.allowed[name]
}

func (a *access) allowsAny() bool {
	return a.refusal == nil || slices.Contains(slices.Collect(maps.Values(a.allowed)), true)
}

// nameIfLimited returns the name for a place that spans several queues. That is "", unless a link
// without a queue would lead to a refused list.
func (a *access) nameIfLimited(queue string) string {
	if a.refusal == nil {
		return ""
	}
	return queue
}

// withGap takes the places that were allowed, and adds a gap for the others. The gap has no names,
// because the user may not know the destinations or the queues.
func (a *access) withGap(places []Place) []Place {
	if a.refusal == nil {
		return places
	}
	title := placeTitles[a.kind]
	if a.allowsAny() {
		title += ", in part"
	}
	places = slices.DeleteFunc(places, func(p Place) bool { return p.Matches == 0 && p.isWhole() })
	return append(places, Place{Kind: a.kind, Gap: title + ": " + describeError(a.refusal)})
}

// permittedScans returns the scans that the user may run, and one gap for all others.
func (s Search) permittedScans(scans []*queueScan) (permitted []*queueScan, gaps []Place) {
	if s.Permit == nil {
		return scans, nil
	}
	var refused []string
	var refusal error
	for _, scan := range scans {
		if err := s.Permit(scan.Place); err != nil {
			refused = append(refused, scan.Name)
			refusal = err
		} else {
			permitted = append(permitted, scan)
		}
	}
	if refusal == nil {
		return permitted, nil
	}
	return permitted, []Place{{Kind: AllQueues, Gap: listNames(refused) + ": " + describeError(refusal)}}
}
