package ops

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestBypassedTopicPermissions(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	off, err := ladder.New(ladder.Config{MaxHoldingDelay: -1})
	require.NoError(t, err)
	on := func(write string, exchanges ...string) (all []management.TopicPermission) {
		for _, exchange := range exchanges {
			all = append(all, management.TopicPermission{User: "shop", Exchange: exchange, Write: write, Read: "news$"})
		}
		return all
	}
	level := on("news$", l.Level(0))
	holding := l.HoldingQueues()
	for name, c := range map[string]struct {
		topics                     []management.TopicPermission
		write                      string
		ladder                     *ladder.Ladder
		isOlder, isDeclared        bool
		findings, notes, unchecked int
	}{
		"a level":               {topics: level, findings: 1},
		"the delivery exchange": {topics: on("news$", l.DeliveryExchange()), findings: 1},
		"a passive publisher":   {topics: level, write: PublisherPermissions(l, true).Write, findings: 1},
		"another exchange":      {topics: on("news$", "events")},
		"only reading":          {topics: on(".*", l.Level(0))},
		"repeated":              {topics: append(on("news$", holding...), level...)},
		"repeated but for one":  {topics: append(on("news$", holding[1:]...), level...), findings: 1},
		"wider":                 {topics: append(on("news$|mail$", holding...), level...), findings: 1},
		"closed":                {topics: append(on("^$", holding...), level...)},
		"may not write":         {topics: level, write: `^ladder\.25x1s\.(level-|delivery$)`},
		"excepted":              {topics: level, write: `^ladder\.25x1s\.(?!hold-|echo)`},
		"another exception":     {topics: level, write: `^ladder\.25x1s\.(?!parking)`, findings: 1},
		"unknown syntax":        {topics: level, write: `(?<!x)ladder`, unchecked: 1},
		"older broker":          {topics: level, isOlder: true, notes: 1},
		"off":                   {topics: level, ladder: off, notes: 1},
		"off, but declared":     {topics: level, ladder: off, isDeclared: true, findings: 1},
	} {
		d := &diagnosis{ladder: cmp.Or(c.ladder, l), snapshot: snapshot.New()}
		d.snapshot.Holding.Supported = !c.isOlder
		if c.isDeclared {
			d.snapshot.Holding.Queues = holding
		}
		d.snapshot.Permissions.Topics = c.topics
		d.snapshot.Permissions.Users = []management.Permission{{User: "admin", Write: ".*"}, {User: "shop", Write: cmp.Or(c.write, ".*")}}
		d.checkTopicPermissions()
		assert.Len(t, d.findings, c.findings, name)
		assert.Len(t, d.notes, c.notes, name)
		assert.Len(t, d.unchecked, c.unchecked, name)
	}
}
