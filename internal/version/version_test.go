package version_test

import (
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/version"
)

func TestCompare(t *testing.T) {
	t.Parallel()
	for _, older := range []string{"3.10.8", "3.13.7", "4.2.9", "4.3", "4.3.2", "4.3.2+debian.7", "4.3-rc.9"} {
		assert.True(t, version.Before(older, 4, 3, 3), older)
		assert.False(t, version.AtLeast(older, 4, 3, 3), older)
	}
	for _, later := range []string{"4.3.3", "4.3.3-rc.1", "4.3.10", "4.3.3.1", "4.10.0", "4.4", "10.0.0"} {
		assert.False(t, version.Before(later, 4, 3, 3), later)
		assert.True(t, version.AtLeast(later, 4, 3, 3), later)
	}
	for _, unknown := range []string{"", "unknown", "4", "4.", "4.x", "v4.3.3", "-4.3.3", " 4.3.3"} {
		assert.False(t, version.Before(unknown, 4, 3, 3), unknown)
		assert.False(t, version.AtLeast(unknown, 4, 3, 3), unknown)
	}
}

func TestHolds(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]bool{
		"4.4.0": true, "4.4.0-rc.1": true, "4.10.2": true, "5.0.0": true, "4.3.6": false, "3.13.7": false, "": false, "unknown": false,
	} {
		assert.Equal(t, want, version.SupportsDeliveryTime(text), text)
	}
}

func TestMayBreakExchanges(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"4.3.6", "4.3.8", "4.4.0-rc.1", "4.4.0", "4.4.1", "", "unknown"} {
		assert.True(t, version.MayBreakExchanges(text), text)
	}
	for _, text := range []string{"3.10.8", "4.2.9", "4.3.5", "4.3.9", "4.3.10", "4.4.2", "5.0.0"} {
		assert.False(t, version.MayBreakExchanges(text), text)
	}
}

// A regular expression is the slow, obvious way to read a version.
func FuzzVersion(f *testing.F) {
	for _, seed := range []string{"4.3.6", "4.4.0-rc.1", "4.3", "4.3.", "4", "", "99999999999999999999.1"} {
		f.Add(seed)
	}
	form := regexp.MustCompile(`^(\d+)\.(\d+)(?:\.(\d+))?`)
	f.Fuzz(func(t *testing.T, text string) {
		found := form.FindStringSubmatch(text)
		if found == nil {
			require.False(t, version.AtLeast(text, 0, 0, 0) || version.Before(text, 0, 0, 0))
			return
		}
		number := func(i int) int {
			n, _ := strconv.Atoi(found[i])
			return n
		}
		major, minor, patch := number(1), number(2), number(3)
		require.True(t, version.AtLeast(text, major, minor, patch))
		require.False(t, version.Before(text, major, minor, patch))
		if patch < patch+1 {
			require.True(t, version.Before(text, major, minor, patch+1))
		}
	})
}
