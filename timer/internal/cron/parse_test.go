package cron

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

func mustParse(tb require.TestingT, expression, zone string) Schedule {
	s, err := Parse(expression, zone)
	require.NoError(tb, err)
	return s
}

var spellings = []struct{ expression, same string }{
	{"@yearly", "0 0 1 1 *"},
	{"@Annually", "0 0 1 1 *"},
	{"@MONTHLY", "0 0 1 * *"},
	{"@weekly", "0 0 * * 0"},
	{" \t@daily\r\n", "0 0 * * *"},
	{"@midnight", "0 0 * * *"},
	{"@hourly", "0 * * * *"},
	{"\n05\t08  *\u00a0* * ", "5 8 * * *"},
	{"*/25 */10 */10 */5 */3", "0,25,50 0,10,20 */31,11,21,31 1,6,11 0,3,6"},
	{"*/60 */24 * */12 */7", "0 0 * 1 0"},
	{"1-3,10-20/5,2 5-5 * * *", "1,2,3,10,15,20 5 * * *"},
	{"0 0 * jan,Mar-MAY,december *", "0 0 * 1,3,4,5,12 *"},
	{"0 0 * JUL,April-10/3 wed", "0 0 * 4,7,10 3"},
	{"0 0 * * Monday-friday/2", "0 0 * * 1,3,5"},
	{"0 0 * * 7", "0 0 * * 0"},
	{"0 0 * * MON-SUN", "0 0 * * 0-6"},
	{"0 0 * * 0-7", "0 0 * * 0-6"},
	{"0 0 * * FRI-SUN", "0 0 * * 0,5,6"},
	{"0 0 * * 5-7", "0 0 * * 0,5,6"},
	{"0 0 * * 5-0", "0 0 * * 0,5,6"},
	{"0 0 * * 7-2", "0 0 * * 0,1,2"},
	{"0 0 * * SUN-SUN,7-7,7-0", "0 0 * * 0"},
	{"0 0 * * MON-SUN/2", "0 0 * * 0,1,3,5"},
	{"0 0 * * *" + strings.Repeat(" ", 991), "@daily"},
}

func TestParseReadsEachSpelling(t *testing.T) {
	for _, test := range spellings {
		require.Equal(t, mustParse(t, test.same, ""), mustParse(t, test.expression, ""), test.expression)
	}
}

const (
	fiveFields = "must have 5 fields (minute, hour, day of month, month, weekday)"
	tooMany    = "; leave out seconds, year and command"
	noQuartz   = ": must be a value, range or step; L, W and # are not supported"
)

