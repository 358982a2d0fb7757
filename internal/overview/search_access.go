package overview

import "slices"

// An access says of which queues the user may search one part of the journal.
type access struct {
	kind    PlaceKind
	refusal error           // nil if the user may search the whole part
	allowed map[string]bool // by queue
}

// accessTo asks about the part as a whole, whose list shows all queues. After a refusal, it asks
// about each queue. The queues must not depend on the search's text, or a gap would tell that a
// refused queue has that text.
func (s Search) accessTo(kind PlaceKind, queues []string) *access {
	a := &access{kind: kind, allowed: map[string]bool{}}
	if s.Permit == nil {
		return a
	}
	a.refusal = s.Permit(Place{Kind: kind})
	if a.refusal == nil {
		return a
	}
	for _, queue := range queues {
		if err := s.Permit(Place{Kind: kind, Name: queue}); err != nil {
			a.refusal = err
		} else {
			a.allowed[queue] = true
		}
	}
	return a
}

func (a *access) allows(queue string) bool { return a.refusal == nil || a.allowed[queue] }

// nameIfLimited returns the queue after a refusal, so that a place's link opens an allowed list.
// Otherwise it returns "", which stands for all queues.
func (a *access) nameIfLimited(queue string) string {
	if a.refusal == nil {
		return ""
	}
	return queue
}

// withGap takes the places that were allowed, and adds a gap for the others.
func (a *access) withGap(places []Place) []Place {
	if a.refusal == nil {
		return places
	}
	gap := placeTitles[a.kind] + ": " + describeError(a.refusal)
	if len(a.allowed) > 0 {
		gap += " for some queues"
	}
	places = slices.DeleteFunc(places, func(p Place) bool { return p.Matches == 0 && p.isWhole() })
	return append(places, Place{Kind: a.kind, Gap: gap})
}

// permittedScans returns the scans that the user may run, and one gap for all others. It asks
// about each queue, because no list shows the messages of all queues.
func (s Search) permittedScans(scans []*queueScan) (permitted []*queueScan, gaps []Place) {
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
