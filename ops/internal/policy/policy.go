// Package policy chooses the policy of a queue or exchange as the broker does. It does no I/O.
package policy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/version"
)

// A Policy is a RabbitMQ policy with its compiled pattern.
type Policy struct {
	management.Policy
	Title   string                 // such as "operator policy limits"
	kinds   []string               // the values of Target.Kind that the policy can apply to
	Matches func(name string) bool // nil if only the broker understands the pattern
}

// String returns the title.
func (p *Policy) String() string { return p.Title }

// A Target is an object that can have a policy.
type Target struct {
	Name string
	Kind string // "exchange", or a queue's type
	// ReportedPolicy is the policy that the management API shows for the object. It can be some
	// seconds old, or "".
	ReportedPolicy string
}

// A List has either the policies or the operator policies of a virtual host.
type List struct {
	All    []*Policy // the highest priority first
	index  patternIndex
	mu     sync.Mutex
	chosen map[Target]*Policy
}

// NewList sorts policies by priority. The title is "policy" or "operator policy".
func NewList(title string, policies []management.Policy, brokerVersion string) *List {
	l := &List{chosen: map[Target]*Policy{}}
	unsupported := unsupportedKeys(brokerVersion)
	slices.SortStableFunc(policies, func(a, b management.Policy) int { return cmp.Compare(b.Priority, a.Priority) })
	for i, p := range policies {
		kinds := slices.DeleteFunc(slices.Clone(kindsOf[p.ApplyTo]), func(kind string) bool { return hasAnyKey(p, unsupported[kind]) })
		l.All = append(l.All, &Policy{p, title + " " + p.Name, kinds, compilePattern(p.Pattern)})
		if l.All[i].Matches == nil {
			p.Pattern = "" // any name can match
		}
		l.index.add(i, p.Pattern)
	}
	return l
}

// Of returns the policy that applies to an object, or nil. A nil list has no policies.
func (l *List) Of(target Target) *Policy {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, known := l.chosen[target]; !known {
		l.chosen[target] = l.choose(target)
	}
	return l.chosen[target]
}

// choose follows RabbitMQ: of the policies that match an object's kind and name, the one with the
// highest priority applies. For a tie or an unsupported pattern, it trusts target.ReportedPolicy.
func (l *List) choose(target Target) (chosen *Policy) {
	for _, i := range l.index.candidates(target.Name) {
		p := l.All[i]
		named := p.Name == target.ReportedPolicy
		keepChosen := chosen != nil && (!named || p.Priority < chosen.Priority)
		if keepChosen || !slices.Contains(p.kinds, target.Kind) {
			continue
		}
		matches := named
		if p.Matches != nil {
			matches = p.Matches(target.Name)
		}
		if matches {
			chosen = p
		}
	}
	return chosen
}

var kindsOf = map[string][]string{
	"all":            {"exchange", "classic", "quorum", "stream"},
	"exchanges":      {"exchange"},
	"queues":         {"classic", "quorum", "stream"},
	"classic_queues": {"classic"},
	"quorum_queues":  {"quorum"},
	"streams":        {"stream"},
}

// unsupportedKeys returns, by queue type, the keys that make RabbitMQ skip a whole policy. They are
// from capabilities/0 in the module of each type. An unknown version counts as the latest.
func unsupportedKeys(brokerVersion string) map[string][]string {
	ofClassic := []string{
		"max-priority", "queue-mode", "queue-master-locator",
		"ha-mode", "ha-params", "ha-sync-mode", "ha-promote-on-shutdown", "ha-promote-on-failure",
	}
	ofQuorum := []string{"delivery-limit", "dead-letter-strategy"}
	ofStreams := []string{"max-age", "stream-max-segment-size-bytes", "initial-cluster-size"}
	ofOthers := []string{"selector-fields", "selector-field-max-bytes"}
	if !version.Before(brokerVersion, 3, 12, 7) {
		ofQuorum = append(ofQuorum, "max-in-memory-length", "max-in-memory-bytes", "target-group-size")
	}
	classic := slices.Concat(ofQuorum, ofStreams, ofOthers)
	if version.Before(brokerVersion, 4, 0, 0) {
		classic = append(classic, "queue-leader-locator")
	}
	return map[string][]string{
		"classic": classic,
		"quorum":  slices.Concat(ofClassic, ofStreams, ofOthers),
		"stream": slices.Concat(ofClassic, ofQuorum, ofOthers, []string{
			"expires", "message-ttl", "dead-letter-exchange", "dead-letter-routing-key", "overflow",
			"max-length", "max-in-memory-length", "max-in-memory-bytes",
		}),
	}
}

func hasAnyKey(p management.Policy, keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return p.Definition[key] != nil })
}

// Command returns the shell command that sets a policy.
func Command(vhost string, p management.Policy) string { return command("set_policy", vhost, p) }

// OperatorCommand returns the shell command that sets an operator policy.
func OperatorCommand(vhost string, p management.Policy) string {
	return command("set_operator_policy", vhost, p)
}

func command(verb, vhost string, p management.Policy) string {
	definition, err := json.Marshal(p.Definition)
	if err != nil {
		panic(err) // impossible: its values are strings, or came from JSON
	}
	arguments := suggest.Arguments(suggest.Quote, p.Name, p.Pattern, string(definition))
	return fmt.Sprintf("rabbitmqctl %s %s --priority %d --apply-to %s%s",
		verb, suggest.VHost("-p", vhost), p.Priority, suggest.Word(p.ApplyTo), arguments)
}
