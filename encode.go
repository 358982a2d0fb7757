package ladder

import (
	"fmt"
	"iter"
	"math"
	"math/bits"
	"strings"
	"time"
	"unicode/utf8"
)

// A Route is where to publish a message so that it gets a certain delay.
type Route struct {
	// Exchange is the exchange to publish to. It belongs to the highest level whose bit is 1. For
	// no delay it is the delivery exchange.
	Exchange string
	// Key is the routing key: one word of 0 or 1 for each level, the highest first, then the
	// destination.
	Key string
	// Units is the delay in units, rounded up. It includes any time that Config.Slack adds.
	Units uint64
}

// Hops returns the number of queues the message waits in, one for each 1 bit of Units.
func (r Route) Hops() int { return bits.OnesCount64(r.Units) }

// Units returns d in whole units, rounded up, so that a message is late by less than a unit rather
// than early. It returns 0 if d is zero or negative. If d is beyond the horizon, the error is a
// [*DelayTooLongError].
func (l *Ladder) Units(d time.Duration) (uint64, error) {
	if d <= 0 {
		return 0, nil
	}
	units := ceilUnits(d, l.config.Unit)
	if units > l.maxUnits() {
		return 0, &DelayTooLongError{Delay: d, Horizon: l.Horizon()}
	}
	return units, nil
}

// UnitsWithin picks the delay between d and d + slack that has the fewest hops, and returns it in
// whole units. In a tie, the shortest delay wins. For 1023 s with 1 s of slack it returns 1024
// units of 1 s, which take one hop. [Ladder.Units] returns 1023, which take ten.
//
// The result is never less than Units(d). The two are equal if slack is zero or negative, or if no
// multiple of the unit lies between d and d + slack. The result never exceeds the horizon, however
// large slack is. UnitsWithin returns the same error as Units, and ignores Config.Slack.
func (l *Ladder) UnitsWithin(d, slack time.Duration) (uint64, error) {
	units, err := l.Units(d)
	if units == 0 || slack <= 0 {
		return units, err
	}
	// The sum of two positive durations fits into a uint64.
	latest := (uint64(d) + uint64(slack)) / uint64(l.config.Unit)
	return fewestBits(units, max(units, min(latest, l.maxUnits()))), nil
}

// fewestBits returns the value in [lo, hi] that has the fewest 1 bits. In a tie, the smallest value
// wins. It requires lo <= hi < 1<<63.
func fewestBits(lo, hi uint64) uint64 {
	// All values in the range share a prefix of bits, so only the suffix can change. If lo's suffix
	// has at most one 1 bit, lo is the answer. Otherwise, round that suffix up to a power of two.
	// The result stays in range, because hi's suffix begins with 1 and lo's begins with 0.
	suffix := lo & (1<<bits.Len64(lo^hi) - 1)
	if suffix&(suffix-1) == 0 {
		return lo
	}
	return lo - suffix + 1<<bits.Len64(suffix)
}

// slack returns how much Config.Slack may add to d. Beyond the horizon, the result can overflow.
func (l *Ladder) slack(d time.Duration) time.Duration {
	if l.config.Slack == 0 {
		return 0
	}
	return time.Duration(math.RoundToEven(l.config.Slack * float64(d)))
}

func (l *Ladder) maxUnits() uint64 { return 1<<l.config.Levels - 1 }

// Route returns where to publish a message with delay d for a destination. It chooses the fewest
// hops that Config.Slack allows, like [Ladder.UnitsWithin]. The error is a [*DelayTooLongError] or
// wraps [ErrInvalidDestination].
//
// A destination is what consumers bind a queue to: any UTF-8 string of 1 to [Ladder.MaxDestination]
// bytes. Dots separate words. A word may be empty, but must not be exactly "*" or "#".
//
// If you publish on your own channel instead of with a [Publisher], avoid three traps:
//
//   - Call [Ladder.Declare] first. If the route's exchange is missing, the broker drops the message
//     and closes the channel.
//   - Leave Expiration empty. Otherwise the message can arrive early.
//   - Never copy received headers unchanged. Before RabbitMQ 4, their x-death can lose the message,
//     or block a level for all services. A CC header can make the message early. Pass on
//     [Delivery.Publishing] of the result of [Ladder.ParseDelivery], which has neither.
func (l *Ladder) Route(d time.Duration, destination string) (Route, error) {
	slack, err := l.checkRoute(d, destination)
	if err != nil {
		return Route{}, err
	}
	units, err := l.UnitsWithin(d, slack)
	return l.route(units, destination), err
}

// checkRoute validates the arguments of Route, and returns the slack for d.
func (l *Ladder) checkRoute(d time.Duration, destination string) (slack time.Duration, err error) {
	if _, err := l.Units(d); err != nil {
		return 0, err
	}
	return l.slack(d), l.checkDestination(destination)
}

func (l *Ladder) route(units uint64, destination string) Route {
	var buf [maxShortString]byte
	return Route{
		Exchange: l.firstExchange(units),
		Key:      string(l.AppendKey(buf[:0], units, destination)),
		Units:    units,
	}
}

// firstExchange returns the exchange of the highest level whose bit is 1. Messages enter there,
// because a publish to the top level can take twenty times as long.
func (l *Ladder) firstExchange(units uint64) string {
	if units == 0 {
		return l.delivery
	}
	return l.levels[bits.Len64(units)-1]
}

