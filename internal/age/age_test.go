package age

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

var noon = time.Date(2026, time.March, 1, 12, 0, 0, 0, time.UTC).Local() //nolint:gosmopolitan // as from time.UnixMilli

func at(minutes int) time.Time { return noon.Add(time.Duration(minutes) * time.Minute) }

const tenMinutes = "600000" // as the property Expiration

func TestReceivedFillsInTheFirstDueTime(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ firstDue, notBefore, want time.Time }{
		"no time":                   {want: noon},
		"a timestamp in the past":   {firstDue: at(-5), want: at(-5)},
		"a timestamp in the future": {firstDue: at(5), want: noon},
		"a due time in the future":  {firstDue: at(5), notBefore: at(5), want: at(5)},
	} {
		got := Record{FirstDue: c.firstDue}.Received(noon.Add(time.Microsecond), c.notBefore, "", 0)
		assert.Equal(t, c.want, got.FirstDue, name)
	}
}

func TestExpirationCountsFromTheReceiptUnlessThereIsAMaxAge(t *testing.T) {
	t.Parallel()
	old := Record{FirstDue: at(-60)}
	assert.Equal(t, at(10), old.Received(noon, time.Time{}, tenMinutes, 0).Expires())
	assert.Equal(t, at(-50), old.Received(noon, time.Time{}, tenMinutes, 2*time.Hour).Expires())
	for _, invalid := range []string{"", "soon", "-1", "9999999999999999"} {
		assert.Zero(t, old.Received(noon, time.Time{}, invalid, 0).Expires(), invalid)
	}
}

func TestLimits(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		record Record
		maxAge time.Duration
		end    time.Time
		reason string // from the end on
	}{
		"none":                 {},
		"deadline":             {record: Record{Deadline: at(5)}, end: at(5), reason: "its deadline was 2026-03-01T12:05:00Z"},
		"max age":              {maxAge: time.Hour, end: at(60), reason: "it was first due at 2026-03-01T12:00:00Z, and MaxAge is 1h0m0s"},
		"enforced expiration":  {record: Record{Expiration: at(7), Enforcement: Enforced}, end: at(7), reason: "Expiration ended at 2026-03-01T12:07:00Z"},
		"unstated expiration":  {record: Record{Expiration: at(7)}},
		"unstated, max age":    {record: Record{Expiration: at(7)}, maxAge: time.Hour, end: at(7), reason: "Expiration"},
		"deadline comes first": {record: Record{Deadline: at(5), Expiration: at(7), Enforcement: Enforced}, end: at(5), reason: "deadline"},
		"max age comes first":  {record: Record{Deadline: at(5)}, maxAge: time.Minute, end: at(1), reason: "MaxAge"},
		"waived":               {record: Record{Deadline: at(5), Expiration: at(3), Enforcement: Waived}},
		"waived, max age":      {record: Record{Deadline: at(5), Enforcement: Waived}, maxAge: time.Hour, end: at(60), reason: "MaxAge"},
	} {
		c.record.FirstDue = noon
		limits := c.record.Limits(c.maxAge)
		assert.Equal(t, c.end, limits.End(), name)
		if c.end.IsZero() {
			assert.Empty(t, limits.Passed(at(1000)), name)
			continue
		}
		assert.Empty(t, limits.Passed(c.end.Add(-time.Millisecond)), name)
		assert.Contains(t, limits.Passed(c.end), c.reason, name)
	}
}

func TestBrokerEnforcesThePropertyAndConsumersEnforceItsCopy(t *testing.T) {
	t.Parallel()
	received := Record{}.Received(noon, time.Time{}, tenMinutes, 0)
	assert.Equal(t, at(10), received.Limits(0).End(), "a retry must be back by then")
	assert.Empty(t, received.Limits(0).Passed(at(11)))
	assert.Contains(t, received.ForCopy().Limits(0).Passed(at(11)), "Expiration")
}

func TestCopyDropsAnExpirationThatIsNotBeforeTheDeadline(t *testing.T) {
	t.Parallel()
	for deadline, want := range map[int]time.Time{9: {}, 10: {}, 11: at(10)} {
		received := Record{Deadline: at(deadline)}.Received(noon, time.Time{}, tenMinutes, 0)
		assert.Equal(t, want, received.ForCopy().Expiration, deadline)
	}
}

func TestWithinHalf(t *testing.T) {
	t.Parallel()
	limits := Record{Deadline: at(10)}.Limits(0)
	assert.Equal(t, time.Minute, limits.WithinHalf(noon, time.Minute))
	assert.Equal(t, 5*time.Minute, limits.WithinHalf(noon, time.Hour))
	assert.Equal(t, time.Hour, Limits{}.WithinHalf(noon, time.Hour))
}
