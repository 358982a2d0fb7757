package commandline

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// ParseTime parses a time as people type it: "2026-12-24 09:00", "24.12.2026 9:00 pm", RFC 3339. A
// date alone is the start of that day. A trailing offset, such as Z, +01:00 or GMT+1, overrides the
// given zone. It is an error if the time is skipped or repeated when the zone's clocks change.
func ParseTime(text string, zone *time.Location) (time.Time, error) {
	civil, err := scanTime(text, zone)
	if err != nil {
		return time.Time{}, err
	}
	return civil.instant()
}

// ParsePeriod parses the bounds of the half-open period [from, to). A bound is a time in a form
// that [ParseTime] accepts, "now", a duration such as "2h", which means two hours ago, or a time of
// day such as "18:06", which means today and must not be later than now. An empty bound means no
// limit. If the upper bound is a date without a time, the period includes that whole day.
func ParsePeriod(since, until string, zone *time.Location, now time.Time) (from, to time.Time, err error) {
	return parsePeriod(since, until, zone, now, false)
}

// ParseComingPeriod is like [ParsePeriod], but "2h" is in the future. "2h ago" is in the past. A
// time of day can be earlier or later than now.
func ParseComingPeriod(since, until string, zone *time.Location, now time.Time) (from, to time.Time, err error) {
	return parsePeriod(since, until, zone, now, true)
}

func parsePeriod(since, until string, zone *time.Location, now time.Time, future bool) (from, to time.Time, err error) {
	if from, err = parseBound(since, zone, now, future, false); err != nil {
		return time.Time{}, time.Time{}, fmt.Errorf("since %w", err)
	}
	if to, err = parseBound(until, zone, now, future, true); err != nil {
		return time.Time{}, time.Time{}, fmt.Errorf("until %w", err)
	}
	if !from.IsZero() && !to.IsZero() && !to.After(from) {
		return time.Time{}, time.Time{}, fmt.Errorf("until %.100q must be later than since %.100q", until, since)
	}
	return from, to, nil
}

func parseBound(text string, zone *time.Location, now time.Time, future, isEnd bool) (time.Time, error) {
	normalized := normalizeSpace(text)
	switch upper := strings.ToUpper(normalized); {
	case upper == "":
		return time.Time{}, nil
	case upper == "NOW":
		return now, nil
	case timeOfDayStart.MatchString(upper):
		return parseTimeOfDay(text, zone, now, future)
	}
	duration, ago := strings.CutSuffix(normalized, " ago")
	if d, err := ParseDuration(duration); err == nil {
		switch {
		case d < 0 && future:
			return time.Time{}, fmt.Errorf(`%.100q is negative: write "2h ago" for a time in the past`, text)
		case d < 0:
			return time.Time{}, fmt.Errorf("%.100q is negative: write 2h for two hours ago", text)
		case future && !ago:
			return now.Add(d), nil
		}
		return now.Add(-d), nil
	}
	civil, err := scanTime(text, zone)
	if errors.Is(err, errInvalidTime) {
		return time.Time{}, fmt.Errorf("%w, a time of day, now, or a duration such as 2h or 7d", err)
	}
	if err != nil {
		return time.Time{}, err
	}
	if isEnd && civil.dateOnly {
		civil.wall = civil.wall.AddDate(0, 0, 1)
	}
	return civil.instant()
}

// parseTimeOfDay parses a time of today. If the text has an offset, today is the date at that
// offset. Unless future is true, a time after now is an error, because the user may mean yesterday.
func parseTimeOfDay(text string, zone *time.Location, now time.Time, future bool) (time.Time, error) {
	sinceMidnight, zone, err := scanTimeOfDay(strings.ToUpper(normalizeSpace(text)), zone)
	if errors.Is(err, errInvalidTime) {
		return time.Time{}, fmt.Errorf("%.100q is not a time of day such as 18:06, 6:06 pm or 18:06:57 +01:00", text)
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("%.100q %w", text, err)
	}
	now = now.In(zone)
	today := time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, time.UTC)
	at, err := civilTime{text: text, wall: today.Add(sinceMidnight), zone: zone}.instant()
	if err != nil {
		return time.Time{}, err
	}
	if at.After(now) && !future {
		yesterday := at.AddDate(0, 0, -1)
		return time.Time{}, fmt.Errorf("%.100q has not come yet, because it is %s now: add a date, as in %s for yesterday",
			text, now.Format("15:04:05 -07:00"), yesterday.Format(WithOffset))
	}
	return at, nil
}

