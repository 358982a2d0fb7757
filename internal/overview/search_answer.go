package overview

import (
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/timersearch"
)

// An Answer is the result of a [Search], and the JSON of `ladder find`.
type Answer struct {
	Text  string `json:"text"`
	Found bool   `json:"found"`
	// Complete is true if no place has a gap. If nothing was found, waiting messages are a gap.
	Complete bool    `json:"complete"`
	Places   []Place `json:"places"`
	// NotSearched has a sentence for each place that is never searched, or is not configured.
	NotSearched []string `json:"not_searched"`

	waitingGaps []Place // become Places if nothing is found
}

// A Place is a queue, or a part of the journal or of the database.
type Place struct {
	Kind PlaceKind `json:"kind"`
	// Name is a queue or a destination. It is "" if the place stands for all of its kind.
	Name    string `json:"name,omitempty"`
	Matches int    `json:"matches"`
	// Waiting is the number of messages that were not read, for DelayedMessages and ConsumerQueues.
	Waiting int64 `json:"waiting,omitempty"`
	// Summary describes the matches, such as "2 failed in mailer: no such mailbox".
	Summary string `json:"summary,omitempty"`
	// Gap names the place, and says why it was not searched whole. Otherwise it is "".
	Gap string `json:"gap,omitempty"`
	// Commands show the matches, or are the next step for a gap.
	Commands []string `json:"commands,omitempty"`
	// Keys are those of the matching timers or schedules, if a search of their keys would miss some.
	Keys []string `json:"keys,omitempty"`
	// Limited is as in an ops.FailedQueue. The page does not open such a queue.
	Limited bool `json:"-"`
	// OutOfTime is true if the place has a gap because of Search.Timeout.
	OutOfTime bool `json:"-"`

	gapReason string // the Gap of a queue, without the queue's name
}

// setGap gives a queue a gap that [Answer.JoinedGaps] can join with others.
func (p *Place) setGap(reason string) {
	p.Gap = p.Name + ": " + reason
	p.gapReason = reason
}

func (p Place) isWhole() bool { return p.Gap == "" }

// A PlaceKind is a code in the JSON of `ladder find`.
type PlaceKind string

// The kinds of places. AllQueues, DelayedMessages, ConsumerQueues and WholeJournal are always gaps.
const (
	FailedMessages  PlaceKind = "failed"
	ParkedMessages  PlaceKind = "parked"
	StoppedMessages PlaceKind = "stopped"
	AllQueues       PlaceKind = "queues"

	DelayedMessages PlaceKind = "delayed"
	ConsumerQueues  PlaceKind = "consumer-queues"

	WaitingRetries PlaceKind = "retries"
	History        PlaceKind = "history"
	HeldKeys       PlaceKind = "held-keys"
	WholeJournal   PlaceKind = "journal"

	Timers    PlaceKind = timersearch.Timers
	Outbox    PlaceKind = timersearch.Outbox
	Schedules PlaceKind = timersearch.Schedules
)

var journalKinds = []PlaceKind{WaitingRetries, History, HeldKeys}

var placeTitles = map[PlaceKind]string{
	ParkedMessages:  "parked messages",
	StoppedMessages: "stopped messages",
	WaitingRetries:  "waiting retries",
	History:         "history",
	HeldKeys:        "held keys",
	Timers:          "timers",
	Outbox:          "the outbox",
	Schedules:       "schedules",
}

// newAnswer joins the places of the parts.
func newAnswer(text string, parts ...Answer) *Answer {
	a := &Answer{Text: text, NotSearched: []string{neverSearched}}
	for _, part := range parts {
		a.Places = append(a.Places, part.Places...)
		a.NotSearched = append(a.NotSearched, part.NotSearched...)
		a.waitingGaps = append(a.waitingGaps, part.waitingGaps...)
	}
	a.Found = len(a.Matches()) > 0
	if !a.Found {
		a.Places = append(a.Places, a.waitingGaps...)
	}
	a.Complete = len(a.Gaps()) == 0
	return a
}

// Matches returns the places that have the text.
func (a *Answer) Matches() []Place {
	return slices.DeleteFunc(slices.Clone(a.Places), func(p Place) bool { return p.Matches == 0 })
}

// Gaps returns the places that were not searched whole. Such a place can still have matches.
func (a *Answer) Gaps() []Place { return slices.DeleteFunc(slices.Clone(a.Places), Place.isWhole) }

// HasOnlyWaitingGaps reports whether each place that a search can read was searched whole.
func (a *Answer) HasOnlyWaitingGaps() bool {
	isSearchable := func(p Place) bool { return p.Kind != DelayedMessages && p.Kind != ConsumerQueues }
	return !slices.ContainsFunc(a.Gaps(), isSearchable)
}

// maxSeparateGaps is how many queues with the same gap keep their own lines and commands.
const maxSeparateGaps = 3

// JoinedGaps is like Gaps, but many queues with the same reason share one place, without commands.
// So do a few queues that are out of time, because a longer timeout helps them all.
func (a *Answer) JoinedGaps() (joined []Place) {
	reasonOf := func(p Place) string {
		if p.OutOfTime && p.gapReason != "" {
			return outOfTime // however many messages were read
		}
		return p.gapReason
	}
	queues := map[string][]string{} // by reason
	for _, p := range a.Gaps() {
		queues[reasonOf(p)] = append(queues[reasonOf(p)], p.Name)
	}
	for _, p := range a.Gaps() {
		reason := reasonOf(p)
		equal := queues[reason]
		areMany := len(equal) > maxSeparateGaps || (p.OutOfTime && len(equal) > 1)
		switch {
		case reason == "" || !areMany:
			joined = append(joined, p)
		case p.Name == equal[0]:
			joined = append(joined, Place{Kind: AllQueues, Gap: listNames(equal) + ": " + reason, OutOfTime: p.OutOfTime})
		}
	}
	return joined
}

// NoMatch names the places that were searched whole and lack the text, or returns "". The journal
// has a sentence of its own, because a message that it knows can still have the text in its body.
func (a *Answer) NoMatch() string {
	var titles, journalTitles []string
	var failedQueues int
	failedTitle := "failed queue"
	for _, p := range a.Places {
		lacksText := p.Matches == 0 && p.isWhole()
		switch {
		case p.Kind == FailedMessages && lacksText:
			failedQueues++
		case p.Kind == FailedMessages, p.Kind == AllQueues:
			failedTitle = "other failed queue"
		case lacksText && slices.Contains(journalKinds, p.Kind):
			journalTitles = append(journalTitles, placeTitles[p.Kind])
		case lacksText:
			titles = append(titles, placeTitles[p.Kind])
		}
	}
	if failedQueues > 0 {
		titles = slices.Insert(titles, 0, humanize.Count(failedQueues, failedTitle))
	}
	var lines []string
	if len(titles) > 0 {
		lines = append(lines, "No match in: "+strings.Join(titles, ", ")+".")
	}
	if len(journalTitles) > 0 {
		lines = append(lines, "In the journal, only IDs, keys and errors were searched, and none matches in: "+strings.Join(journalTitles, ", ")+".")
	}
	return strings.Join(lines, "\n")
}

// describeError returns the reason of a gap.
func describeError(err error) string { return commandline.WithoutPrefixes(err.Error()) }

// andOthers returns a text such as ", and 2 other reasons", or "" if there is only one in total.
func andOthers(total int, what string) string {
	if total <= 1 {
		return ""
	}
	return ", and " + humanize.Count(total-1, "other "+what)
}