var mistakes = []struct{ expression, rule string }{
	{"", fiveFields},
	{" \n", fiveFields},
	{"* * * *", fiveFields + ", not 4"},
	{"0 0 12 * * ?", fiveFields + ", not 6" + tooMany},
	{"0 0 * * * backup --all", fiveFields + ", not 7" + tooMany},
	{"TZ=UTC 0 0 * * *", "must not name a time zone; use Zone"},
	{"CRON_TZ=Europe/Berlin @daily", "must not name a time zone; use Zone"},
	{"@reboot", "@reboot is not supported; a schedule must name times"},
	{"@every 5m", `@every is not supported; use a step, such as "*/5 * * * *"`},
	{"@daily backup", "must have nothing after @daily"},
	{"@often", "must be @yearly, @annually, @monthly, @weekly, @daily, @midnight, @hourly or 5 fields"},
	{"60 * * * *", `minute "60": must be from 0 to 59`},
	{"256 * * * *", `minute "256": must be from 0 to 59`},
	{"+1 * * * *", `minute "+1": must be from 0 to 59`},
	{"-1 * * * *", `minute "-1": must be from 0 to 59`},
	{"1- * * * *", `minute "1-": must be from 0 to 59`},
	{"1-2-3 * * * *", `minute "1-2-3": must be from 0 to 59`},
	{"*-5 * * * *", `minute "*-5": must be from 0 to 59`},
	{"0\x00 * * * *", `minute "0\x00": must be from 0 to 59`},
	{"\xff * * * *", `minute "\xff": must be from 0 to 59`},
	{"0 24 * * *", `hour "24": must be from 0 to 23`},
	{"0 0 1,0 * *", `day of month "0": must be from 1 to 31`},
	{"0 0 32 * *", `day of month "32": must be from 1 to 31`},
	{"0 0 * 13 *", `month "13": must be from 1 to 12, or a name such as FEB`},
	{"0 0 * MON *", `month "MON": must be from 1 to 12, or a name such as FEB`},
	{"0 0 * * 8", `weekday "8": must be from 0 to 7, or a name such as MON`},
	{"0 0 * * Tues", `weekday "Tues": must be from 0 to 7, or a name such as MON`},
	{"0 0 ? * MON", `day of month "?": ? is not supported; use *`},
	{"0 0 L * *", `day of month "L"` + noQuartz},
	{"0 0 L-2 * *", `day of month "L-2"` + noQuartz},
	{"0 0 LW * *", `day of month "LW"` + noQuartz},
	{"0 0 15w * *", `day of month "15w"` + noQuartz},
	{"0 0 * * 5L", `weekday "5L"` + noQuartz},
	{"0 0 * * FRIL", `weekday "FRIL"` + noQuartz},
	{"0 0 * * MON#2", `weekday "MON#2"` + noQuartz},
	{"0 22-2 * * *", `hour "22-2": range must ascend; to wrap around, use 22-23,0-2`},
	{"0 22-0 * * *", `hour "22-0": range must ascend; to wrap around, use 22-23,0-0`},
	{"0 0 * 12-1 *", `month "12-1": range must ascend; to wrap around, use 12-12,1-1`},
	{"0 0 * * FRI-MON", `weekday "FRI-MON": range must ascend; to wrap around, use 5-7,0-1`},
	{"*/0 * * * *", `minute "*/0": step must be from 1 to 60`},
	{"*/90 * * * *", `minute "*/90": step must be from 1 to 60`},
	{"*/ * * * *", `minute "*/": step must be from 1 to 60`},
	{"*/2/2 * * * *", `minute "*/2/2": step must be from 1 to 60`},
	{"0 */25 * * *", `hour "*/25": step must be from 1 to 24`},
	{"0 0 * * */MON", `weekday "*/MON": step must be from 1 to 7`},
	{"5/15 * * * *", `minute "5/15": step must follow * or a range, such as 5-59/15`},
	{"1,,2 * * * *", `minute "1,,2": must have no empty list item`},
	{"0 1, * * *", `hour "1,": must have no empty list item`},
	{"0 0 30 2 *", `day of month "30": never occurs in month "2"`},
	{"0 0 31 APR,JUN */2", `day of month "31": never occurs in month "APR,JUN"`},
}

func TestParseNamesTheRule(t *testing.T) {
	for _, test := range mistakes {
		_, err := Parse(test.expression, "")
		require.EqualError(t, err, fmt.Sprintf("Cron %q: %s", test.expression, test.rule))
	}
}

func TestParseCutsLongValues(t *testing.T) {
	start := `"` + strings.Repeat("ä", maxQuoted) + `"...`

	_, err := Parse(strings.Repeat("ä", 500)+" ", "")
	require.EqualError(t, err, "Cron "+start+": must be at most 1000 bytes")

	_, err = Parse(strings.Repeat("ä", 100)+" * * * *", "")
	require.EqualError(t, err, "Cron "+start+": minute "+start+": must be from 0 to 59")
}

func FuzzParse(f *testing.F) {
	for i, test := range spellings {
		f.Add(test.expression, oddZones[i%len(oddZones)], uint32(i)<<27)
	}
	for _, test := range mistakes {
		f.Add(test.expression, "", uint32(0))
	}
	f.Fuzz(func(t *testing.T, expression, zone string, unix uint32) {
		s, err := Parse(expression, zone)
		if err != nil {
			require.True(t, utf8.ValidString(err.Error()))
			require.False(t, strings.ContainsAny(err.Error(), "\r\n\x00"))
			require.Less(t, len(err.Error()), 3000)
			return
		}
		require.True(t, utf8.ValidString(expression) && utf8.ValidString(zone))
		require.NotContains(t, expression+zone, "\x00")

		after := time.Unix(int64(unix), 0)
		next := s.Next(after)
		require.True(t, next.After(after))
		require.Equal(t, next, s.Next(after.Add(next.Sub(after)/2)))
		require.Equal(t, next, s.Next(next.Add(-1)))
	})
}
