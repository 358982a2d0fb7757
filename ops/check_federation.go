package ops

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/policy"
)

var federationKeys = []string{"federation-upstream", "federation-upstream-set"}

// federatedObjects names the objects that one policy federates.
type federatedObjects struct {
	exchanges, queues, failedQueues []string
}

// checkFederation finds policies that federate failed queues or the ladder's objects.
func (d *diagnosis) checkFederation() {
	s := d.snapshot
	found := map[string]*federatedObjects{}
	by := func(title string) *federatedObjects {
		if found[title] == nil {
			found[title] = &federatedObjects{}
		}
		return found[title]
	}
	prefixes := d.objectPrefixes()
	owned := func(name string) bool {
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
	}
	// These internal exchanges are named after the users' exchanges and queues, but are never federated.
	var internal []string
	for _, exchange := range s.Entries.Exchanges {
		internal = append(internal, broker.ExchangesBefore(d.ladder, exchange)...)
	}
	for name := range s.Exchange {
		_, ofQueue := entry.Owner(d.ladder.String(), name)
		isInternal := ofQueue || slices.Contains(internal, name)
		if p := s.ExchangePolicy(name); owned(name) && !isInternal && federates(p) {
			by(p.Title).exchanges = append(by(p.Title).exchanges, name)
		}
	}
	failed := map[string]bool{}
	for _, q := range s.Failed.Queues {
		failed[q.Queue] = true
	}
	for name, q := range s.Queue {
		switch values := slices.Concat(s.PolicyValues(q, federationKeys[0]), s.PolicyValues(q, federationKeys[1])); {
		case len(values) == 0:
		case failed[name]:
			by(values[0].Source).failedQueues = append(by(values[0].Source).failedQueues, name)
		case owned(name):
			by(values[0].Source).queues = append(by(values[0].Source).queues, name)
		}
	}
	for title, f := range found {
		severity, problem := f.describe()
		d.add(severity, PolicyFederation, title, problem, d.federationRemedy(title, f.failedQueues))
	}
}

func federates(p *policy.Policy) bool {
	return p != nil && slices.ContainsFunc(federationKeys, func(key string) bool { return p.Definition[key] != nil })
}

func (f *federatedObjects) describe() (Severity, string) {
	var sentences []string
	say := func(names []string, format string) {
		slices.Sort(names)
		if len(names) > 0 {
			sentences = append(sentences, fmt.Sprintf(format, broker.Abbreviate(names)))
		}
	}
	say(f.exchanges, "It federates the exchanges %s. The upstream's delayed messages and retries are copied here at each hop, and handled several times.")
	say(f.queues, "It federates the queues %s. Reading or moving their messages also takes messages from the upstream broker. Those messages can then be late or early.")
	say(f.failedQueues, "It federates the failed queues %s. Listing, replaying or dropping their messages also takes messages from the upstream broker.")
	if len(f.exchanges)+len(f.queues) > 0 {
		return Error, strings.Join(sentences, " ")
	}
	return Warning, strings.Join(sentences, " ")
}

// objectPrefixes returns the name prefixes of the ladder's objects. A ladder in another library's
// format has two prefixes, because the parking queue and its exchange keep our names.
func (d *diagnosis) objectPrefixes() []string {
	ours := d.ladder.String() + "."
	theirs := d.ladder.DeliveryExchange()
	for !strings.HasPrefix(d.ladder.Level(0), theirs) {
		theirs = theirs[:len(theirs)-1]
	}
	if theirs == ours || theirs == "" {
		return []string{ours}
	}
	return []string{ours, theirs}
}

func (d *diagnosis) federationRemedy(title string, failed []string) string {
	const advice = "Federate only your own exchanges and queues: change the policy's pattern"
	var all []*policy.Policy
	if d.snapshot.Policies.Known() {
		all = d.snapshot.Policies.Regular.All
	}
	i := slices.IndexFunc(all, func(p *policy.Policy) bool { return p.Title == title })
	if i < 0 {
		return advice + " so that it does not match these."
	}
	var except []string
	for _, prefix := range d.objectPrefixes() {
		except = append(except, regexp.QuoteMeta(prefix))
	}
	for _, name := range failed {
		if isFailedQueue(name) {
			except = append(except, ".*"+regexp.QuoteMeta(ladder.FailedQueue(""))+"$")
		} else {
			except = append(except, regexp.QuoteMeta(name)+"$")
		}
	}
	slices.Sort(except)
	return advice + " to " + policy.Except(all[i].Pattern, slices.Compact(except)) + " here, and at each site that has it. Copies that are already waiting will still be delivered."
}
