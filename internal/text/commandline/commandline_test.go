package commandline_test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

func TestComplete(t *testing.T) {
	t.Parallel()
	for want, config := range map[string]ladder.Config{
		"Run `ladder inspect`, then `ladder declare`.":                                                 {},
		"Run `ladder --levels 12 inspect`, then `ladder --levels 12 declare`.":                         {Levels: 12},
		"Run `ladder --format nservicebus-v2 inspect`, then `ladder --format nservicebus-v2 declare`.": {Format: ladder.FormatNServiceBusV2},
		"Run `ladder --format celery --queue-type classic --name shop inspect`, then `ladder --format celery --queue-type classic --name shop declare`.": {
			Format: ladder.FormatCelery, Name: "shop", QueueType: ladder.Classic,
		},
		`Run ` + "`" + `ladder --name 'it'\''s mine' --unit 100ms inspect` + "`, then `" + `ladder --name 'it'\''s mine' --unit 100ms declare` + "`.": {
			Name: "it's mine", Unit: 100 * time.Millisecond,
		},
	} {
		l, err := ladder.New(config)
		require.NoError(t, err)
		assert.Equal(t, want, commandline.Complete("Run `ladder inspect`, then `ladder declare`.", l))
	}
}

func TestDurations(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"42s": 42 * time.Second, "7d": 7 * 24 * time.Hour, "1d12h": 36 * time.Hour, "2w": 14 * 24 * time.Hour, "1.5d": 36 * time.Hour, ".5d": 12 * time.Hour, "1w1d1h1m1s1ms": 193*time.Hour + time.Minute + time.Second + time.Millisecond,
	} {
		d, err := commandline.ParseDuration(text)
		require.NoError(t, err, text)
		assert.Equal(t, want, d, text)
		again, err := commandline.ParseDuration(commandline.InWords(d))
		require.NoError(t, err, text)
		assert.Equal(t, d, again)
	}
	for _, text := range []string{"", "d", "7", "soon", "7dd", "1y", "1.2.5d", "1,5d", "15251w"} {
		_, err := commandline.ParseDuration(text)
		require.Error(t, err, text)
	}
	for d, want := range map[time.Duration]string{
		time.Hour: "1h", 90 * time.Minute: "1h30m", 24 * time.Hour: "1d", 25*time.Hour + time.Second: "1d1h0m1s", 500 * time.Millisecond: "500ms", 0: "0s", -time.Minute: "-1m",
		10 * time.Minute: "10m", 20 * time.Hour: "20h",
	} {
		assert.Equal(t, want, commandline.InWords(d))
	}
}

func TestFromNow(t *testing.T) {
	t.Parallel()
	for d, want := range map[time.Duration]string{
		0: "now", 1400 * time.Millisecond: "in 1s", 3*time.Hour + 2*time.Minute + 10*time.Second: "in 3h2m", 72 * time.Hour: "in 3d",
		-5 * time.Second: "5s ago", -200 * time.Millisecond: "now", -26 * time.Hour: "1d2h ago",
		math.MinInt64: "106751d23h47m ago", // time.Until of the zero time
	} {
		assert.Equal(t, want, commandline.FromNow(d))
	}
}

func TestCompleteExplicitly(t *testing.T) {
	t.Parallel()
	for want, config := range map[string]ladder.Config{
		"`ladder --name ladder --unit 1s --levels 25 --queue-type quorum ui`": {},
		"`ladder --queue-type classic --name shop --levels 3 --unit 1s ui`":   {Name: "shop", Levels: 3, QueueType: ladder.Classic},
		"`ladder --format celery ui`":                                         {Format: ladder.FormatCelery},
	} {
		l, err := ladder.New(config)
		require.NoError(t, err)
		assert.Equal(t, want, commandline.CompleteExplicitly("`ladder ui`", l))
	}
}
