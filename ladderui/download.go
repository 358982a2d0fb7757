package ladderui

import (
	"cmp"
	"errors"
	"mime"
	"net/http"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// download writes all selected messages as CSV, oldest first.
func (h *handler) download(w http.ResponseWriter, r *request) {
	s, err := parseSelection(r)
	if err != nil {
		refuse(w, http.StatusBadRequest, plain(err))
		return
	}
	// The first write follows the whole scan, and cannot renew a deadline that has passed by then.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
	file := &attachment{ResponseWriter: patient{w}, name: s.Queue + ".csv"}
	switch err := h.export(file, r, s); {
	case err == nil:
	case file.begun:
		panic(http.ErrAbortHandler) // the browser must not take a part of the list for the whole
	default:
		refuse(w, http.StatusServiceUnavailable, plain(err))
	}
}

func (h *handler) export(file *attachment, r *request, s selection) error {
	q, end, err := h.open(r)
	if err != nil {
		return err
	}
	defer end()
	if q.Parks != nil {
		return writeSheet(sheet.Parked(file, s.zone), s.parked, func(f func(ops.Parked) bool) (ops.Scan, error) {
			return h.Operator.For(q.Parks).ScanParked(r.Context(), f)
		})
	}
	return writeSheet(sheet.Failed(file, s.zone), s.failed, func(f func(*ladder.Delivery) bool) (ops.Scan, error) {
		return h.Operator.ScanFailed(r.Context(), q.Name, f)
	})
}

func writeSheet[T any](out *sheet.Sorted[T], selects func(T) (message, bool), scan func(func(T) bool) (ops.Scan, error)) error {
	defer out.Discard()
	var unwritten error
	seen, err := scan(func(m T) bool {
		if _, selected := selects(m); selected {
			unwritten = out.Write(m)
		}
		return unwritten == nil
	})
	if err := cmp.Or(unwritten, err); err != nil {
		return err
	}
	if seen.Shared {
		return errors.New("the list would be incomplete, because another reader has messages: try again in a few seconds")
	}
	return out.Close()
}

// An attachment makes a response a file with its first write. Until then it can be an error.
type attachment struct {
	http.ResponseWriter
	name  string
	begun bool
}

func (a *attachment) Write(b []byte) (int, error) {
	if !a.begun {
		a.begun = true
		a.Header().Set("Content-Type", "text/csv; charset=utf-8")
		a.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": a.name}))
	}
	return a.ResponseWriter.Write(b)
}
