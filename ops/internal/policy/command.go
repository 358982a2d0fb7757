package policy

import (
	"encoding/json"
	"fmt"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// Command returns the shell command that sets a policy.
func Command(vhost string, p management.Policy) string {
	definition, err := json.Marshal(p.Definition)
	if err != nil {
		panic(err) // impossible: its values are strings, or came from JSON
	}
	return fmt.Sprintf("rabbitmqctl set_policy %s --priority %d --apply-to %s%s",
		suggest.VHost("-p", vhost), p.Priority, suggest.Word(p.ApplyTo), suggest.Arguments(suggest.Quote, p.Name, p.Pattern, string(definition)))
}
