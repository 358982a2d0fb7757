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
	{"0/15 4/6 2/10 FEB/5 TUE/2", "0,15,30,45 4,10,16,22 2,12,22 2,7,12 2,4,6"},
	{"50-10/10 22-6/2 30-2 NOV-FEB FRI-MON", "50,0,10 22,0,2,4,6 30,31,1,2 11,12,1,2 5,6,0,1"},
	{"0 0 ? * MON", "0 0 * * 1"},
	{"0 0 ? * 0-2", "0 0 * * SUN-TUE"}, // Quartz has no 0
	{"0 0 ? * 1-7", "0 0 * * *"},
	{"0 30 8 1 * ?", "30 8 1 * *"},
	{"0 0/5 * 1/1 * ? *", "*/5 * * * *"},
	{"0 0 12 ? * MON-FRI *", "0 12 * * 1-5"},
	{"TZ=UTC 30 0 2 L * ? *", "30 0 2 L * *"},
	{"0 15 10 ? * FRI#3 *", "15 10 * * 5#3"},
	{"0 0 9 * * * *", "0 9 * * *"},
	{"0 0 9 1 1 *", "0 9 1 JAN *"},
	{"TZ=UTC 0 9 13 * FRI", "0 9 13 * 5"},
	{"0 0 9 * * 1-5", "0 9 * * MON-FRI"},
	{"0 0 l,l-0w * *", "0 0 L-0,LW * *"},
	{"0 0 * * fridayl,monday#2,7L", "0 0 * * 5L,1#2,SUNL"},
	{"TZ=UTC 0 0 * * *", "cron_tz=UTC @daily"},
	{"@EVERY 1.5H", "@every 1h30m"},
	{"@every 2W FROM 2027-01-04t09:00", "@every 14d from 2027-01-04 9:00:00"},
	{"0 0 * * *" + strings.Repeat(" ", 991), "@daily"},
}

func TestParseReadsEachSpelling(t *testing.T) {
	for _, test := range spellings {
		require.Equal(t, mustParse(t, test.same, ""), mustParse(t, test.expression, ""), test.expression)
	}
}

const (
	fiveFields  = "must have 5 fields (minute, hour, day of month, month, weekday), or 6 with the second first"
	inWords     = `; a schedule can't be written in words, but it can be an interval such as "@every 5m"`
	orName      = ", or an English name in full or in three letters, such as "
	characters  = "; a field has only digits, letters and the characters * , - / ? #"
	writeNames  = " in robfig/cron; write the names that you mean"
	inQuartz    = " in Quartz and AWS, where Sunday is 1, but "
	bothOrOne   = " both must match, but in robfig/cron either may; to run on both kinds of day, store two schedules; for the first Monday of a month, write * as the day and MON#1"
	awsYear     = "6 fields begin with a second here, as in Spring, but these end in a year, as in AWS; "
	quartzYear  = "7 fields begin with a second and end in a year, as in Quartz; "
	everyYear   = "leave out the last field, because a schedule runs in every year"
	noYears     = "years are not supported: without that field the schedule runs in every year until EndRepeat, and a single date needs a Timer"
	lastDay     = ": the last day of a month is L, and the day before it is L-1; a range that ends with 31 reaches the end of each month"
	likeEvery   = `must be written like "@every 1h30m", or like "@every 2w from 2027-01-04 09:00"`
	lengths     = ": must be whole seconds, from 1s to 1000w"
	wholeDays   = ": d and w follow the calendar, so they need a whole number and no other unit; write 10d, or for elapsed time 36h"
	firstRun    = ": must be a date from 1970 to 2999, such as 2027-01-04 or 2027-01-04 09:00; it has no offset, because it is read in Zone"
	moveTheZone = "; move it to Zone; if you only delete it, the schedule runs in UTC"
	numbered    = ": must be written with names, such as MON, if a year follows, because 1 is Sunday in Quartz and Monday here"
	sundayIsOne = "; write the weekday as a name, because 1 is Sunday there and Monday here"
)

