package ops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestReadyMessageDueTime(t *testing.T) {
	t.Parallel()
	now := time.Now()
	const hour = "3600000"
	for name, c := range map[string]struct {
		notBefore  time.Time
		expiration string
		want       time.Duration
		stays      string
	}{
		"header ignored":    {notBefore: now.Add(time.Minute), expiration: hour, want: time.Minute},
		"clock far behind":  {notBefore: now.Add(-2 * time.Hour), expiration: hour, want: time.Hour},
		"short delay":       {notBefore: now.Add(-5 * time.Second), expiration: "30000", want: 30 * time.Second},
		"long delay":        {notBefore: now.Add(-5 * time.Second), expiration: hour, stays: "all of 1h0m0s again"},
		"just due":          {notBefore: now.Add(-time.Millisecond), expiration: hour, stays: "about to leave"},
		"no header":         {expiration: hour, want: time.Hour},
		"impossible header": {notBefore: now.Add(2 * time.Hour), expiration: hour, want: time.Hour},
		"no expiration":     {notBefore: now.Add(time.Hour), want: time.Hour},
		"neither":           {stays: "missing or impossible"},
	} {
		due, err := readyMessageDueTime(now, c.notBefore, c.expiration, time.Minute)
		if c.stays != "" {
			assert.ErrorContains(t, err, c.stays, name)
		} else if assert.NoError(t, err, name) {
			assert.Equal(t, c.want, due.Sub(now), name)
		}
	}
}
