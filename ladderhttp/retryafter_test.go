package ladderhttp

import (
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var midnight = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

var waits = map[string]time.Duration{
	"30":    30 * time.Second,
	" 030 ": 30 * time.Second,
	"2.0":   2 * time.Second,
	"2.":    2 * time.Second,
	"0.1":   100 * time.Millisecond,
	".5":    500 * time.Millisecond,

	"Sat, 01 Jan 2000 00:01:30 GMT":    90 * time.Second,
	"Saturday, 01-Jan-00 00:01:30 GMT": 90 * time.Second,
	"Sat Jan  1 00:01:30 2000":         90 * time.Second,

	"43201":                         12 * time.Hour,
	"9223372037":                    12 * time.Hour, // too many seconds for a Duration
	strings.Repeat("9", 400):        12 * time.Hour,
	"Fri, 31 Dec 9999 23:59:59 GMT": 12 * time.Hour,

	"":                              0,
	"0":                             0,
	".":                             0,
	"-5":                            0,
	"1h2":                           0,
	"1e3":                           0,
	"NaN":                           0,
	"Inf":                           0,
	"Fri, 31 Dec 1999 23:59:59 GMT": 0,
}

func TestRetryAfter(t *testing.T) {
	t.Parallel()
	for value, want := range waits {
		assert.Equal(t, want, retryAfter(http.Header{"Retry-After": {value}}, midnight), "%q", value)
	}
}

func TestDateIsOnTheServersClock(t *testing.T) {
	t.Parallel()
	header := http.Header{"Retry-After": {"Sat, 01 Jan 2000 00:01:30 GMT"}, "Date": {"Sat, 01 Jan 2000 00:01:00 GMT"}}
	for _, skew := range []time.Duration{-time.Hour, time.Hour} {
		assert.Equal(t, 30*time.Second, retryAfter(header, midnight.Add(skew)))
	}
	header.Set("Date", "today")
	assert.Equal(t, 90*time.Second, retryAfter(header, midnight))
}

func FuzzRetryAfter(f *testing.F) {
	for value := range waits {
		f.Add(value, "Sat, 01 Jan 2000 00:01:00 GMT")
	}
	f.Fuzz(func(t *testing.T, value, date string) {
		wait := retryAfter(http.Header{"Retry-After": {value}, "Date": {date}}, midnight)
		require.GreaterOrEqual(t, wait, time.Duration(0))
		require.LessOrEqual(t, wait, 12*time.Hour)

		seconds, err := strconv.ParseFloat(value, 64)
		hasOnlyDigitsAndPoint := strings.Trim(value, "0123456789.") == ""
		if err == nil && hasOnlyDigitsAndPoint {
			require.InDelta(t, min(seconds, 12*3600), wait.Seconds(), 1e-6)
		}
	})
}