// AppendKey encodes units and destination as a routing key, appends the key to dst, and returns the
// extended buffer. Unlike [Ladder.Route], it does not check the destination. It panics if units is
// beyond the horizon. [Ladder.Units] never returns such a value.
func (l *Ladder) AppendKey(dst []byte, units uint64, destination string) []byte {
	if units > l.maxUnits() {
		panic(fmt.Sprintf("ladder: AppendKey: %d units are beyond the horizon of %d", units, l.maxUnits()))
	}
	shift := l.config.Levels
	for ; shift%4 != 0; shift-- {
		dst = append(dst, '0'+byte(units>>(shift-1)&1), '.')
	}
	for ; shift > 0; shift -= 4 {
		dst = append(dst, fourBits[units>>(shift-4)&0xf][:]...)
	}
	return append(dst, destination...)
}

// fourBits maps 0 to 15 to their text, such as "0.1.0.1." for 5. It is faster than a loop per bit.
var fourBits = func() (words [16][8]byte) {
	for four := range words {
		for i := range 4 {
			words[four][2*i] = '0' + byte(four>>(3-i)&1)
			words[four][2*i+1] = '.'
		}
	}
	return words
}()

// ParseKey is the inverse of [Ladder.Route]: it splits a routing key into the delay in units and
// the destination. It reads exactly one bit per level, so the destination can contain dots and
// digits. For a key that this ladder does not produce, the error wraps [ErrInvalidKey]. If the
// destination is at fault, the error also wraps [ErrInvalidDestination].
func (l *Ladder) ParseKey(key string) (units uint64, destination string, err error) {
	n := 2 * l.config.Levels
	if len(key) < n {
		return 0, "", fmt.Errorf("%w %.80q: shorter than the %d bits of %s", ErrInvalidKey, key, l.config.Levels, l)
	}
	for i := 0; i < n; i += 2 {
		bit := key[i] - '0'
		if bit > 1 || key[i+1] != '.' {
			return 0, "", fmt.Errorf("%w %.80q: word %d is not a bit; %s has %d", ErrInvalidKey, key, i/2+1, l, l.config.Levels)
		}
		units = units<<1 | uint64(bit)
	}
	destination = key[n:]
	if l.format.trimDestination != nil {
		destination = l.format.trimDestination(destination)
	}
	if err := l.checkDestination(destination); err != nil {
		return 0, "", fmt.Errorf("%w %.80q: %w", ErrInvalidKey, key, err)
	}
	return units, destination, nil
}

// Waits iterates over the levels that a message with this delay waits in, the highest first. It
// yields each level and the time spent there. The durations add up to units * Config.Unit. Like
// [Ladder.AppendKey], Waits panics if units is beyond the horizon.
func (l *Ladder) Waits(units uint64) iter.Seq2[int, time.Duration] {
	if units > l.maxUnits() {
		panic(fmt.Sprintf("ladder: Waits: %d units are beyond the horizon of %d", units, l.maxUnits()))
	}
	return func(yield func(level int, wait time.Duration) bool) {
		for rest := units; rest != 0; {
			level := bits.Len64(rest) - 1
			if !yield(level, l.levelTTL(level)) {
				return
			}
			rest &^= 1 << level
		}
	}
}

func (l *Ladder) levelTTL(level int) time.Duration { return l.config.Unit << level }

func (l *Ladder) checkDestination(destination string) error {
	switch {
	case destination == "":
		return fmt.Errorf("%w: it is empty", ErrInvalidDestination)
	case len(destination) > l.MaxDestination():
		return fmt.Errorf("%w %.40q...: it has %d bytes; a routing key of %s has room for %d",
			ErrInvalidDestination, destination, len(destination), l, l.MaxDestination())
	case isPlain(destination):
		return nil
	case !utf8.ValidString(destination):
		return fmt.Errorf("%w %q: it is not valid UTF-8", ErrInvalidDestination, destination)
	}
	if wildcard := wildcardWord(destination); wildcard != "" {
		return fmt.Errorf("%w %q: the word %q is a wildcard in a binding", ErrInvalidDestination, destination, wildcard)
	}
	return nil
}

// isPlain is a fast check for the usual destination, which is ASCII and has no wildcards.
func isPlain(destination string) bool {
	for i := range len(destination) {
		// '*' and '#' differ in only two bits. With those bits set, one comparison finds both
		// characters. '"' and '+' match too, but the caller's full check then accepts them.
		if c := destination[i]; c >= utf8.RuneSelf || c|('*'^'#') == '*'|'#' {
			return false
		}
	}
	return true
}

// wildcardWord returns the first word of the destination that is a wildcard in a binding, or "".
func wildcardWord(destination string) string {
	for word := range strings.SplitSeq(destination, ".") {
		if word == "*" || word == "#" {
			return word
		}
	}
	return ""
}

// parkingRoute returns a route to the parking queue. Clients cannot publish to that queue's
// exchange, so the message goes to the lowest level with a routing key that has no bits. No binding
// matches, and the level's alternate exchange parks the message.
func (l *Ladder) parkingRoute(destination string) (exchange, key string, err error) {
	words := strings.Split(destination, ".")
	last := l.config.Levels - 1
	if last < len(words) && (words[last] == "0" || words[last] == "1") {
		return "", "", fmt.Errorf("%w %q: %s would take word %d for a bit, and not park the message", ErrInvalidDestination, destination, l, last+1)
	}
	return l.levels[0], destination, nil
}
