package route

import "math"

// A Step is one change on the broker: an [Exchange], a [Queue], a [Bind] or an [Unbind]. Steps are
// comparable.
type Step interface{ step() }

// An Exchange step declares an internal exchange.
type Exchange struct {
	Name, Kind string
	Alternate  string // can be ""
	AutoDelete bool
	Transient  bool
}

// A Queue step declares a durable quorum queue that dead-letters each message at once, to the
// exchange of its own name.
//
// The queue empties by a TTL of 0 and not by a length limit of 0, with which a policy's
// reject-publish would make it refuse all messages.
type Queue struct {
	Name       string
	AtMostOnce bool // the queue waits for no confirms
}

// A Bind step adds a binding.
type Bind struct {
	Source, Key, Destination string
	ToExchange               bool
}

// An Unbind step removes a binding, if it exists. If the binding leads to a queue, the step may
// take effect after later steps.
type Unbind Bind

func (Exchange) step() {}
func (Queue) step()    {}
func (Bind) step()     {}
func (Unbind) step()   {}

// Arguments returns the exchange's arguments, or nil if it has none.
func (e Exchange) Arguments() map[string]any {
	if e.Alternate == "" {
		return nil
	}
	return map[string]any{"alternate-exchange": e.Alternate}
}

// Arguments returns the queue's arguments. They can never change, because RabbitMQ refuses to
// declare an existing queue with other arguments.
func (q Queue) Arguments() map[string]any {
	arguments := map[string]any{
		"x-queue-type":           "quorum",
		"x-queue-leader-locator": "balanced",
		"x-delivery-limit":       int64(math.MaxInt32),
		"x-message-ttl":          int64(0),
		"x-dead-letter-exchange": q.Name,
	}
	if q.AtMostOnce {
		arguments["x-dead-letter-strategy"] = "at-most-once" // the default, but a policy could change that
	} else {
		arguments["x-dead-letter-strategy"] = "at-least-once"
		arguments["x-overflow"] = "reject-publish" // with drop-head, RabbitMQ falls back to at-most-once
	}
	return arguments
}

// Objects lists queues, exchanges and bindings as the steps that declare them, in the order in
// which they must be declared.
type Objects []Step

// Exchanges returns the exchanges among the objects.
func (o Objects) Exchanges() []Exchange { return only[Exchange](o) }

// Queues returns the queues among the objects.
func (o Objects) Queues() []Queue { return only[Queue](o) }

// Bindings returns the bindings among the objects.
func (o Objects) Bindings() []Bind { return only[Bind](o) }

// ExchangeNames returns the names of the exchanges among the objects.
func (o Objects) ExchangeNames() (names []string) {
	for _, e := range o.Exchanges() {
		names = append(names, e.Name)
	}
	return names
}

func only[T Step](steps []Step) (found []T) {
	for _, step := range steps {
		if s, ok := step.(T); ok {
			found = append(found, s)
		}
	}
	return found
}
