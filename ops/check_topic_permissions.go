package ops

import (
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/policy"
)

// checkTopicPermissions finds users whose topic permissions restrict the levels, but not the
// holding exchanges. Those exchanges need not exist yet, because any publisher may declare them.
func (d *diagnosis) checkTopicPermissions() {
	topics := map[string]map[string]management.TopicPermission{} // by user and exchange
	for _, p := range d.snapshot.Permissions.Topics {
		if topics[p.User] == nil {
			topics[p.User] = map[string]management.TopicPermission{}
		}
		topics[p.User][p.Exchange] = p
	}
	for _, user := range d.snapshot.Permissions.Users {
		d.checkTopicsOfUser(user, topics[user.User])
	}
}

func (d *diagnosis) checkTopicsOfUser(user management.Permission, topics map[string]management.TopicPermission) {
	restriction, isRestricted := d.findRestriction(topics)
	if !isRestricted {
		return
	}
	open := slices.DeleteFunc(d.ladder.HoldingQueues(), func(exchange string) bool {
		p, exists := topics[exchange]
		return exists && (p.Write == restriction.Write || allowsNoKey(p.Write))
	})
	if len(open) == 0 {
		return
	}
	mayWrite := policy.CompilePermission(user.Write)
	if mayWrite == nil {
		d.unchecked = append(d.unchecked, fmt.Sprintf("whether user %s can bypass topic permissions through %s: ladder cannot evaluate the write pattern %s",
			user.User, open[0], user.Write))
		return
	}
	open = slices.DeleteFunc(open, func(exchange string) bool { return !mayWrite(exchange) })
	if len(open) == 0 {
		return
	}
	problem := fmt.Sprintf("A topic permission restricts what this user publishes to %s, but the user may write to %s without the same restriction. "+
		"On RabbitMQ 4.4, the user's delayed messages can reach any destination through the holding queues.", restriction.Exchange, broker.Abbreviate(open))
	remedy := d.bypassRemedy(user, restriction, open[0])
	object := "user " + user.User
	mayBeUsed := d.ladder.Config().MaxHoldingDelay >= 0 || len(d.snapshot.Holding.Queues) > 0
	if d.snapshot.Holding.Supported && mayBeUsed {
		d.add(Warning, TopicPermissionBypassed, object, problem, remedy)
		return
	}
	note := object + ": " + problem + " No holding queues are in use yet. " + commandline.Complete(remedy, d.ladder)
	d.notes = append(d.notes, phrase.Note(TopicPermissionBypassed, note))
}

// findRestriction returns the topic permission that the holding exchanges must repeat. A held
// message has the routing key of a delay of one unit, so the lowest restricted level counts.
func (d *diagnosis) findRestriction(topics map[string]management.TopicPermission) (management.TopicPermission, bool) {
	var exchanges []string
	for k := range d.ladder.Config().Levels {
		exchanges = append(exchanges, d.ladder.Level(k))
	}
	for _, exchange := range append(exchanges, d.ladder.DeliveryExchange()) {
		if p, exists := topics[exchange]; exists && !allowsAllKeys(p.Write) {
			return p, true
		}
	}
	return management.TopicPermission{}, false
}

func allowsAllKeys(pattern string) bool {
	return slices.Contains([]string{".*", "^.*", ".*$", "^.*$", "^", ".", ".+", "^.+", "^.+$"}, pattern)
}

func allowsNoKey(pattern string) bool { return pattern == "" || pattern == broker.MatchNothing }

// bypassRemedy first suggests to take the holding objects out of the user's permissions, because a
// topic permission needs an existing exchange. Consumers keep the other "echo" objects, which they
// need for pauses, a RateLimit and a KeyLimit.
func (d *diagnosis) bypassRemedy(user management.Permission, restriction management.TopicPermission, exchange string) string {
	holdingObjects := []string{broker.ObjectPattern(d.ladder) + `(hold-|echo\.lost$)`}
	withoutHolding := func(pattern string) string {
		if matches := policy.CompilePermission(pattern); matches != nil && !matches(exchange) {
			return pattern
		}
		return policy.Except(pattern, holdingObjects)
	}
	command := func(verb string, arguments ...string) string {
		return "`rabbitmqctl " + verb + " " + suggest.VHost("-p", d.snapshot.VHost) + suggest.Arguments(suggest.Quote, arguments...) + "`"
	}
	exclude := command("set_permissions", user.User, withoutHolding(user.Configure), withoutHolding(user.Write), user.Read)
	repeat := command("set_topic_permissions", user.User, exchange, restriction.Write, restriction.Read)
	return "Keep the user's publishers in the levels with " + exclude + ". Or run `ladder declare` on RabbitMQ 4.4, " +
		"and repeat the topic permission for each holding exchange, as in " + repeat + "."
}