var mistakes = []struct{ expression, rule string }{
	{"", fiveFields},
	{" \n", fiveFields},
	{"TZ=UTC", fiveFields},
	{"* * * *", fiveFields + ", not 4"},
	{"0 0 * * * backup --all", fiveFields + ", not 7; a schedule has no user, command or comment"},
	{"0 0 * * * backup", `weekday "backup": must be from 0 to 7` + orName + "MON (6 fields begin with a second here, and a schedule has no command)"},
	{"every 5 minutes", fiveFields + ", not 3" + inWords},
	{"5m", fiveFields + ", not 1" + inWords},
	{"Daily", fiveFields + ", not 1" + inWords},
	{"TZ=UTC every day at 9 am", `minute "every": must be from 0 to 59` + inWords},
	{"0 9am 1 JAN ?", `hour "9am": must be from 0 to 23` + inWords},
	{"10 minutes after each full hour on weekdays", fiveFields + ", not 8" + inWords},
	{"rate(5 minutes)", fiveFields + ", not 2" + inWords},
	{"@reboot", "@reboot is not supported, because a schedule must name times"},
	{"@daily 09:00", "must have nothing after @daily; for another time of day, write 5 fields"},
	{"@often", `must be @yearly, @annually, @monthly, @weekly, @daily, @midnight, @hourly, an interval such as "@every 5m", or 5 fields`},

	{"60 * * * *", `minute "60": must be from 0 to 59`},
	{"65536 * * * *", `minute "65536": must be from 0 to 59`},
	{"-1 * * * *", `minute "-1": must be from 0 to 59`},
	{"1- * * * *", `minute "1-": must be from 0 to 59`},
	{"1-2-3 * * * *", `minute "1-2-3": must be from 0 to 59`},
	{"*-5 * * * *", `minute "*-5": must be from 0 to 59`},
	{"+1 * * * *", `minute "+1": must not contain "+"` + characters},
	{"0\x00 * * * *", `minute "0\x00": must not contain "\x00"` + characters},
	{"\xff * * * *", `minute "\xff": must not contain "\xff"` + characters},
	{`"0 9 * * *"`, `minute "\"0": must not contain "\""` + characters},
	{"0 9 * * 1–5", `weekday "1–5": must not contain "\u2013"` + characters},
	{"H/15 * * * *", `minute "H/15": random and hashed values are not supported; choose a number in their place`},
	{"? * * * *", `minute "?": ? must stand alone, and only as the day of month or the weekday`},
	{"0 24 * * *", `hour "24": must be from 0 to 23; midnight is 0, and belongs to the next day`},
	{"0 0-24/2 * * *", `hour "0-24/2": must be from 0 to 23; a range until the end of the day ends with 23`},
	{"0 0 1,0 * *", `day of month "0": must be from 1 to 31`},
	{"0 0 32 * *", `day of month "32": must be from 1 to 31`},
	{"0 0 * 0 *", `month "0": must be from 1 to 12, because January is 1; if you count from 0, write names such as JAN`},
	{"0 0 * 13 *", `month "13": must be from 1 to 12` + orName + "FEB"},
	{"0 0 * MON *", `month "MON": is in the wrong field; the last two are the month and the weekday`},
	{"0 0 * * 8", `weekday "8": must be from 0 to 7` + orName + "MON"},
	{"0 0 * * Tues", `weekday "Tues": must be from 0 to 7` + orName + "MON"},
	{"1,,2 * * * *", `minute "1,,2": must have no empty list item, and no space beside a comma`},
	{"0 9 * * MON, TUE", `month "MON,": must have no empty list item, and no space beside a comma`},

	{"*/0 * * * *", `minute "*/0": step must be from 1 to 60`},
	{"*/ * * * *", `minute "*/": step must be from 1 to 60`},
	{"*/2/2 * * * *", `minute "*/2/2": step must be from 1 to 60`},
	{"0 0 * * */MON", `weekday "*/MON": step must be from 1 to 7`},
	{"*/90 * * * *", `minute "*/90": step must be from 1 to 60, because it starts again in each hour; "@every 90m" runs at that interval on all days, around the clock`},
	{"0 9 * * */14", `weekday "*/14": step must be from 1 to 7, because it starts again in each week; to run every 14 days, write "@every 14d from" and the date and time of the first run`},
	{"0 0 1 */24 *", `month "*/24": step must be from 1 to 12, because it starts again in each year`},

	{"0 0 -1 * *", `day of month "-1"` + lastDay},
	{"0 0 last * *", `day of month "last"` + lastDay},
	{"0 0 29-L * *", `day of month "29-L"` + lastDay},
	{"0 0 L-31 * *", `day of month "L-31": must have a number from 0 to 30 after L-; L-2 is two days before the last day`},
	{"0 0 1-5W * *", `day of month "1-5W": must have a single day before W, such as 15W; for Monday to Friday, use MON-FRI as the weekday`},
	{"0 0 * * L", `weekday "L": must have a weekday before L: FRIL is the last Friday of a month; L alone is SAT in Quartz`},
	{"0 0 * * TUE#L", `weekday "TUE#L": must have a number from 1 to 5 after #; the last one in a month is TUEL`},
	{"0 0 * * MON-FRI#1", `weekday "MON-FRI#1": # must follow a single weekday, such as MON#2; the first working day is 1W as the day of month`},
	{"0 0 30 2 *", `day of month "30": never occurs in month "2"; the last day of a month is L`},
	{"0 0 L-29 2 *", `day of month "L-29": never occurs in month "2"; the last day of a month is L`},
	{"0 0 31 APR,JUN */2", `day of month "31": never occurs in month "APR,JUN"; the last day of a month is L`},
	{"0 0 */31 * MON#2", `weekday "MON#2": never falls on day "*/31"`},

	{"0 9 ? * 2-6", `weekday "2-6": means MON,TUE,WED,THU,FRI` + inQuartz + "TUE,WED,THU,FRI,SAT" + writeNames},
	{"0 15 10 ? * 6#3", `weekday "6#3": means FRI#3` + inQuartz + "SAT#3" + writeNames},
	{"0 15 10 ? * 7L", `weekday "7L": means SATL` + inQuartz + "SUNL" + writeNames},
	{"0 0 9 * * */2", `weekday "*/2": means MON,WED,FRI,SUN in Spring, but TUE,THU,SAT,SUN` + writeNames},
	{"0 9 * * MON/2", `weekday "MON/2": means MON,WED,FRI,SUN in Spring, but MON,WED,FRI` + writeNames},
	{"0 0 9 1-7 * MON", `day of month "1-7" with weekday "MON": in Spring` + bothOrOne},
	{"0 9 L * FRI", `day of month "L" with weekday "FRI": in Spring` + bothOrOne},
	{"TZ=UTC 0 9 */2 * MON", `day of month "*/2" with weekday "MON": in crontab` + bothOrOne},
	{"0 9 * * MON#2,4", `weekday "MON#2,4": a number after the comma can mean a week or a weekday; write each item in full, such as MON#2,MON#4 or MON#2,THU`},
	{"0 9 * * 1-5 *", `"1-5" means months if the 6 fields begin with a second, as in Spring, but weekdays if they end in a year, as in AWS; ` +
		"write months as names, such as JAN, or leave out the year and write weekdays as names, such as MON"},
	{"0 0 9 * * 2 *", `weekday "2"` + numbered},
	{"0 0 9 ? * MON,6L *", `weekday "MON,6L"` + numbered},
	{"0 0 9 ? * MON-6 *", `weekday "MON-6"` + numbered},
	{"0 9 * * * 0 *", `weekday "0"` + numbered},
	{"0 0 25 * * ? *", `hour "25": must be from 0 to 23`},
	{"0 0 9 1-7 * MON *", `day of month "1-7" with weekday "MON": in Spring` + bothOrOne},
	{"0 0 9 ? * 2 2027", quartzYear + noYears + sundayIsOne},
	{"0 0 12 * * ? */2", quartzYear + noYears},
	{"0 0 12 * * ? * *", fiveFields + ", not 8; a schedule has no user, command or comment"},
	{"0 12 * * ? *", awsYear + everyYear},
	{"0 9 ? * 2-6 *", awsYear + everyYear + sundayIsOne},
	{"0 9 1 1 ? 2027", awsYear + noYears},
	{"0 0 12 * * ? 2027-2030", quartzYear + noYears},
	{"0 0 25 * * *", `hour "25": must be from 0 to 23 (6 fields begin with a second here, as in Spring; if the last one is a year, leave it out)`},
	{"0 9 * * * 30", `weekday "30": must be from 0 to 7` + orName + "MON (6 fields begin with a second here, as in Spring; if the last one is the second, as in croniter, move it to the front)"},

	{"0 9 * * * Europe/Paris", `ends in the time zone "Europe/Paris"` + moveTheZone},
	{"@daily europe/paris", `ends in the time zone "europe/paris"` + moveTheZone},
	{"0 9 * * * TZ=Asia/Tokyo", `ends in the time zone "TZ=Asia/Tokyo"` + moveTheZone},
	{"TZ= UTC @daily", "must have a zone directly after TZ="},
	{"TZ=Mars @daily", `Zone "Mars": ` + errZone.Error()},

	{"@every", likeEvery},
	{"@every 2 weeks", likeEvery},
	{"@every 5", `interval "5": must be numbers with the units s, m, h, d or w, such as 45m, 1h30m or 2w`},
	{"@every 500ms", `interval "500ms"` + lengths},
	{"@every 1.5s", `interval "1.5s"` + lengths},
	{"@every -5m", `interval "-5m"` + lengths},
	{"@every 0d", `interval "0d"` + lengths},
	{"@every 1001w", `interval "1001w"` + lengths},
	{"@every 1d12h", `interval "1d12h"` + wholeDays},
	{"@every .5d", `interval ".5d"` + wholeDays},
	{"@every 1M", `interval "1M": the unit M can mean minutes or months; write m for minutes, and for months use 5 fields that name them`},
	{"@every 3mo", `interval "3mo": months and years have no fixed length; use @monthly, @yearly, or 5 fields that name the months`},
	{"@every 1d from 09:00", `from "09:00"` + firstRun},
	{"@every 1d from 2027-02-30", `from "2027-02-30"` + firstRun},
	{"@every 1d from 2027-01-04T09:00:00Z", `from "2027-01-04T09:00:00Z"` + firstRun},
}

