package management

import (
	"context"
	"errors"
	"net/url"
	"sync/atomic"
)

// A Binding routes messages from the exchange Source to Destination.
type Binding struct {
	Source      string `json:"source"`
	Destination string `json:"destination"`
	// DestinationType is "queue" or "exchange".
	DestinationType string     `json:"destination_type"`
	Key             string     `json:"routing_key"`
	Arguments       Definition `json:"arguments"`
}

// BindingsFrom lists the bindings whose source is the given exchange.
func (c *Client) BindingsFrom(ctx context.Context, vhost, exchange string) ([]Binding, error) {
	path, err := objectPath("exchanges", vhost, exchange)
	if err != nil {
		return nil, err
	}
	return get[[]Binding](ctx, c, path+"/bindings/source", needsManagement)
}

// BindingsTo lists a queue's bindings, including the binding from the default exchange.
func (c *Client) BindingsTo(ctx context.Context, vhost, queue string) ([]Binding, error) {
	path, err := objectPath("queues", vhost, queue)
	if err != nil {
		return nil, err
	}
	return get[[]Binding](ctx, c, path+"/bindings", needsManagement)
}

// Bindings lists all bindings of a virtual host, including those of the default exchange. The API
// can neither filter nor page them, and 20,000 have 4 MB, so call [Client.MayListBindings] first.
func (c *Client) Bindings(ctx context.Context, vhost string) ([]Binding, error) {
	const columns = "?columns=source,destination,destination_type,routing_key,arguments"
	all, err := get[[]Binding](ctx, c, "/api/bindings/"+url.PathEscape(vhost)+columns, needsManagement)
	hasTimedOut := err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded)
	if len(all) > maxFewBindings || hasTimedOut {
		c.size.avoidsListing.Store(true)
	}
	return all, err
}

// MayListBindings reports whether [Client.Bindings] is likely to be cheap. The API has no total of
// bindings, so the client goes by the totals in the latest overview, and by its earlier listings.
func (c *Client) MayListBindings() bool {
	return c.size.hasFewObjects.Load() && !c.size.avoidsListing.Load()
}

// A brokerSize is what a client has learned about the cost of listing all bindings.
type brokerSize struct {
	hasFewObjects atomic.Bool
	avoidsListing atomic.Bool // a listing was long or slow
}

// These limits describe a small broker. A ladder with 300 consumers' queues has about 1,850 queues
// and exchanges, and 3,100 bindings.
const (
	maxFewObjects  = 2500
	maxFewBindings = 5000
)

// objectTotals counts the objects of all virtual hosts that the user can see.
type objectTotals struct {
	Queues    int `json:"queues"`
	Exchanges int `json:"exchanges"`
}

// areFew is false if the totals are unknown, which shows as a broker without any exchange.
func (t objectTotals) areFew() bool {
	return t.Exchanges > 0 && t.Queues+t.Exchanges <= maxFewObjects
}
