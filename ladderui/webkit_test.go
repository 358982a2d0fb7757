package ladderui_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

// The other tests use Chromium. This one repeats a few of their steps in the engine of Safari.
func TestFaultLongInWebKit(t *testing.T) { //nolint:tparallel // one browser at a time
	t.Parallel()
	t.Run("renewal", overviewRenewsItself)
}

func overviewRenewsItself(t *testing.T) {
	s := newSite(t, nil)
	s.await("", "No problems found")
	page := newWebKit(t)
	page.open(s.server.URL + "/admin/ladder/")
	page.sees("No problems found")
	s.store(queue, 3, func(int, *amqp.Publishing) {})
	page.sees("3 failed")
	assert.NotRegexp(t, "No problems found|out of date", page.text())
}
