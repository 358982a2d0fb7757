// Package route decides how a queue gets its messages from a ladder's delivery exchange. It lists
// the objects of each route, and the bindings to add and remove for it. It does no I/O.
//
// A level waits until each queue confirms a message, so a queue that is full, down or deleted can
// stop the level. Only a delayed message comes from a level, and the routing key of an undelayed
// message is all zeros. An exchange for each queue therefore tells the two apart:
//
//	delivery --*.….*.destination--> splitter --0.….0.destination--> the queue
//	                                splitter --alternate exchange--> input --> entry queue --> the queue
//
// The splitter is auto-delete, and is bound to nothing but the queue, apart from a brief [Guard].
// The broker deletes it with the queue, together with the queue's destinations. That is why the
// entry queue needs the input.
//
// A short-lived queue would leave its entry queue behind. Such queues share one that waits for no
// confirms. In place of a splitter, each has a presence exchange, which also goes away with it:
//
//	delivery --*.….*.destination--> presence --alternate exchange--> shared input --> shared entry queue
//	shared entry queue --dead-letters at most once--> output --*.….*.destination--> the queue
//
// Undelayed messages take this way too. With Khepri, the short-lived queues of a killed node stay
// bound until that node returns, and would make each publish to their destinations fail.
//
// One presence exchange for each destination would not do: the last subscriber to leave could
// delete it under one that is joining, whose channel the broker would then close.
package route

// A Route is a way from the delivery exchange to a queue.
type Route int

const (
	// None means that the queue's route is refused, and that any other would double its messages.
	None Route = iota
	// Direct binds the queue to the delivery exchange.
	Direct
	// Shared leads all messages through the shared entry queue.
	Shared
	// Split leads delayed messages through the queue's entry queue.
	Split
	// Isolated leads all messages through the splitter and the entry queue.
	Isolated
	// EntryOnly binds the entry queue of an isolated queue to the delivery exchange, because the
	// broker refuses the splitter.
	EntryOnly
)

// HasSplitter reports whether the route passes through the queue's splitter.
func (r Route) HasSplitter() bool { return r == Split || r == Isolated }

// UsesEntry reports whether the route passes through the queue's own entry queue.
func (r Route) UsesEntry() bool { return r.HasSplitter() || r == EntryOnly }

// A Kind says which route suits a queue that has none yet.
type Kind int

const (
	// Permanent queues get a splitter.
	Permanent Kind = iota
	// Temporary queues are bound directly, because each would leave an entry queue behind.
	Temporary
	// ShortLived queues use the shared entry queue.
	ShortLived
)

// Marks says which of a queue's exchanges exist.
type Marks struct{ Splitter, Presence, Isolated bool }

// Refusals says which objects the broker refuses to declare, for lack of permission or over a limit.
type Refusals struct{ Entry, Splitter, Shared bool }

// Facts are all that a queue's route depends on.
type Facts struct {
	Kind    Kind
	Marks   Marks
	Refused Refusals
}

// Route returns the route that the queue's destinations must take.
func (f Facts) Route() Route {
	wantsSplitter := f.Kind == Permanent || f.Marks.Splitter || f.Marks.Isolated
	getsSplitter := wantsSplitter && !f.splitterRefused()
	switch {
	case getsSplitter && f.Marks.Isolated:
		return Isolated
	case getsSplitter:
		return Split
	case f.Marks.Splitter:
		return None
	case f.Marks.Isolated:
		return EntryOnly
	case f.mayBeShared() && !f.Refused.Shared:
		return Shared
	case f.Marks.Presence:
		return None
	}
	return Direct
}

// Relevant says which marks can change the route or its plan. The others are not worth a
// check, because the broker logs an error for each wrong guess.
func (f Facts) Relevant() Marks {
	return Marks{
		Splitter: f.Kind != Permanent || f.splitterRefused(),
		Presence: f.Kind != ShortLived || f.Refused.Shared,
		Isolated: true,
	}
}

func (f Facts) splitterRefused() bool { return f.Refused.Entry || f.Refused.Splitter }

func (f Facts) mayBeShared() bool { return f.Kind == ShortLived || f.Marks.Presence }
