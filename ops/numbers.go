package ops

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"sync/atomic"
	"unicode"
	"unicode/utf8"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

// ErrInsideNumber means that a drop or a stop has left a chosen message, because the Text of a
// [Filter] matches it only inside a longer number, as 17 does in 170 or 17.5. See
// Filter.InsideNumbers.
var ErrInsideNumber = errors.New("ladder: the text matches only inside a longer number")

// A numberGuard lets a [Filter] tell a drop or a stop that it has matched a message only inside a
// longer number. The operation sees only its caller's choose function, so the guard travels in the
// message that this function gets. Messages of other operations have no guard.
//
// The filter still reports the match. Otherwise a function that negates the filter, to spare some
// messages, would spare fewer of them in a drop than in a list.
type numberGuard struct {
	// The embedded Acknowledger lets a guard take that field's place in a ladder.Delivery.
	amqp.Acknowledger
	// isInsideNumber is a closure, so that a program that prints the message reaches no shared state.
	isInsideNumber func() *atomic.Bool
}

func newNumberGuard() *numberGuard {
	var isInsideNumber atomic.Bool // atomic, because the caller can keep and share the message
	return &numberGuard{
		Acknowledger:   wire.RefusingAcknowledger(ladder.ErrSettledByRun),
		isInsideNumber: func() *atomic.Bool { return &isInsideNumber },
	}
}

// guardOf returns the guard of a failed message, or nil.
func guardOf(d *ladder.Delivery) *numberGuard {
	guard, _ := d.Acknowledger.(*numberGuard)
	return guard
}

// check returns an error if a chosen message must stay.
func (g *numberGuard) check(messageID string, chosen bool) error {
	if chosen && g.isInsideNumber().Load() {
		return fmt.Errorf("%w: %s stays", ErrInsideNumber, wire.DescribeMessage(messageID))
	}
	return nil
}

// containsWholeNumbers reports whether text has the needle in a place where neither end of the
// needle cuts a number.
func containsWholeNumbers(text, needle []byte) bool {
	for start := 0; ; start++ {
		i := bytes.Index(text[start:], needle)
		if i < 0 {
			return false
		}
		start += i
		before := text[:start]
		after := text[start+len(needle):]
		cutsAtStart := beginsWithDigit(needle) && endsWithDigit(bytes.TrimSuffix(before, decimalPoint))
		cutsAtEnd := endsWithDigit(needle) && restOfNumber.Match(after)
		if !cutsAtStart && !cutsAtEnd {
			return true
		}
	}
}

var (
	decimalPoint = []byte(".")
	// restOfNumber matches more digits, a fraction or an exponent.
	restOfNumber = regexp.MustCompile(`^(\.|[eE][-+]?)?\p{Nd}`)
)

func beginsWithDigit(text []byte) bool {
	r, _ := utf8.DecodeRune(text)
	return unicode.IsDigit(r)
}

func endsWithDigit(text []byte) bool {
	r, _ := utf8.DecodeLastRune(text)
	return unicode.IsDigit(r)
}
