package snapshot

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestParseAge(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"1Y": 365 * day, "2M": 60 * day, "7D": 7 * day, "3h": 3 * time.Hour, "90m": 90 * time.Minute, "5s": 5 * time.Second,
		"": 0, "D": 0, "7": 0, "7d": 0, "-1D": 0, "300Y": 0,
	} {
		assert.Equal(t, want, parseAge(text), text)
	}
}
