// Package phrase writes and reads the phrases that stand in for fields which public or stored types
// lack. Each reader stands beside its writer, so that nobody rewords one without the other.
//
// Journals and failed messages store the phrases about keys, so their wording must stay. Scripts
// read the others in the JSON of a report.
package phrase

import (
	"strconv"
	"strings"
)

// The Object of a finding begins with its kind.
const (
	queuePrefix    = "queue "
	exchangePrefix = "exchange "
	ladderPrefix   = "ladder "
)

// Queue returns the Object of a finding about a queue.
func Queue(name string) string { return queuePrefix + name }

// QueueName reverses [Queue]. It returns any other object unchanged.
func QueueName(object string) string { return strings.TrimPrefix(object, queuePrefix) }

// Exchange returns the Object of a finding about an exchange.
func Exchange(name string) string { return exchangePrefix + name }

// IsExchange reports whether [Exchange] has written the object.
func IsExchange(object string) bool { return strings.HasPrefix(object, exchangePrefix) }

// Ladder returns the Object of a finding about a whole ladder.
func Ladder(name string) string { return ladderPrefix + name }

// LadderName reverses [Ladder]. It returns any other object unchanged.
func LadderName(object string) string { return strings.TrimPrefix(object, ladderPrefix) }

// Note returns a line for a report's Notes that begins with the code of a finding.
func Note[Code ~string](code Code, text string) string { return string(code) + ": " + text }

// NoteHasCode reports whether [Note] has written the line with the code.
func NoteHasCode[Code ~string](note string, code Code) bool {
	return strings.HasPrefix(note, Note(code, ""))
}

// WithKey returns the words by which the Filter of an operator's action names a customer key.
func WithKey(key string) string { return "with the key " + strconv.Quote(key) }

// NamesKey reports whether the Filter of an action contains the words of [WithKey].
func NamesKey(filter, key string) bool { return strings.Contains(filter, WithKey(key)) }

const waitedForKey = "; it waited for key "

// WaitedForKey returns the end of the reason of a message that failed while its key was held back.
func WaitedForKey(key string) string { return waitedForKey + strconv.Quote(key) }

// PrecedesWaitedKey reports whether text ends where [WaitedForKey] puts the quoted key.
func PrecedesWaitedKey(text string) bool { return strings.HasSuffix(text, waitedForKey) }
