package sheet

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

// An Origin says where a failed message came from. Listings of failed messages show it.
type Origin struct {
	// Exchange and RoutingKey are empty if the message was published to a destination of the ladder.
	Exchange   string `json:"exchange,omitempty"`
	RoutingKey string `json:"routing_key,omitempty"`
	// User is the publisher's user ID. The ID may come from a signed header. The signature is not
	// checked here, because only consumers have the key that verifies it.
	User   string  `json:"claimed_user,omitempty"`
	Deaths []Death `json:"deaths,omitempty"`
}

// A Death records that a queue has dead-lettered the message.
type Death struct {
	Queue  string `json:"queue"`
	Reason string `json:"reason"`
	Count  int    `json:"count"`
}

// OriginOf returns the origin of a failed message.
func OriginOf(d *ladder.Delivery) Origin {
	stored, _ := wire.ParseOrigin(d.Headers, d.Destination)
	o := Origin{User: cmp.Or(d.UserId, stored.User)}
	if stored.Routed || d.RoutingKey == d.Destination {
		o.Exchange, o.RoutingKey = d.Exchange, d.RoutingKey
	}
	for _, death := range d.Deaths {
		o.Deaths = append(o.Deaths, Death{death.Queue, death.Reason, death.Count})
	}
	return o
}

// Died lists the deaths, such as "billing (expired), shipping (rejected)".
func (o Origin) Died() string {
	all := make([]string, len(o.Deaths))
	for i, death := range o.Deaths {
		all[i] = fmt.Sprintf("%s (%s)", death.Queue, death.Reason)
	}
	return strings.Join(all, ", ")
}

// IsOurs reports whether a header name is reserved for this library.
func IsOurs(header string) bool { return wire.IsReserved(header) }
