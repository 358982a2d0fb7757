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
	"Sat, 01 Jan 2000 00:01:30 UTC":    90 * time.Second,
	"Sat, 1 Jan 2000 00:01:30 GMT":     90 * time.Second,
	"Sat, 01 Jan 2000 00:01:30 +0000":  90 * time.Second,
	"Fri, 31 Dec 1999 16:01:30 -0800":  90 * time.Second,
	"2000-01-01T00:01:30Z":             90 * time.Second,
	"2000-01-01T01:00:01.5+01:00":      1500 * time.Millisecond,

	"946684802":    2 * time.Second, // midnight is the Unix time 946684800
	"946684802.5":  2500 * time.Millisecond,
	"946684802500": 2500 * time.Millisecond,
	"946684799":    0,
	"946684799000": 0,
	"946771200":    12 * time.Hour,
	"99999999":     12 * time.Hour, // as a Unix time, it would be long past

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
	"Sat, 01 Jan 2000 00:01:30 CST": 0, // several zones have this name
	"2000-01-01T00:01:30":           0,
}

func TestRetryAfter(t *testing.T) {
	t.Parallel()
	for value, want := range waits {
		assert.Equal(t, want, retryAfter(http.Header{"Retry-After": {value}}, midnight), "%q", value)
	}
}

func TestTimeIsOnTheServersClock(t *testing.T) {
	t.Parallel()
	for _, value := range []string{"Sat, 01 Jan 2000 00:01:30 GMT", "2000-01-01T00:01:30Z", "946684890"} {
		for _, date := range []string{"Sat, 01 Jan 2000 00:01:00 GMT", "Sat, 01 Jan 2000 00:01:00 UTC"} {
			header := http.Header{"Retry-After": {value}, "Date": {date}}
			for _, skew := range []time.Duration{-time.Hour, time.Hour} {
				assert.Equal(t, 30*time.Second, retryAfter(header, midnight.Add(skew)), header)
			}
		}
		assert.Equal(t, 90*time.Second, retryAfter(http.Header{"Retry-After": {value}, "Date": {"today"}}, midnight), value)
	}
}

// A device without a clock starts in 1970, where each small number is also a Unix time.
func TestSecondsNeedNoClock(t *testing.T) {
	t.Parallel()
	header := http.Header{"Retry-After": {"30"}, "Date": {"Thu, 01 Jan 1970 00:10:00 GMT"}}
	assert.Equal(t, 30*time.Second, retryAfter(header, midnight))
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
		if err == nil && hasOnlyDigitsAndPoint && seconds <= 12*3600 {
			require.InDelta(t, seconds, wait.Seconds(), 1e-6)
		}
	})
}
