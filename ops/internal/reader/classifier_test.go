package reader

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

var began = time.Date(2026, time.March, 1, 12, 0, 0, 0, time.UTC)

// arrivedAt returns a message that says it arrived that long after reading began.
func arrivedAt(sinceStart time.Duration) messageFacts {
	at := began.Add(sinceStart)
	return messageFacts{lastEvent: at, arrived: at}
}

func TestClassifierNamesItsReason(t *testing.T) {
	t.Parallel()
	now := began.Add(time.Minute)
	old := arrivedAt(-time.Second)
	requeued := old
	requeued.redelivered = true
	nothing := func(*classifier) {}
	republish := func(c *classifier) { c.republished[old.fingerprint] = true }
	empty := func(c *classifier) { c.wasEmpty = true }
	skipOne := func(c *classifier) { c.classify(arrivedAt(time.Second), now) }
	for name, test := range map[string]struct {
		before  func(*classifier)
		message messageFacts
		want    verdict
	}{
		"from before the start":        {nothing, old, unsuspected},
		"from after the start":         {nothing, arrivedAt(time.Second), late},
		"from a clock that is ahead":   {nothing, arrivedAt(time.Hour), unsuspected},
		"like a republished one":       {republish, old, lookalike},
		"republished, and late":        {republish, arrivedAt(time.Second), failedAgain},
		"behind a skipped one":         {skipOne, old, beyondLength},
		"requeued behind a skipped":    {skipOne, requeued, unsuspected},
		"new in an empty queue":        {empty, old, afterEmpty},
		"requeued into an empty queue": {empty, requeued, unsuspected},
	} {
		c := newClassifier(began, 1, 0, true)
		test.before(c)
		assert.Equal(t, test.want, c.classify(test.message, now), name)
	}
}

func TestClassifierFillsAGapOnlyIfAClockExplainsIt(t *testing.T) {
	t.Parallel()
	const s = time.Second
	stopped := arrivedAt(30 * s)
	stopped.hasStopTime = true
	notDue := messageFacts{lastEvent: began, arrived: began.Add(time.Hour)}
	for name, test := range map[string]struct {
		skipped              []messageFacts
		atOnce, afterTheWait bool
	}{
		"the number adds up":             {[]messageFacts{arrivedAt(30 * s)}, true, true},
		"it adds up with a stop":         {[]messageFacts{stopped}, false, false},
		"there are too many":             {[]messageFacts{arrivedAt(30 * s), arrivedAt(31 * s)}, false, false},
		"one came right after the start": {[]messageFacts{arrivedAt(s), arrivedAt(31 * s)}, false, true},
		"one is merely not due yet":      {[]messageFacts{arrivedAt(30 * s), notDue}, false, false},
		"a clock is far enough ahead":    {[]messageFacts{arrivedAt(30 * s), arrivedAt(time.Hour)}, true, true},
	} {
		for hasWaited, want := range map[bool]bool{false: test.atOnce, true: test.afterTheWait} {
			c := newClassifier(began, 1, 0, true)
			for _, m := range test.skipped {
				c.classify(m, began.Add(time.Minute))
			}
			again := c.reconsider(hasWaited)
			if want {
				assert.Equal(t, test.skipped[:1], again, name)
			} else {
				assert.Empty(t, again, name)
			}
		}
	}
}

// From RabbitMQ 4.3 on, a newcomer without a priority overtakes old messages with the priority 0.
func TestOldMessageWithThePriorityZeroCanBeOvertaken(t *testing.T) {
	t.Parallel()
	now := time.Now()
	zero := messageFacts{zeroPriority: true}
	for _, hasDefaultPriority := range []bool{true, false} {
		c := newClassifier(now, 2, 0, hasDefaultPriority)
		c.classify(zero, now)
		c.classify(messageFacts{}, now)
		assert.Equal(t, hasDefaultPriority, !c.expectsNoMore())
		assert.Equal(t, hasDefaultPriority, c.classify(zero, now).isOld())
	}
}
