package ladderui

import (
	"iter"
	"net/http"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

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
}

// maxShownActions limits the actions on the page. The CSV download is not limited.
const maxShownActions = 20

// showHistory shows a chart of failed attempts, the operators' actions and the latest journal
// notes. If the URL has a message ID, it shows that message's timeline instead.
func (h *handler) showHistory(r *request) (any, error) {
	s, err := parseNoteSearch(r, "history")
	if err != nil {
		return nil, err
	}
	j, err := h.openJournal(r)
	if j == nil {
		return nil, err
	}
	page := historyPage{noteList: noteList{Search: s}, Journal: j, Tabs: s.Period.tabs("history", s.urlParams()...), Actions: j.Actions(s.query())}
	slices.Reverse(page.Actions)
	page.TotalActions, page.Actions = len(page.Actions), page.Actions[:min(len(page.Actions), maxShownActions)]
	page.readNotes(s.history(j))
	if s.ID != "" {
		for n := range j.Retries(s.query()) {
			page.Waiting = &n
		}
		return page, nil
	}
	slices.Reverse(page.Notes)
	inGroup := s.groupMatcher()
	page.Chart = s.Period.failureChart(j.At, j.Failures(s.periodQuery(j), s.Period.barLength, nil), func(f ops.Failures) bool { return inGroup(f.Cause) })
	return page, nil
}

// readNotes counts all journal notes, and keeps those of the requested page. Page 0 has the newest.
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
	l.Notes = latest[max(0, len(latest)-keep):max(0, len(latest)-keep+notesPerPage)]
}

// periodQuery returns the query, limited to the selected period unless it is for a message ID.
func (s noteSearch) periodQuery(j *ops.Journal) ops.Query {
	q := s.query()
	if s.ID == "" {
		q.Filters = append(q.Filters, ops.Filter{Since: s.Period.edges(j.At)[0]})
	}
	return q
}

func (s noteSearch) history(j *ops.Journal) iter.Seq[ops.Note] {
	return s.filterByGroup(j.History(s.periodQuery(j)))
}

func (s noteSearch) filterByGroup(notes iter.Seq[ops.Note]) iter.Seq[ops.Note] {
	return func(yield func(ops.Note) bool) {
		inGroup := s.groupMatcher()
		for n := range notes {
			if inGroup(n.Cause) && !yield(n) {
				return
			}
		}
	}
}

// journalDownloads maps the name of each CSV file to the function that writes it, in time order.
var journalDownloads = map[string]func(*attachment, *time.Location, *ops.Journal, noteSearch) error{
	"retrying.csv": func(to *attachment, zone *time.Location, j *ops.Journal, s noteSearch) error {
		return sheet.WriteAll(sheet.Retries(to, zone), s.filterByGroup(j.Retries(s.query())))
	},
	"history.csv": func(to *attachment, zone *time.Location, j *ops.Journal, s noteSearch) error {
		return sheet.WriteAll(sheet.History(to, zone), s.history(j))
	},
	"actions.csv": func(to *attachment, zone *time.Location, j *ops.Journal, s noteSearch) error {
		return sheet.WriteAll(sheet.Actions(to, zone), slices.Values(j.Actions(s.query())))
	},
}

func (h *handler) downloadJournal(w http.ResponseWriter, r *request, name string) {
	s, err := parseNoteSearch(r, name)
	var zone *time.Location
	if err == nil {
		zone, err = parseZone(r.FormValue("zone"))
	}
	if err != nil {
		httpError(w, http.StatusBadRequest, errorText(err))
		return
	}
	switch j, err := h.readJournal(r.Context()); {
	case err != nil:
		httpError(w, http.StatusServiceUnavailable, errorText(err))
	case j == nil:
		httpError(w, http.StatusNotFound, "This ladder has no journal.")
	case journalDownloads[name](&attachment{ResponseWriter: deadlineWriter{w}, filename: name}, zone, j, s) != nil:
		panic(http.ErrAbortHandler) // abort, so that the browser does not save a truncated file
	}
}
