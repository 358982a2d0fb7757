package ladderui

import (
	"cmp"
	"errors"
	"mime"
	"net/http"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// downloadMessages writes all selected messages as CSV, oldest first.
func (h *handler) downloadMessages(w http.ResponseWriter, r *request) {
	s, err := parseSelection(r)
	if err != nil {
		httpError(w, http.StatusBadRequest, errorText(err))
		return
	}
	file := &attachment{ResponseWriter: w, filename: s.Queue + ".csv"}
	switch err := h.writeMessagesCSV(file, r, s); {
	case err == nil:
	case file.started:
		panic(http.ErrAbortHandler) // abort, so that the browser does not save a truncated file
	default:
		httpError(w, http.StatusServiceUnavailable, errorText(err))
	}
}

func (h *handler) writeMessagesCSV(file *attachment, r *request, s selection) error {
	q, unlock, err := h.lockQueue(r)
	if err != nil {
		return err
	}
	defer unlock()
	if q.ParkingLadder != nil {
		return writeSheet(sheet.Parked(file, s.zone), s.matchParked, func(f func(ops.Parked) bool) (ops.Scan, error) {
			return h.Operator.For(q.ParkingLadder).ScanParked(r.Context(), f)
		})
	}
	return writeSheet(sheet.Failed(file, s.zone), s.matchFailed, func(f func(*ladder.Delivery) bool) (ops.Scan, error) {
		return h.Operator.ScanFailed(r.Context(), q.Name, f)
	})
}

func writeSheet[T any](out *sheet.Sorted[T], selects func(T) (message, bool), scan func(func(T) bool) (ops.Scan, error)) error {
	defer out.Discard()
	var writeErr error
	seen, err := scan(func(m T) bool {
		if _, selected := selects(m); selected {
			writeErr = out.Write(m)
		}
		return writeErr == nil
	})
	if err := cmp.Or(writeErr, err); err != nil {
		return err
	}
	if seen.Shared {
		return errors.New("the list would be incomplete, " + overview.WhyNotFound + ": try again in a few seconds")
	}
	if seen.Skipped > 0 {
		return errors.New("the list would be incomplete, because it has " + overview.DescribeSkipped(seen.Skipped))
	}
	return out.Close()
}

// journalDownloads maps each CSV file's name to the function that writes its rows in time order.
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
	case journalDownloads[name](&attachment{ResponseWriter: w, filename: name}, zone, j, s) != nil:
		panic(http.ErrAbortHandler) // abort, so that the browser does not save a truncated file
	}
}

// An attachment sets the headers of a CSV download on its first write. Until then, the handler can
// still respond with an error page.
type attachment struct {
	http.ResponseWriter
	filename string
	started  bool
}

func (a *attachment) Write(b []byte) (int, error) {
	if !a.started {
		a.started = true
		a.Header().Set("Content-Type", "text/csv; charset=utf-8")
		a.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": a.filename}))
	}
	return a.ResponseWriter.Write(b)
}
