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

// These are the keys of the arguments that describe a pause. Times are in RFC 3339 format.
const (
	PausedSince = "since" // on the Paused and PauseHint exchanges
	PausedUntil = "until" // on the bindings from both exchanges to the PauseTimer queue
	PausedBy    = "by"    // on the PauseNote exchange
	PausedWhy   = "note"  // on the PauseNote exchange
)

var (
	pausedMarkRegexp   = regexp.MustCompile(`^` + regexp.QuoteMeta(pausedInfix) + idPattern + `$`)
	pausedOrHintRegexp = regexp.MustCompile(`^(.+?)\.(?:level|echo)-paused` + idPattern + `$`)
)

// Paused returns the marker exchange that exists while the queue is paused.
func (n Names) Paused() Mark { return Mark(n.Ladder + pausedInfix + n.id) }

// PauseHint returns a second marker exchange, which is created before [Names.Paused] and deleted
// after it. Consumers poll the hint to keep the broker's log clean. Without configure permission,
// each poll of a missing exchange logs an error. The documented permissions let even restricted
// users configure the hint, because its name contains "echo-".
func (n Names) PauseHint() Mark { return Mark(n.Ladder + hintInfix + n.id) }

// PauseNote names the exchange whose arguments say who has paused the queue, and why.
func (n Names) PauseNote() string { return n.Ladder + ".pause-note" + n.id }

// PauseTimer names the empty queue whose expiry ends a pause.
func (n Names) PauseTimer() string { return n.Ladder + ".pause-timer" + n.id }

// PauseLock names the exclusive queue that serves as a lock for pausing and resuming the queue.
func (n Names) PauseLock() string { return n.Ladder + ".pause-lock" + n.id }

// TimerOfMark returns the [Names.PauseTimer] for a Paused or PauseHint exchange of any ladder.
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

// CanPause reports whether the name of the Paused exchange is short enough to be declared and
// checked in a virtual host.
func (n Names) CanPause(vhost string) bool {
	return len(n.Paused()) <= 255 && CanLookFor(string(n.Paused()), vhost)
}

// CanLookFor reports whether a passive declaration of name is safe. RabbitMQ 4.3.6 truncates a long
// NOT_FOUND text, and closes the connection if the cut falls inside a multi-byte character.
func CanLookFor(name, vhost string) bool {
	return len(name)+len(vhost) <= 200 || !strings.ContainsFunc(name+vhost, func(r rune) bool { return r > unicode.MaxASCII })
}
