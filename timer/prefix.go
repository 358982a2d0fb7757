package timer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// A call that changes timers or schedules refuses a prefix such as "order:4", which would also
// select "order:42". The error takes the right prefix from real keys, because a guessed separator
// would silently select nothing.

var errNoSeparator = fmt.Errorf("%w: a prefix that ends in a letter or a digit also selects longer names", ErrInvalidKey)

// The advice in errors that cannot show the right prefix.
const (
	adviceForTimers = "end it with the separator that follows it in your keys; " +
		"if they have none, Cancel or Move one timer by its key, or List the timers and change each of them"
	adviceForSchedules = "end it with the separator that follows it in your keys; " +
		"if they have none in common, store each schedule with Repeat, and end each with EndRepeat"
)

// maxKeyLookups limits the queries for the advice in one error. Each query reads one key.
const maxKeyLookups = 50

var errTooManyLookups = errors.New("too many lookups")

// isSeparator reports whether r can end a prefix. A combining mark is part of its letter.
func isSeparator(r rune) bool { return !unicode.In(r, unicode.Letter, unicode.Number, unicode.Mark) }

func endsInSeparator(prefix string) bool {
	last, _ := utf8.DecodeLastRuneInString(prefix)
	return isSeparator(last)
}

func noSeparatorError(prefix, advice string) error {
	return fmt.Errorf("%w: %q: %s", errNoSeparator, prefix, advice)
}

// CheckPrefix returns the error with which CancelAll and MoveAll would refuse a destination or a
// prefix. It uses db only for the advice in that error.
func (internals) CheckPrefix(ctx context.Context, t *Timers, db DB, destination, prefix string) error {
	return t.checkPrefix(ctx, db, destination, prefix)
}

func (t *Timers) checkPrefix(ctx context.Context, db DB, destination, prefix string) error {
	if err := checkSelection(destination, prefix); err != nil {
		return err
	}
	if endsInSeparator(prefix) {
		return nil
	}
	found, err := findSeparators(prefix, []string{destination}, func(destination string, options ListOptions) (string, error) {
		page, err := t.store.TimerPage(ctx, db, destination, options)
		if len(page) == 0 {
			return "", err
		}
		return page[0].Key, err
	})
	if err != nil || len(found.prefixes) == 0 {
		return noSeparatorError(prefix, adviceForTimers)
	}
	return noSeparatorError(prefix, found.advice("Cancel or Move"))
}

// checkSchedulePrefix checks the prefix of a list of schedules. The error suggests a prefix only if
// all keys in the list begin with that prefix.
func checkSchedulePrefix(prefix string, schedules []Recurring) error {
	if prefix == "" || len(prefix) > maxScheduleKeyBytes || !isText(prefix) {
		return fmt.Errorf("%w: %.300q: the prefix must have 1 to %d bytes of %s", ErrInvalidKey, prefix, maxScheduleKeyBytes, textRule)
	}
	if endsInSeparator(prefix) {
		return nil
	}
	if len(schedules) == 0 {
		return noSeparatorError(prefix, adviceForSchedules)
	}
	next, _ := utf8.DecodeRuneInString(strings.TrimPrefix(schedules[0].Key, prefix))
	longer := prefix + string(next)
	lacksLonger := func(r Recurring) bool { return !strings.HasPrefix(r.Key, longer) }
	if !isSeparator(next) || slices.ContainsFunc(schedules, lacksLonger) {
		return noSeparatorError(prefix, adviceForSchedules)
	}
	return noSeparatorError(prefix, "use "+strconv.Quote(longer))
}

// storedSchedulesError refuses a prefix without a separator, with advice from the stored schedules.
func (t *Timers) storedSchedulesError(ctx context.Context, db DB, prefix string) error {
	destinations, err := t.store.UsedDestinations(ctx, db)
	if err != nil {
		return noSeparatorError(prefix, adviceForSchedules)
	}
	found, err := findSeparators(prefix, destinations, func(destination string, options ListOptions) (string, error) {
		page, _, err := t.store.SchedulePage(ctx, db, destination, options)
		if len(page) == 0 {
			return "", err
		}
		return page[0].Key, err
	})
	if err != nil || len(found.prefixes) == 0 {
		return noSeparatorError(prefix, adviceForSchedules)
	}
	return noSeparatorError(prefix, found.advice("EndRepeat"))
}

// separatedKeys describes the stored keys that a refused prefix was probably meant to select.
type separatedKeys struct {
	prefixes []string // the refused prefix with each separator that follows it, quoted
	exactKey string   // the refused prefix, if it is a whole key too
}

// advice says how to select the keys. The argument forOneKey names the methods that take a key.
func (k separatedKeys) advice(forOneKey string) string {
	advice := "use " + strings.Join(slices.Compact(slices.Sorted(slices.Values(k.prefixes))), " or ")
	if k.exactKey != "" {
		advice += fmt.Sprintf(", and %s for the key %q itself", forOneKey, k.exactKey)
	}
	return advice
}

// A keyLookup returns the first key that the options select, or "" if there is none.
type keyLookup func(destination string, options ListOptions) (string, error)

// findSeparators jumps from one character that follows the prefix in the stored keys to the next
// such character, so the number of keys does not matter.
func findSeparators(prefix string, destinations []string, firstKey keyLookup) (found separatedKeys, err error) {
	var after string
	for lookups := 0; len(destinations) > 0; lookups++ {
		if lookups == maxKeyLookups {
			return found, errTooManyLookups
		}
		key, err := firstKey(destinations[0], ListOptions{Prefix: prefix, After: after, Limit: 1})
		if err != nil {
			return found, err
		}
		switch key {
		case "":
			destinations = destinations[1:]
			after = ""
		case prefix:
			found.exactKey = key
			after = key
		default:
			next, _ := utf8.DecodeRuneInString(strings.TrimPrefix(key, prefix))
			if isSeparator(next) {
				found.prefixes = append(found.prefixes, strconv.Quote(prefix+string(next)))
			}
			after = prefix + string(skipFrom(next))
		}
	}
	return found, nil
}

// skipFrom returns the character after r, or after the range of ASCII digits or letters that has r.
func skipFrom(r rune) rune {
	switch {
	case '0' <= r && r <= '9':
		return '9' + 1
	case 'A' <= r && r <= 'Z':
		return 'Z' + 1
	case 'a' <= r && r <= 'z':
		return 'z' + 1
	}
	return r + 1
}
