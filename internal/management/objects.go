package management

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"time"
)

// These texts say which permissions a request needs. They appear in the error of a refused request.
const (
	needsManagement  = "a user with the tag management and any permission in the virtual host"
	needsMonitoring  = "a user with the tag monitoring"
	needsAdmin       = "a user with the tag administrator before RabbitMQ 4, and then monitoring"
	needsPolicies    = "a user with the tag policymaker, or monitoring, or administrator"
	needsPolicymaker = "a user with the tag policymaker or administrator"
)

// A Definition has the settings of a policy, or the arguments of an object. RabbitMQ writes
// an empty definition as {}, [] or "".
type Definition map[string]any

// UnmarshalJSON accepts all forms of an empty definition.
func (d *Definition) UnmarshalJSON(text []byte) error {
	switch string(text) {
	case "[]", `""`, "null":
		*d = nil
		return nil
	}
	var plain map[string]any
	if err := json.Unmarshal(text, &plain); err != nil {
		return err
	}
	*d = plain
	return nil
}

// A Queue is a queue with its statistics. Pointer fields are nil if the broker reports no value.
// That happens for some seconds after a declaration, and if statistics are off.
type Queue struct {
	Name       string     `json:"name"`
	Type       string     `json:"type"`
	Durable    bool       `json:"durable"`
	AutoDelete bool       `json:"auto_delete"`
	Exclusive  bool       `json:"exclusive"`
	Arguments  Definition `json:"arguments"`
	// Policy and OperatorPolicy are the names of the policies that apply.
	Policy         string `json:"policy"`
	OperatorPolicy string `json:"operator_policy"`
	// Effective is the merged definition of both policies. It is some seconds old.
	Effective Definition `json:"effective_policy_definition"`
	// State is "running" for a healthy queue.
	State          string `json:"state"`
	Messages       *int64 `json:"messages"`
	Ready          *int64 `json:"messages_ready"`
	ReadyBytes     *int64 `json:"message_bytes_ready"`
	Unacknowledged *int64 `json:"messages_unacknowledged"`
	// Delayed is how many messages wait in a quorum queue for their delivery time. They count
	// in Messages, but not in Ready or [Queue.Held]. NextDelayed and LastDelayed are the earliest
	// and the latest delivery time, in Unix milliseconds.
	Delayed     *int64 `json:"messages_delayed"`
	NextDelayed *int64 `json:"next_delayed_at"`
	LastDelayed *int64 `json:"last_delayed_at"`
	// DeadLettering is how many messages a quorum queue's dead-letter worker has yet to pass on.
	// DeadLetteringBytes is their size.
	DeadLettering      *int64 `json:"messages_dlx"`
	DeadLetteringBytes *int64 `json:"message_bytes_dlx"`
	// Reductions is Erlang's measure of the work that the queue's process has done. The number
	// changes whenever the broker refreshes the statistics, even if the queue is idle.
	Reductions int64  `json:"reductions"`
	Consumers  *int64 `json:"consumers"`
	// Subscribers lists the queue's consumers. Only [Client.Queue] fills it in.
	Subscribers []Subscriber `json:"consumer_details"`
	// Leader, Members and Online name the nodes of a quorum queue's replicas.
	Leader  string   `json:"leader"`
	Members []string `json:"members"`
	Online  []string `json:"online"`
	// Node is the node of a classic queue.
	Node string `json:"node"`
	// Head is the timestamp of the next message of a classic queue, in seconds since 1970.
	Head *json.Number `json:"head_message_timestamp"`
}

// Oldest returns the Timestamp property of the message at the head of the queue. The second result
// is false if the queue reports no timestamp.
func (q Queue) Oldest() (time.Time, bool) {
	if q.Head == nil {
		return time.Time{}, false
	}
	seconds, err := q.Head.Int64()
	if err != nil || seconds <= 0 {
		return time.Time{}, false
	}
	return time.Unix(seconds, 0), true
}

// Held returns how many messages are with the queue's dead-letter worker or with consumers. It
// counts missing statistics as 0.
func (q Queue) Held() int64 {
	var held int64
	if q.DeadLettering != nil {
		held = *q.DeadLettering
	}
	if q.Unacknowledged != nil {
		held += *q.Unacknowledged
	}
	return held
}

// A Subscriber is a consumer of a queue.
type Subscriber struct {
	Tag string `json:"consumer_tag"`
	// Channel is a JSON object, but can be an empty array until the channel has statistics.
	Channel any `json:"channel_details"`
}

// Connection returns the name of the consumer's connection, or "" if it is unknown. The name
// includes the client's address.
func (s Subscriber) Connection() string {
	details, _ := s.Channel.(map[string]any)
	name, _ := details["connection_name"].(string)
	return name
}

// Queue returns a queue.
func (c *Client) Queue(ctx context.Context, vhost, name string) (Queue, error) {
	path, err := objectPath("queues", vhost, name)
	if err != nil {
		return Queue{}, err
	}
	return get[Queue](ctx, c, path, needsManagement)
}