func TestParseNamesTheRule(t *testing.T) {
	for _, test := range mistakes {
		_, err := Parse(test.expression, "")
		require.EqualError(t, err, fmt.Sprintf("Cron %q: %s", test.expression, test.rule))
	}
}

func TestPrefixAndZoneMustAgree(t *testing.T) {
	want := mustParse(t, "@daily", "Asia/Tokyo")
	require.Equal(t, want, mustParse(t, "CRON_TZ=Asia/Tokyo @daily", ""))
	require.Equal(t, want, mustParse(t, "CRON_TZ=Asia/Tokyo @daily", "Asia/Tokyo"))

	_, err := Parse("CRON_TZ=Asia/Tokyo @daily", "UTC")
	require.ErrorContains(t, err, `names the zone "Asia/Tokyo", but Zone is "UTC"; give only one of them`)
}

func TestParseCutsLongValues(t *testing.T) {
	start := `"` + strings.Repeat("ä", maxQuoted) + `"...`

	_, err := Parse(strings.Repeat("ä", 500)+" ", "")
	require.EqualError(t, err, "Cron "+start+": must be at most 1000 bytes")

	_, err = Parse(strings.Repeat("ä", 100)+" * * * *", "")
	require.EqualError(t, err, "Cron "+start+": minute "+start+`: must not contain "\u00e4"`+characters)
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