// scanTimeOfDay parses text that matches timeOfDayStart. It returns the time since midnight, and
// the zone of the text's offset, or else the given zone.
func scanTimeOfDay(text string, zone *time.Location) (time.Duration, *time.Location, error) {
	clock := clockPattern.FindStringSubmatch(" " + text) // the pattern begins with a space
	sinceMidnight, err := scanClock(clock[1], clock[2], clock[3], clock[4], clock[5])
	offset := clock[6]
	if err != nil || offset == "" {
		return sinceMidnight, zone, err
	}
	hasSeconds := clock[3] != ""
	if strings.HasPrefix(offset, "-") && !hasSeconds { // as in 9:00-11:00
		return 0, nil, errors.New("looks like a period: write one time, or put a space before its offset")
	}
	zone, err = scanOffset(strings.TrimSpace(offset), hasSeconds)
	return sinceMidnight, zone, err
}

// normalizeSpace collapses white space, and drops the invisible characters of pasted text.
func normalizeSpace(text string) string {
	return strings.Join(strings.Fields(strings.Map(func(r rune) rune {
		if unicode.Is(unicode.Cf, r) {
			return -1
		}
		return r
	}, text)), " ")
}

const timeExample = "2026-12-24 09:00"

var errInvalidTime = errors.New("is not a time such as " + timeExample)

// These patterns expect text that has passed through normalizeSpace and strings.ToUpper.
var (
	yearFirstDate  = regexp.MustCompile(`^([1-9]\d{3})[-/.](\d\d?)[-/.](\d\d?)(\D.*)?$`)
	dayFirstDate   = regexp.MustCompile(`^(\d\d?)\. ?(\d\d?)\. ?([1-9]\d{3})(\D.*)?$`)
	ambiguousDate  = regexp.MustCompile(`^\d\d?[-/.]\d\d?[-/.]\d{2,4}\b`)
	timeOfDayStart = regexp.MustCompile(`^\d\d?(?::| ?[AP]\.?M)`)
	clockPattern   = regexp.MustCompile(`^(?:T|,? )(\d\d?)(?::(\d\d)(?::(\d\d)(?:[.,](\d+))?)?)?(?: ?([AP])\.?M\.?)?(.*)$`)
	offsetPattern  = regexp.MustCompile(`^(?:Z|UTC|GMT|(?:UTC|GMT)? ?([+-])([01]?\d|2[0-3])(?::?([0-5]\d))?)$`)
)

// A civilTime is a parsed date and time of day, before its zone is applied.
type civilTime struct {
	text     string
	wall     time.Time // the date and time of day, stored as if they were UTC
	zone     *time.Location
	dateOnly bool
}

func scanTime(text string, zone *time.Location) (civilTime, error) {
	date, rest, err := scanDate(strings.ToUpper(normalizeSpace(text)))
	civil := civilTime{text: text, wall: date, zone: zone, dateOnly: true}
	clock := clockPattern.FindStringSubmatch(rest)
	if err == nil && clock != nil {
		var sinceMidnight time.Duration
		sinceMidnight, err = scanClock(clock[1], clock[2], clock[3], clock[4], clock[5])
		civil.wall = date.Add(sinceMidnight)
		civil.dateOnly = false
		rest = clock[6]
	} else if strings.HasPrefix(strings.TrimSpace(rest), "-") {
		err = errInvalidTime // in 2026-12-24-09:00, "-09:00" is probably a mistyped time, not an offset
	}
	if err == nil && rest != "" {
		hasSeconds := len(clock) > 0 && clock[3] != ""
		civil.zone, err = scanOffset(strings.TrimSpace(rest), hasSeconds)
	}
	if err != nil {
		return civilTime{}, fmt.Errorf("%.100q %w", text, err)
	}
	return civil, nil
}

