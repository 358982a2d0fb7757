package policy

import (
	"encoding/json"
	"fmt"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

// Command returns the shell command that sets a policy.
func Command(vhost string, p management.Policy) string {
	definition, err := json.Marshal(p.Definition)
	if err != nil {
		panic(err) // impossible: its values are strings, or came from JSON
	}
	quote := commandline.Quote
	return fmt.Sprintf("rabbitmqctl set_policy -p %s --priority %d --apply-to %s %s %s %s",
		quote(vhost), p.Priority, p.ApplyTo, quote(p.Name), quote(p.Pattern), quote(string(definition)))
}
