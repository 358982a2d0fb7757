package ladderui

import (
	"cmp"
	"fmt"
	"html/template"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// These constants limit the lists on the pages for retries and history, but not the CSV downloads.
const (
	notesPerPage    = 50
	maxNotePages    = 200
	maxRetryReasons = 20
)

// A noteSearch contains the URL parameters that select journal notes. A note records one event,
// such as a failed attempt to handle a message.
type noteSearch struct {
	Page                   string
	Queue, Group, Text, ID string
	Period                 period
	PageIndex              int    // counted from 0
	ForKey                 string // see parseForKey
	key                    *string
}

func parseNoteSearch(r *request, page string) (s noteSearch, err error) {
	s = noteSearch{
		Page:   page,
		Queue:  strings.TrimSpace(r.FormValue("queue")),
		Group:  r.FormValue("group"),
		Text:   strings.TrimSpace(r.FormValue("search")),
		ID:     r.FormValue("id"),
		Period: requestedPeriod(r),
	}
	s.ForKey, s.key = parseForKey(r)
	if len(s.Text) > maxSearchBytes {
		return s, fmt.Errorf("the text to search for has %s: must have at most %s", humanize.Count(len(s.Text), "byte"), humanize.Number(maxSearchBytes))
	}
	if n, err := strconv.ParseUint(r.FormValue("page"), 10, 16); err == nil {
		s.PageIndex = min(int(n), maxNotePages-1)
	}
	return s, nil
}

func (s noteSearch) query() ops.Query {
	q := ops.Query{Queue: s.Queue}
	if s.Text != "" || s.key != nil {
		q.Filters = append(q.Filters, ops.Filter{Text: s.Text, Key: s.key})
	}
	if s.ID != "" { // a pasted ID often has spaces around it
		q.MessageIDs = []string{s.ID, strings.TrimSpace(s.ID)}
	}
	return q
}

func (s noteSearch) urlParams() []string {
	return []string{"queue", s.Queue, "group", s.Group, "for-key", s.ForKey, "search", s.Text, "id", s.ID}
}

// Link returns the URL of a page with this search. Further arguments are name-value pairs that add
// or replace URL parameters.
func (s noteSearch) Link(page string, more ...string) template.URL {
	return pageURL(page, append(append(s.urlParams(), "period", s.Period.Name), more...)...)
}

type keyLink struct {
	Quoted string
	URL    template.URL
}

// KeyLink returns the link that narrows the list to one customer key. From one message, the link
// leads to all messages with the key.
func (s noteSearch) KeyLink(key string) keyLink {
	return keyLink{strconv.Quote(key), s.Link(s.Page, "for-key", strconv.Quote(key), "id", "")}
}

// FindLink returns the URL of the search in all places, for this search's ID, customer key or text.
// It returns "" if this search has none of them.
func (s noteSearch) FindLink() template.URL {
	id := strings.TrimSpace(s.ID)
	key := strings.TrimSpace(optional.OrZero(s.key))
	text := cmp.Or(id, key, s.Text)
	if text == "" {
		return ""
	}
	return pageURL("find", "text", text)
}

func (s noteSearch) HasFilter() bool { return s.Queue+s.Group+s.ForKey+s.Text+s.ID != "" }

// periodQuery limits the query to the selected period. A search by message ID covers all times.
func (s noteSearch) periodQuery(j *ops.Journal) ops.Query {
	q := s.query()
	if s.ID == "" {
		q.Filters = append(q.Filters, ops.Filter{Since: s.Period.start(j.At)})
	}
	return q
}

func (s noteSearch) history(j *ops.Journal) iter.Seq[ops.Note] {
	return s.filterByGroup(j.History(s.periodQuery(j)))
}

func (s noteSearch) filterByGroup(notes iter.Seq[ops.Note]) iter.Seq[ops.Note] {
	return func(yield func(ops.Note) bool) {
		inGroup := overview.GroupMatcher(s.Group)
		for n := range notes {
			if inGroup(n.Cause) && !yield(n) {
				return
			}
		}
	}
}

// A noteList is one page of a list of journal notes.
type noteList struct {
	Search noteSearch
	Notes  []ops.Note
	Total  int
	// UnknownQueue is nil unless the list is empty, and the search names a queue that is not known.
	UnknownQueue *unknownQueue
}

// An unknownQueue is a queue that neither the journal nor the broker's report has.
type unknownQueue struct {
	// Unchecked is true if the broker could not list its queues, so the queue may exist.
	Unchecked bool
	Nearest   string // the known queue that the user probably meant, or ""
}

// checkQueue returns nil if the name is empty or belongs to a known queue. It asks the broker only
// if the journal does not know the queue.
func (h *handler) checkQueue(r *request, j *ops.Journal, name string) *unknownQueue {
	if name == "" || len(overview.NotedQueues(j, ops.Query{Queue: name})) > 0 {
		return nil
	}
	withoutSuffix := func(queue string) string { return strings.TrimSuffix(queue, ladder.FailedQueue("")) }
	var known []string
	report, err := h.queueCountsForPage(r)
	if err == nil {
		for _, q := range report.Queues {
			known = append(known, withoutSuffix(q.Queue))
		}
		for _, q := range report.FailedQueues {
			known = append(known, withoutSuffix(q.Queue))
		}
	}
	name = withoutSuffix(name)
	if slices.Contains(known, name) {
		return nil
	}
	known = append(known, overview.NotedQueues(j, ops.Query{})...)
	slices.Sort(known)
	return &unknownQueue{
		Unchecked: err != nil || report.FailedQueues == nil,
		Nearest:   suggest.ClosestName(name, slices.Compact(known)),
	}
}

// From and To return the positions of the page's first and last note in the list, counted from 1.
func (l noteList) From() int { return l.Search.PageIndex*notesPerPage + 1 }
func (l noteList) To() int   { return l.From() + len(l.Notes) - 1 }

// PageLink returns the URL of the next page (argument 1) or the previous page (argument -1). It
// returns "" if that page does not exist.
func (l noteList) PageLink(by int) template.URL {
	if n := l.Search.PageIndex + by; n >= 0 && n < maxNotePages && n*notesPerPage < l.Total {
		return l.Search.Link(l.Search.Page, "page", strconv.Itoa(n))
	}
	return ""
}

// readNotes counts the given notes, and keeps those of the requested page. Page 0 has the newest.
func (l *noteList) readNotes(oldestFirst iter.Seq[ops.Note]) {
	keep := (l.Search.PageIndex + 1) * notesPerPage
	var latest []ops.Note
	for n := range oldestFirst {
		if len(latest) == 2*keep {
			latest = append(latest[:0], latest[keep:]...)
		}
		latest = append(latest, n)
		l.Total++
	}
	start := len(latest) - keep
	end := start + notesPerPage
	l.Notes = latest[max(0, start):max(0, end)]
}

type retryingPage struct {
	noteList
	Journal   *ops.Journal
	Reasons   reasonTable
	HoldBacks []ops.Hold

	StopCommand string

	// FirstKeys are always visible, and MoreKeys are collapsed. TotalKeys counts all matching keys.
	FirstKeys, MoreKeys []ops.HeldKey
	TotalKeys           int
	UnrecordedKeys      map[string]int // by queue
	Busy                []string       // sentences about the customer keys that are busy or at their limit
}

// The page lists up to maxListedKeys held-back customer keys, and collapses those after the first
// maxVisibleKeys.
const (
	maxVisibleKeys = 10
	maxListedKeys  = 500
)

// readJournalForPage reads the journal. If the ladder has no journal, the method writes
// instructions for enabling one to the page, and returns nil, nil.
func (h *handler) readJournalForPage(r *request) (j *ops.Journal, err error) {
	r.runWithProgress("Reading the journal.", func() { j, err = h.readJournal(r.Context()) })
	if j == nil && err == nil {
		r.write("no journal", commandline.Complete("`ladder --journal declare`", h.Operator.Ladder()))
	}
	return j, err
}

// showRetrying shows the messages that wait for a retry, both grouped by reason and as a list.
func (h *handler) showRetrying(r *request) (any, error) {
	s, err := parseNoteSearch(r, "retrying")
	if err != nil {
		return nil, err
	}
	j, err := h.readJournalForPage(r)
	if j == nil {
		return nil, err
	}
	page := retryingPage{
		Search:      s,
		Journal:     j,
		HoldBacks:   j.Holds(ops.Query{Queue: s.Queue}),
		StopCommand: h.stopCommand(),
	}
	if s.Group == "" && s.ID == "" {
		keys, unrecorded := j.HeldKeys(s.query())
		visible := min(len(keys), maxVisibleKeys)
		listed := min(len(keys), maxListedKeys)
		page.FirstKeys = keys[:visible]
		page.MoreKeys = keys[visible:listed]
		page.TotalKeys = len(keys)
		page.UnrecordedKeys = unrecorded
		page.Busy = overview.DescribeWaitingKeys(j, s.query(), maxListedKeys)
	}
	inGroup := overview.GroupMatcher(s.Group)
	d := overview.SummarizeJournal(j, s.query(), func(n ops.Note) {
		if inGroup(n.Cause) {
			if page.Total/notesPerPage == s.PageIndex {
				page.Notes = append(page.Notes, n)
			}
			page.Total++
		}
	})
	if page.Total == 0 {
		page.UnknownQueue = h.checkQueue(r, j, s.Queue)
	}
	reasons := overview.Reasons(d, s.Period.start(d.At), nil, nil)
	reasons = slices.DeleteFunc(reasons, func(r *overview.Reason) bool {
		otherGroup := s.Group != "" && r.ID != s.Group
		return r.Retrying == 0 || otherGroup
	})
	page.Reasons = newReasonTable(reasons, maxRetryReasons, d, nil, s.Period)
	return page, nil
}

type historyPage struct {
	noteList
	Journal *ops.Journal
	Tabs    []tab
	Chart   chart
	// Actions lists the operators' latest actions, newest first, regardless of the selected period.
	Actions      []ops.Action
	TotalActions int
	// Waiting is the pending retry of the selected message, or nil.
	Waiting *ops.Note
	// failedQueues are the failed queues that have messages and that the page can list.
	failedQueues []string
}

// FailedLink returns the URL that shows the message of a note about a failure. A note does not name
// the failed queue, which can have any name. So the URL leads to the search, unless the page can
// list messages in the queue with the default name.
func (p historyPage) FailedLink(n ops.Note) template.URL {
	if name := ladder.FailedQueue(n.Queue); slices.Contains(p.failedQueues, name) {
		return pageURL("message", "queue", name, "message-id", n.MessageID)
	}
	return pageURL("find", "text", n.MessageID)
}

// listableFailedQueues returns the failed queues that have messages and that the page can list. It
// returns nil if the broker does not answer, because a history is useful without these queues.
func (h *handler) listableFailedQueues(r *request) (names []string) {
	report, err := h.queueCountsForPage(r)
	if err != nil {
		return nil
	}
	for _, q := range h.queues(report, r.mayChange) {
		isFailedQueue := q.ParkingLadder == nil
		if isFailedQueue && q.readable() && q.mayHaveMessages() {
			names = append(names, q.Name)
		}
	}
	return names
}

// maxShownActions limits the actions on the page. The CSV download is not limited.
const maxShownActions = 20

// showHistory shows the operators' actions, the latest journal notes and a chart of failed
// attempts. If the URL has a message ID, the page shows that message's timeline instead.
func (h *handler) showHistory(r *request) (any, error) {
	s, err := parseNoteSearch(r, "history")
	if err != nil {
		return nil, err
	}
	j, err := h.readJournalForPage(r)
	if err != nil {
		return nil, err
	}
	if j == nil {
		r.write("other places", s)
		return nil, nil //nolint:nilnil // the page is already written
	}
	page := historyPage{
		Search:  s,
		Journal: j,
		Tabs:    s.Period.tabs("history", s.urlParams()...),
		Actions: j.Actions(s.query()),
	}
	slices.Reverse(page.Actions)
	page.TotalActions = len(page.Actions)
	page.Actions = page.Actions[:min(len(page.Actions), maxShownActions)]
	page.readNotes(s.history(j))
	if page.Total == 0 {
		page.UnknownQueue = h.checkQueue(r, j, s.Queue)
	}
	if s.ID != "" {
		if slices.ContainsFunc(page.Notes, func(n ops.Note) bool { return n.Kind == ops.NoteFailed }) {
			page.failedQueues = h.listableFailedQueues(r)
		}
		for n := range j.Retries(s.query()) {
			page.Waiting = &n
		}
		return page, nil
	}
	slices.Reverse(page.Notes)
	inGroup := overview.GroupMatcher(s.Group)
	failures := j.Failures(s.periodQuery(j), s.Period.barLength, nil)
	page.Chart = s.Period.failureChart(j.At, failures, func(f ops.Failures) bool { return inGroup(f.Cause) })
	return page, nil
}