// WithoutLeader lists a virtual host's leaderless quorum queues. It needs RabbitMQ 4.1 or later.
func (c *Client) WithoutLeader(ctx context.Context, vhost string) (names []string, err error) {
	path := "/api/health/checks/quorum-queues-without-elected-leaders/vhost/" + url.PathEscape(vhost)
	err = c.do(ctx, http.MethodGet, path, needsMonitoring, nil, nil)
	failed, ok := errors.AsType[*StatusError](err)
	if !ok || failed.Status != http.StatusServiceUnavailable {
		return nil, err
	}
	var answer struct {
		Queues []Queue `json:"queues"`
	}
	if unmarshal(failed.body, &answer) != nil || len(answer.Queues) == 0 {
		return nil, err // the 503 is not from the health check, which would list queues
	}
	for _, q := range answer.Queues {
		names = append(names, q.Name)
	}
	return names, nil
}

// An Exchange is an exchange of the broker.
type Exchange struct {
	Name       string     `json:"name"`
	Type       string     `json:"type"`
	Durable    bool       `json:"durable"`
	AutoDelete bool       `json:"auto_delete"`
	Internal   bool       `json:"internal"`
	Arguments  Definition `json:"arguments"`
	Policy     string     `json:"policy"`
}

// Exchange returns an exchange.
func (c *Client) Exchange(ctx context.Context, vhost, name string) (Exchange, error) {
	path, err := objectPath("exchanges", vhost, name)
	if err != nil {
		return Exchange{}, err
	}
	if !c.mustListExchanges.Load() {
		e, err := get[Exchange](ctx, c, path, needsManagement)
		if failed, ok := errors.AsType[*StatusError](err); !ok || failed.Status != http.StatusInternalServerError {
			return e, err
		}
		// With statistics off, RabbitMQ 3.10.8 answers each request for a single exchange with 500
		// and logs a crash. From now on, search the list of exchanges instead.
		c.mustListExchanges.Store(true)
	}
	found, err := listMatching[Exchange](ctx, c, "/api/exchanges/"+url.PathEscape(vhost), "^"+regexp.QuoteMeta(name)+"$", "disable_stats=true")
	if len(found) == 0 {
		return Exchange{}, cmp.Or(err, fmt.Errorf("exchange %s: %w", name, ErrNotFound))
	}
	return found[0], nil
}

// ExchangeArguments returns the arguments of each exchange whose name matches a regular expression.
func (c *Client) ExchangeArguments(ctx context.Context, vhost, pattern string) (map[string]Definition, error) {
	found, err := listMatching[Exchange](ctx, c, "/api/exchanges/"+url.PathEscape(vhost), pattern, "columns=name,arguments")
	arguments := make(map[string]Definition, len(found))
	for _, e := range found {
		arguments[e.Name] = e.Arguments
	}
	return arguments, err
}

// A Policy is a policy or an operator policy.
type Policy struct {
	Name string `json:"name"`
	// Pattern is a regular expression for names of objects. ApplyTo is the kind of object: "all",
	// "queues", "quorum_queues", "classic_queues", "streams" or "exchanges".
	Pattern string `json:"pattern"`
	ApplyTo string `json:"apply-to"`
	// If several policies match an object, the one with the highest Priority applies. RabbitMQ
	// accepts any number, so a listed priority is rounded down and limited to the range of int.
	Priority   int        `json:"priority"`
	Definition Definition `json:"definition"`
}

// Policies lists a virtual host's policies, the highest priority first.
func (c *Client) Policies(ctx context.Context, vhost string) ([]Policy, error) {
	return c.listPolicies(ctx, "/api/policies/"+url.PathEscape(vhost))
}

// OperatorPolicies lists a virtual host's operator policies, the highest priority first.
func (c *Client) OperatorPolicies(ctx context.Context, vhost string) ([]Policy, error) {
	return c.listPolicies(ctx, "/api/operator-policies/"+url.PathEscape(vhost))
}

// listPolicies sorts before it rounds, so that a priority of 1.7 stays ahead of 1.2.
func (c *Client) listPolicies(ctx context.Context, path string) ([]Policy, error) {
	type listedPolicy struct {
		Policy
		ExactPriority float64 `json:"priority"`
	}
	listed, err := get[[]listedPolicy](ctx, c, path, needsPolicies)
	slices.SortStableFunc(listed, func(a, b listedPolicy) int { return cmp.Compare(b.ExactPriority, a.ExactPriority) })
	const highest = math.MaxInt - 1 // callers add 1 to outrank a policy
	policies := make([]Policy, len(listed))
	for i, p := range listed {
		p.Priority = int(max(math.MinInt, min(Integer(p.ExactPriority), highest)))
		policies[i] = p.Policy
	}
	return policies, err
}

// PutPolicy creates or replaces a policy.
func (c *Client) PutPolicy(ctx context.Context, vhost string, p Policy) error {
	path, err := objectPath("policies", vhost, p.Name)
	if err != nil {
		return err
	}
	return c.do(ctx, http.MethodPut, path, needsPolicymaker, p, nil)
}

// DeletePolicy deletes a policy. If there is no such policy, the error wraps [ErrNotFound].
func (c *Client) DeletePolicy(ctx context.Context, vhost, name string) error {
	path, err := objectPath("policies", vhost, name)
	if err != nil {
		return err
	}
	return c.do(ctx, http.MethodDelete, path, needsPolicymaker, nil, nil)
}
