package ladderui

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestDeadLettersAreShownAsTheyAreSelected(t *testing.T) {
	t.Parallel()
	died := time.Unix(1_800_000_000, 0)
	match := func(reason string) (message, bool) {
		return selection{filter: ops.Filter{Since: died, Except: "rejected"}}.matchFailed(&ladder.Delivery{
			Delivery: amqp.Delivery{Timestamp: died.Add(-time.Hour)},
			Deaths:   []ladder.Death{{Queue: "mailer", Reason: reason, Count: 1, Time: died}},
		})
	}
	expired, selected := match("expired")
	assert.True(t, selected)
	assert.Equal(t, died, expired.First)
	assert.Equal(t, died, expired.Last)
	rejected, selected := match("rejected")
	assert.False(t, selected)
	assert.NotEqual(t, expired.Key, rejected.Key, "a button for one must not delete the other")
}