func scanDate(text string) (date time.Time, rest string, err error) {
	found := yearFirstDate.FindStringSubmatch(text)
	if other := dayFirstDate.FindStringSubmatch(text); other != nil {
		found = []string{other[0], other[3], other[2], other[1], other[4]}
	}
	switch {
	case found == nil && ambiguousDate.MatchString(text):
		return date, "", errors.New("is ambiguous: write year, month and day, as in " + timeExample)
	case found == nil:
		return date, "", errInvalidTime
	}
	if date, err = time.Parse("2006-1-2", strings.Join(found[1:4], "-")); err != nil {
		return date, "", errors.New("is not in the calendar: write year, month and day, as in " + timeExample)
	}
	return date, found[4], nil
}

// scanClock returns the time since midnight. meridiem is "A" for AM, "P" for PM, or empty.
func scanClock(hour, minute, second, fraction, meridiem string) (time.Duration, error) {
	h, m, s := atoiOrZero(hour), atoiOrZero(minute), atoiOrZero(second)
	isBareHour := minute == "" && meridiem == ""
	outOfRange := h > 23 || m > 59 || s > 59
	if isBareHour || outOfRange {
		return 0, errInvalidTime
	}
	if meridiem != "" {
		if h < 1 || h > 12 {
			return 0, errInvalidTime
		}
		h %= 12
	}
	if meridiem == "P" {
		h += 12
	}
	seconds := h*3600 + m*60 + s
	nanoseconds := atoiOrZero((fraction + "000000000")[:9])
	return time.Duration(seconds)*time.Second + time.Duration(nanoseconds), nil
}

// scanOffset parses a UTC offset. It rejects offsets below -12:00, because "9:00-17:00" is probably
// meant as a period. It accepts such offsets after a time with seconds, because RFC 3339 does.
func scanOffset(text string, afterSeconds bool) (*time.Location, error) {
	found := offsetPattern.FindStringSubmatch(text)
	if found == nil {
		return nil, fmt.Errorf("%w or %s +01:00", errInvalidTime, timeExample)
	}
	seconds := atoiOrZero(found[2])*3600 + atoiOrZero(found[3])*60
	if seconds == 0 {
		return time.UTC, nil
	}
	if found[1] == "-" {
		seconds = -seconds
	}
	if seconds < -12*3600 && !afterSeconds {
		return nil, errors.New("looks like a period, because no zone has this offset: write one time, as in " + timeExample)
	}
	return time.FixedZone("", seconds), nil
}

func atoiOrZero(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}

// instant converts t to an absolute time. When the clocks change, a time of day can be skipped or
// repeated, and [time.Date] would silently pick an offset. To detect both cases, instant tries the
// UTC offsets of the previous and the next day.
func (t civilTime) instant() (time.Time, error) {
	before, fitsBefore := t.withOffsetAt(t.wall.Add(-day))
	after, fitsAfter := t.withOffsetAt(t.wall.Add(day))
	occursTwice := fitsBefore && fitsAfter && !before.Equal(after)
	switch {
	case occursTwice && !t.dateOnly:
		const layout = "2006-01-02 15:04:05 -07:00"
		return time.Time{}, fmt.Errorf("%.100q occurs twice because the clocks go back: add the offset, as in %s or %s",
			t.text, before.Format(layout), after.Format(layout))
	case fitsBefore:
		return before, nil
	case fitsAfter:
		return after, nil
	case t.dateOnly: // the clocks skip midnight, so the day starts with the change
		start, _ := before.ZoneBounds()
		return start, nil
	}
	return time.Time{}, fmt.Errorf("%.100q does not exist because the clocks go forward: use an earlier or later time", t.text)
}

// withOffsetAt converts t to an absolute time, using the UTC offset of t.zone at the reference
// time. The bool reports whether that offset is also in effect at the resulting time.
func (t civilTime) withOffsetAt(reference time.Time) (result time.Time, fits bool) {
	_, offset := reference.In(t.zone).Zone()
	result = t.wall.Add(-time.Duration(offset) * time.Second).In(t.zone)
	_, actual := result.Zone()
	return result, actual == offset
}

// WithOffset is the layout of times in errors and reports. [ParseTime] reads this layout, and the
// web page converts such times to the reader's zone.
const WithOffset = time.DateTime + " -07:00"
