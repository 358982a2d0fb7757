package main

import (
	"fmt"

	"github.com/rabbitladder/ladder"
)

// With this file, the service writes notes and checks the origin of each order. The file must
// compile with 9874131 and each later release.
func init() {
	config.Journal = true
	damage = func(d *ladder.Delivery) string {
		if d.Destination == "welcome" || d.Exchange == "amq.topic" && d.RoutingKey == "order.created" && d.UserId != "" {
			return ""
		}
		return fmt.Sprintf(", DAMAGED: exchange %q, key %q, user %q", d.Exchange, d.RoutingKey, d.UserId)
	}
}
