package entry

import (
	"regexp"
	"strings"
	"unicode"
)

const (
	pausedInfix = ".level-paused"
	hintInfix   = ".echo-paused"
)

// The arguments that describe a pause. Times have the format of RFC 3339.
const (
	PausedSince = "since" // of the marks
	PausedUntil = "until" // of their bindings to the timer
	PausedBy    = "by"    // of the note
	PausedWhy   = "note"  // of the note
)

var (
	pausedMarkRegexp   = regexp.MustCompile(`^` + regexp.QuoteMeta(pausedInfix) + idPattern + `$`)
	pausedOrHintRegexp = regexp.MustCompile(`^(.+?)\.(?:level|echo)-paused` + idPattern + `$`)
)

// Paused exists while the queue's consumers must take no messages.
func (n Names) Paused() Mark { return Mark(n.Ladder + pausedInfix + n.id) }

// PauseHint exists whenever [Names.Paused] does: it is set first and cleared last. Passive users have
// configure permission for "echo-", so they can look for it without an error in the broker's log.
func (n Names) PauseHint() Mark { return Mark(n.Ladder + hintInfix + n.id) }

// PauseNote names the exchange whose arguments say who has paused the queue, and why.
func (n Names) PauseNote() string { return n.Ladder + ".pause-note" + n.id }

// PauseTimer names the empty queue whose expiry ends a pause.
func (n Names) PauseTimer() string { return n.Ladder + ".pause-timer" + n.id }

// PauseLock names the exclusive queue that an operator holds while it replaces the timer.
func (n Names) PauseLock() string { return n.Ladder + ".pause-lock" + n.id }

// TimerOfMark returns the [Names.PauseTimer] that belongs to either mark of a pause, in any ladder.
func TimerOfMark(exchange string) (timer string, ok bool) {
	if found := pausedOrHintRegexp.FindStringSubmatch(exchange); found != nil {
		return Names{found[1], found[2]}.PauseTimer(), true
	}
	return "", false
}

// ParsePaused is the inverse of [Names.Paused].
func ParsePaused(ladder, exchange string) (Names, bool) {
	rest, ok := strings.CutPrefix(exchange, ladder)
	if found := pausedMarkRegexp.FindStringSubmatch(rest); ok && found != nil {
		return Names{ladder, found[1]}, true
	}
	return Names{}, false
}

// CanPause reports whether the marks of a pause have names that work in a virtual host.
func (n Names) CanPause(vhost string) bool {
	return len(n.Paused()) <= 255 && CanLookFor(string(n.Paused()), vhost)
}

// CanLookFor reports whether a passive declaration is safe. RabbitMQ 4.3.6 closes the connection if
// it has to cut a character in two to shorten its error.
func CanLookFor(name, vhost string) bool {
	return len(name)+len(vhost) <= 200 || !strings.ContainsFunc(name+vhost, func(r rune) bool { return r > unicode.MaxASCII })
}
