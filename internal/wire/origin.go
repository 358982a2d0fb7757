package wire

import (
	"math"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// HeaderOrigin is the header that holds an Origin. Stored messages have this name, although it
// lacks the prefix "ladder-".
const HeaderOrigin = "ladder.origin"

// An Origin records facts about a message's first delivery, such as the exchange, the routing key
// and the user. Republishing the message would otherwise lose these facts.
type Origin struct {
	// Destination must match the message's destination, or ParseOrigin ignores the origin as forged
	// or copied from another message. Waiting retries and failed messages can have such an origin,
	// but always have their true destination.
	Destination string
	// Routed is true if the message came from an ordinary exchange, outside any ladder.
	Routed               bool
	Exchange, RoutingKey string
	// CC has the routing keys from the CC header. RabbitMQ does not reveal the BCC keys.
	CC       []string
	Priority uint8
	// User is the original UserId. Trust it only if a Signer accepts the signature in Proof.
	User, Proof string
	Deaths      []Death // the latest first
}

// A Death is a record of x-death.
type Death struct {
	Queue, Reason, Exchange string
	RoutingKeys             []string
	Count                   int
	Time                    time.Time
}

// maxListLength limits the deaths and the CC keys of an Origin, so that its header stays small.
const maxListLength = 16

// SetRoute records the exchange and the routing keys with which a message arrived.
func (o *Origin) SetRoute(exchange, key string, headers amqp.Table) {
	o.Routed = true
	o.Exchange = exchange
	o.RoutingKey = key
	if cc := parseKeys(headers["CC"]); cc != nil {
		o.CC = cc
	}
}

// Keys returns RoutingKey followed by the CC keys, or nil if Routed is false.
func (o *Origin) Keys() []string {
	if !o.Routed {
		return nil
	}
	return append([]string{o.RoutingKey}, o.CC...)
}

func parseKeys(value any) (keys []string) {
	list, _ := value.([]any)
	for _, key := range list[:min(len(list), maxListLength)] {
		if key, ok := shortString(key); ok {
			keys = append(keys, key)
		}
	}
	return keys
}

// Array converts routing keys to an AMQP array.
func Array(keys []string) []any {
	array := make([]any, len(keys))
	for i, key := range keys {
		array[i] = key
	}
	return array
}

// AddDeaths merges newer x-death records into o.Deaths. Like RabbitMQ, it keeps one record for each
// queue and reason.
func (o *Origin) AddDeaths(later []Death) {
	all := slices.Clone(later)
	for _, old := range o.Deaths {
		i := slices.IndexFunc(all, func(d Death) bool { return d.Queue == old.Queue && d.Reason == old.Reason })
		if i < 0 {
			all = append(all, old)
		} else {
			all[i].Count = min(all[i].Count, math.MaxInt32-old.Count) + old.Count
		}
	}
	o.Deaths = all[:min(len(all), maxListLength)]
}

// AddTo stores the origin in headers as HeaderOrigin, unless the origin is empty.
func (o *Origin) AddTo(headers amqp.Table) {
	t := amqp.Table{}
	if o.Routed {
		t["exchange"] = o.Exchange
		t["routing-key"] = o.RoutingKey
	}
	if len(o.CC) > 0 {
		t["cc"] = Array(o.CC)
	}
	if o.Priority > 0 {
		t["priority"] = int64(o.Priority)
	}
	if o.User != "" {
		t["user"] = o.User
		t["proof"] = o.Proof
	}
	if len(o.Deaths) > 0 {
		deaths := make([]any, len(o.Deaths))
		for i, d := range o.Deaths {
			deaths[i] = d.Table()
		}
		t["deaths"] = deaths
	}
	if len(t) > 0 {
		t["destination"] = o.Destination
		headers[HeaderOrigin] = t
	}
}

// ParseOrigin is the inverse of AddTo. It returns false if the message has no origin for this
// destination. It ignores strings that are too long for an AMQP short string.
func ParseOrigin(headers amqp.Table, destination string) (Origin, bool) {
	t, _ := headers[HeaderOrigin].(amqp.Table)
	if named, ok := t["destination"].(string); !ok || named != destination {
		return Origin{Destination: destination}, false
	}
	o := Origin{Destination: destination}
	o.Exchange, _ = shortString(t["exchange"])
	o.RoutingKey, o.Routed = shortString(t["routing-key"])
	o.CC = parseKeys(t["cc"])
	o.User, _ = shortString(t["user"])
	o.Proof, _ = shortString(t["proof"])
	if priority, _ := table.Integer(t["priority"]); priority > 0 && priority <= math.MaxUint8 {
		o.Priority = uint8(priority)
	}
	o.AddDeaths(parseDeaths(t["deaths"]))
	return o, true
}

func shortString(value any) (string, bool) {
	if text, ok := value.(string); ok && len(text) <= table.MaxShortString {
		return text, true
	}
	return "", false
}

// Deaths returns the records of the x-death header, one for each queue that has dead-lettered the
// message, the latest first.
func Deaths(headers amqp.Table) []Death { return parseDeaths(headers["x-death"]) }

func parseDeaths(value any) []Death {
	list, _ := value.([]any)
	var deaths []Death
	for _, element := range list {
		if t, ok := element.(amqp.Table); ok {
			deaths = append(deaths, ParseDeath(t))
		}
	}
	return deaths
}

// DeathIn returns a queue's latest record in the x-death header, if there is one.
func DeathIn(headers amqp.Table, queue string) (Death, bool) {
	list, _ := headers["x-death"].([]any)
	for _, element := range list {
		if t, _ := element.(amqp.Table); t["queue"] == queue {
			return ParseDeath(t), true
		}
	}
	return Death{}, false
}

// ParseDeath is the inverse of [Death.Table].
func ParseDeath(t amqp.Table) Death {
	count, _ := table.Integer(t["count"])
	d := Death{Count: int(min(max(count, 1), math.MaxInt32))}
	d.Queue, _ = shortString(t["queue"])
	d.Reason, _ = shortString(t["reason"])
	d.Exchange, _ = shortString(t["exchange"])
	d.Time, _ = t["time"].(time.Time)
	d.RoutingKeys = parseKeys(t["routing-keys"])
	return d
}

// Table returns d as a record of x-death.
func (d Death) Table() amqp.Table {
	t := amqp.Table{
		"queue":        d.Queue,
		"reason":       d.Reason,
		"exchange":     d.Exchange,
		"routing-keys": Array(d.RoutingKeys),
		"count":        int64(d.Count),
	}
	if !d.Time.IsZero() {
		t["time"] = d.Time
	}
	return t
}

// LastHop returns when a message was last dead-lettered, rounded down to a second.
func LastHop(headers amqp.Table) (last time.Time, ok bool) {
	for _, death := range Deaths(headers) {
		if death.Time.After(last) {
			last, ok = death.Time, true
		}
	}
	return last, ok
}
