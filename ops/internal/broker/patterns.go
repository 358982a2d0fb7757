package broker

import (
	"regexp"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
)

// ObjectPattern matches the names of all objects of a ladder.
func ObjectPattern(l *ladder.Ladder) string {
	if !FormatOf(l).Prefixed {
		return PublishPattern(l)
	}
	return regexp.QuoteMeta(l.String() + ".")
}

// PublishPattern matches the exchanges and queues that publishers write to or bind.
func PublishPattern(l *ladder.Ladder) string {
	if !FormatOf(l).Prefixed {
		level := strings.TrimRight(l.Level(0), "0")
		return "(" + regexp.QuoteMeta(level) + "[0-9]+$|" + regexp.QuoteMeta(l.DeliveryExchange()) + "$)"
	}
	if len(l.HoldingQueues()) > 0 {
		return ObjectPattern(l) + "(level-|hold-|echo-|delivery$)"
	}
	return ObjectPattern(l) + "(level-|delivery$)"
}

// RosterPattern matches the queues in which consumers that share a limit count each other.
func RosterPattern(l *ladder.Ladder) string {
	return "^" + regexp.QuoteMeta(l.String()+entry.RosterInfix) + "[.-]"
}

// SizePattern matches the number of levels and the unit in an object's name, such as ".25x1s.".
const SizePattern = `\.\d+x\d+(ms|s|m|h)\.`

// AnyPrefix matches names that begin with one of the patterns. An empty list matches no name.
func AnyPrefix(patterns ...string) string {
	switch len(patterns) {
	case 0:
		return MatchNothing
	case 1:
		return "^" + patterns[0]
	}
	return "^(" + strings.Join(patterns, "|") + ")"
}

// MatchNothing matches no name.
const MatchNothing = "^$"

// MaxPatternBytes limits a name filter of the management API, as RabbitMQ does from 4.2.8 on.
const MaxPatternBytes = 1024

// ExactPatterns returns name filters that together match exactly these names. Each has at most
// MaxPatternBytes.
func ExactPatterns(names []string) (patterns []string) {
	const begin, end = "^(", ")$"
	for _, name := range names {
		quoted := regexp.QuoteMeta(strings.ToValidUTF8(name, "\uFFFD"))
		last := len(patterns) - 1
		if last >= 0 && len(patterns[last])+len("|"+quoted) <= MaxPatternBytes {
			patterns[last] = strings.TrimSuffix(patterns[last], end) + "|" + quoted + end
		} else {
			patterns = append(patterns, begin+quoted+end)
		}
	}
	return patterns
}
