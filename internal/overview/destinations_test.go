package overview

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops"
)

func TestBindingHint(t *testing.T) {
	t.Parallel()
	report := &ops.Report{Levels: make([]ops.Level, 2), Destinations: []ops.Destination{
		{Key: "#.billing", Destination: "billing"}, {Key: "#.audit.#"}, {Key: "#.shop", Destination: "shop", Target: "gone", ToExchange: true},
	}}
	for _, name := range []string{"mail", "email.welcome", "orders.eu", "orders.ru", "shop.*.paid"} {
		report.Destinations = append(report.Destinations, ops.Destination{Key: "*.*." + name, Destination: name, Target: "mailer"})
	}
	const bound = "(bound)"
	for destination, want := range map[string]string{
		"mail": bound, "shop.7.paid": bound, "sales.billing": bound, "a.audit": bound, "ladder-retry.mailer": bound,
		"mial": "mail", "MAIL": "mail", "email.welcom": "email.welcome", "emial_welcome": "email.welcome",
		"orders.au": "", "sms": "", "": "", "shop.paid": "", "sales.mail": "", "ladder-retry.gone": "",
	} {
		hint := map[string]string{bound: "A queue is bound to it now.", "": "No queue is bound to it."}[want]
		assert.Equal(t, cmp.Or(hint, "No queue is bound to it. Did you mean "+want+"?"), BindingHint(destination, report), destination)
	}
	assert.True(t, IsBound("anything", &ops.Report{}), "without the management API")
}

func TestBindingHintForTheNameOfAQueue(t *testing.T) {
	t.Parallel()
	report := &ops.Report{
		Levels: make([]ops.Level, 2),
		Queues: []ops.ConsumerQueue{{Queue: "idle"}},
		Destinations: []ops.Destination{
			{Key: "#.audit.#", Target: "auditor"},
			{Key: "*.*.events.in", Destination: "events.in", Target: "hub", ToExchange: true},
		},
	}
	for queue, destinations := range map[string][]string{
		"mailer":  {"mail", "ladder-retry.mailer"},
		"shop":    {"order.paid", "order.cancelled", "order.paid"},
		"many":    {"g", "f", "e", "d", "c", "b", "a"},
		"billing": {"billing", "refund"},
		"topics":  {"ladder-retry.topics"},
	} {
		for _, name := range destinations {
			report.Destinations = append(report.Destinations, ops.Destination{Key: "*.*." + name, Destination: name, Target: queue})
		}
	}
	for label, want := range map[string]string{
		"mailer":  "That is a queue, not a destination. It is bound to mail.",
		"shop":    "That is a queue, not a destination. It is bound to order.cancelled, order.paid.",
		"many":    "That is a queue, not a destination. It is bound to a, b, c, d, e and 2 more.",
		"auditor": "That is a queue, not a destination. It is bound to #.audit.#.",
		"topics":  "That is a queue, which is bound to no destination. Add the name to the Destinations of its consumer.",
		"idle":    "That is a queue, which is bound to no destination. Add the name to the Destinations of its consumer.",
		"billing": "A queue is bound to it now.",
		"hub":     "No queue is bound to it.",
	} {
		assert.Equal(t, want, BindingHint(label, report))
	}
}
