package ledger

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// correctAccount has one message, which fails when it is due and succeeds at its retry.
func correctAccount() (*account, *record) {
	a := newAccount(&scenario{
		seed: 7, has: featureSet{neighbour: true}, consumer: ladder.ConsumerConfig{Concurrency: 1},
		steps: ladder.FixedSteps{time.Second}, messages: []message{{id: "m000", kind: flaky}},
	})
	at := func(seconds time.Duration) time.Time { return a.began.Add(seconds * time.Second) }
	m := a.record("m000")
	m.published, m.due, m.confirmed, m.sends = at(0), at(1), true, 1
	m.calls = []*call{
		{span: span{at(1), at(2)}, attempt: 1, result: resultError},
		{span: span{at(3), at(4)}, attempt: 2, result: resultHandled},
	}
	m.ends, m.atNeighbour = []string{endHandled}, 1
	return a, m
}

func TestChecks(t *testing.T) {
	type change func(*account, *record)
	copies := func(n int) change {
		return func(_ *account, m *record) { m.ends = make([]string, n) }
	}
	atNeighbour := func(n int) change {
		return func(_ *account, m *record) { m.atNeighbour = n }
	}
	faultAt := func(d time.Duration) change {
		return func(a *account, _ *record) { a.faults = []span{{a.began.Add(d), a.began.Add(d)}} }
	}
	fullQueue := func(a *account, _ *record) { a.has[rejectPublish] = true }
	sentThrice := func(_ *account, m *record) { m.sends = 3 }
	unconfirmed := func(_ *account, m *record) { m.confirmed = false }
	dueLater := func(_ *account, m *record) { m.due = m.due.Add(5 * time.Millisecond) }
	longerStep := func(a *account, _ *record) { a.steps[0] += 5 * time.Millisecond }
	sameAttempt := func(_ *account, m *record) { m.calls[1].attempt = 1 }
	failed := func(a *account, m *record) { a.checkFailure(m, &ladder.Failure{}) }
	leftInQueue := func(a *account, m *record) { a.checkFound(m, workQueue, &ladder.Delivery{}) }
	unavailable := func(_ *account, m *record) { m.calls[0].result = resultUnavailable }
	holds := func(key string, events ...bool) change {
		return func(a *account, _ *record) {
			for _, held := range events {
				a.checkKeyHold(heldKey{key: key}, held)
			}
		}
	}
	// watch adds a message for the bystander, which was due at the beginning.
	watch := func(after time.Duration, ends ...string) change {
		return func(a *account, _ *record) {
			a.watched = []*record{{watched: true, confirmed: true, due: a.began, arrived: a.began.Add(after), ends: ends}}
		}
	}
	stoppedFor := func(d time.Duration) change {
		return func(a *account, m *record) { m.stopped = []span{{a.began, a.began.Add(d)}} }
	}
	killScan := func(duplicates int) change {
		return func(a *account, _ *record) {
			a.killedScans++
			for i := range duplicates {
				a.records[strconv.Itoa(i)] = &record{ends: make([]string, 2)}
			}
		}
	}
	brokerBack := func(a *account, _ *record) { a.brokerBack = a.began.Add(maxLateness) }

	for name, c := range map[string]struct {
		changes []change
		want    problem
	}{
		"correct":                        {},
		"lost":                           {[]change{copies(0)}, lost},
		"lost in a fault":                {[]change{copies(0), faultAt(0)}, lost},
		"lost for the neighbour":         {[]change{atNeighbour(0)}, lost},
		"never confirmed":                {[]change{copies(0), atNeighbour(0), unconfirmed}, ""},
		"early":                          {[]change{dueLater}, early},
		"early retry":                    {[]change{longerStep}, early},
		"early retry in a fault":         {[]change{longerStep, faultAt(0)}, early},
		"duplicate":                      {[]change{copies(2)}, multiplied},
		"duplicate in a fault":           {[]change{copies(2), faultAt(0)}, ""},
		"duplicate long after a fault":   {[]change{copies(2), faultAt(-time.Minute)}, multiplied},
		"multiplied in a fault":          {[]change{copies(6), faultAt(0)}, multiplied},
		"a copy for each refusal":        {[]change{fullQueue, sentThrice, atNeighbour(3)}, ""},
		"more copies than refusals":      {[]change{fullQueue, sentThrice, atNeighbour(4)}, multiplied},
		"copies without a full queue":    {[]change{sentThrice, atNeighbour(3)}, multiplied},
		"copies in the full queue":       {[]change{fullQueue, sentThrice, copies(2)}, multiplied},
		"attempt not counted":            {[]change{sameAttempt}, wrongAttempt},
		"failed with attempts left":      {[]change{failed}, wronglyFailed},
		"left in the queue, not handled": {[]change{copies(0), leftInQueue, copies(1)}, stuck},
		"bystander on time":              {[]change{watch(maxLateness, endHandled)}, ""},
		"bystander late":                 {[]change{watch(2*maxLateness, endHandled)}, late},
		"bystander late by a restart":    {[]change{watch(2*maxLateness, endHandled), brokerBack}, ""},
		"lost for the bystander":         {[]change{watch(0)}, lost},
		"handled after a stop":           {[]change{stoppedFor(time.Second)}, ""},
		"handled while stopped":          {[]change{stoppedFor(2 * time.Second)}, stopIgnored},
		"a killed scan's duplicates":     {[]change{killScan(199), copies(2)}, ""},
		"too many for a killed scan":     {[]change{killScan(200), copies(2)}, multiplied},
		"lost in a killed scan":          {[]change{killScan(0), copies(0)}, lost},
		"a key's hold":                   {[]change{unavailable, holds("", true, false)}, ""},
		"a hold of another key":          {[]change{unavailable, holds("a", true, false)}, wrongHold},
		"a hold that begins twice":       {[]change{unavailable, holds("", true, true, false)}, wrongHold},
		"a hold that never ends":         {[]change{unavailable, holds("", true)}, wrongHold},
	} {
		t.Run(name, func(t *testing.T) {
			a, m := correctAccount()
			for _, change := range c.changes {
				change(a, m)
			}
			a.check()
			if c.want == "" {
				assert.Empty(t, a.violations)
				return
			}
			require.Len(t, a.violations, 1)
			assert.Equal(t, c.want, a.violations[0].problem)
		})
	}
}

func TestReport(t *testing.T) {
	for _, p := range []problem{lost, early} {
		a, m := correctAccount()
		a.note(m.id, "is published")
		a.note("", "r1 is killed")
		a.note("m001", "is replayed")
		a.violate(p, m.id, "the reason")
		a.violate(rateExceeded, "", "the reason")

		failures, warnings := a.report(false)
		require.Len(t, failures, 1)
		assert.Len(t, warnings, 1)
		assert.Regexp(t, "^"+brokertest.LostOrEarly, failures[0])
		for _, part := range []string{"seed 7: neighbour", "make ledger SEED=7 SEEDS=1", "m000 is published", "r1 is killed"} {
			assert.Contains(t, failures[0], part)
		}
		assert.NotContains(t, failures[0], "m001")

		failures, _ = a.report(true)
		assert.Len(t, failures, 2)
	}
}
