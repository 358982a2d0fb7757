package main

import (
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// The journal's stream always has messages and no consumers, which is no fault.
func TestAlertsAndDashboardIgnoreTheJournal(t *testing.T) {
	t.Parallel()
	ofQueues, byName := regexp.MustCompile(`rabbitmq_queue_\w+\{[^}]*\}`), regexp.MustCompile(`queue=~("[^"]+")`)
	for _, config := range []ladder.Config{{}, {QueueType: ladder.Classic}, {Name: "shop.failed"}, {Format: ladder.FormatCelery}, {Format: ladder.FormatNServiceBusV2}} {
		config.Journal = true
		l, err := ladder.New(config)
		require.NoError(t, err)
		q := &queries{ladder: l, vhost: "/", prefix: "rabbitmq_"}
		expressions := queriesOf(q.dashboard())
		for _, rule := range (&alertRules{queries: q}).buildFile().Groups[0].Rules {
			expressions = append(expressions, rule.Expr)
		}
		selectors := map[string]bool{}
		for _, expression := range expressions {
			for _, selector := range ofQueues.FindAllString(expression, -1) {
				selectors[selector] = true
			}
		}
		require.Greater(t, len(selectors), 20)
		for selector := range selectors {
			found := byName.FindStringSubmatch(selector)
			require.NotNil(t, found, "%s selects all queues", selector)
			pattern, err := strconv.Unquote(found[1])
			require.NoError(t, err)
			if pattern != ".+" { // TestAlertsOfBacklogs shows that the rule skips the journal
				assert.NotRegexp(t, "^(?:"+pattern+")$", l.JournalStream())
			}
		}
	}
}
