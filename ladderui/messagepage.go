package ladderui

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/sheet"
)

// maxEditableBytes is the size of the largest body that the page shows in full and lets users edit.
const maxEditableBytes = 1 << 20

type messagePage struct {
	Queue      queue
	Selection  selection
	Message    *message // nil if the message is no longer in the queue
	Headers    [][2]string
	Body       string
	Editable   bool
	Unroutable bool // the message's original queue is gone, so the page does not offer editing
}

// showMessage shows a message with its headers. On a POST, it replays the message with the edited
// body.
func (h *handler) showMessage(r *request) (any, error) {
	q, unlock, err := h.lockQueue(r)
	if err != nil {
		return nil, err
	}
	defer unlock()
	page := &messagePage{Queue: q}
	if page.Selection, err = parseSelection(r); err != nil {
		return nil, err
	}
	wanted, _ := parseKey(r.FormValue("id"))
	m, err := h.findMessage(r.Context(), r, q, wanted)
	if err != nil {
		return page, err
	}
	page.setMessage(m)
	if page.Editable {
		_, page.Unroutable = h.loadReplayTargets(r, q).missingTarget(*m)
		page.Editable = !page.Unroutable
	}
	switch {
	case !r.isPost():
		return page, nil
	case !page.Editable || !r.PostForm.Has("body"):
		return page, errUnknownAction(r)
	}
	page.Body = r.PostForm.Get("body") // keep the user's edits in the form if the replay fails
	if err := h.replayCorrected(r, q, m, page.Body); err != nil {
		return page, err
	}
	r.writeResult(m.Name()+" was corrected and replayed.", nil)
	page.Message = nil
	return page, nil
}

func (h *handler) findMessage(ctx context.Context, r *request, q queue, wanted messageKey) (found *message, err error) {
	read := 0
	progress := r.progressCounter("Read")
	_, err = q.scan(ctx, h.Operator, selection{}, func(m message, _ bool) bool {
		read++
		progress(read)
		if m.Key == wanted {
			found = &m
		}
		return found == nil
	})
	if err == nil && found == nil {
		err = fmt.Errorf("this message is not in %s: it was replayed or dropped, or another reader has it", q.Name)
	}
	return found, err
}

func (p *messagePage) setMessage(m *message) {
	p.Message = m
	p.Body = m.preview(maxEditableBytes)
	body, _ := m.decodeBody()
	body = content.TrimBOM(body)
	shown, _ := content.Text(m.ContentType, m.Encoding, m.body) // a UTF-16 body is converted for display, and so cannot be edited
	mayCorrect := p.Queue.MayChange && p.Queue.ParkingLadder == nil
	p.Editable = mayCorrect && isEditable(body, shown)
	if p.Editable {
		p.Body = string(body)
	}
	for _, name := range slices.Sorted(maps.Keys(m.headers)) {
		value := m.headers[name]
		if text, ok := value.([]byte); ok {
			value = string(text)
		}
		if !sheet.IsOurs(name) { // skip ladder's own headers, whose contents the page shows elsewhere
			p.Headers = append(p.Headers, [2]string{humanize.Shorten(name, 255), humanize.Shorten(fmt.Sprint(value), previewBytes)})
		}
	}
}

// isEditable reports whether the body is text that the form can show whole and unconverted.
func isEditable(body, shown []byte) bool {
	return content.IsText(body) && bytes.Equal(body, shown) && len(body) <= maxEditableBytes
}

// replayCorrected replays a failed message with the body from a form.
func (h *handler) replayCorrected(r *request, q queue, m *message, typed string) error {
	old, _ := m.decodeBody()
	if !bytes.Contains(old, []byte("\r\n")) { // browsers submit every line break as CRLF
		typed = strings.ReplaceAll(typed, "\r\n", "\n")
	}
	if typed == "" {
		return errors.New("nothing was replayed: the body is empty")
	}
	if err := content.CheckJSON(m.ContentType, old, []byte(typed)); err != nil {
		return fmt.Errorf("nothing was replayed: %w", err)
	}
	ctx, cancel := r.detachedContext()
	defer cancel()
	defer h.countsCache.invalidate()
	operator := h.auditedOperator(r, describeIDs([]string{m.Name()}))
	matches := func(d *ladder.Delivery) bool { return newFailedMessage(d).Key == m.Key }
	result, err := operator.CorrectFailed(ctx, q.Name, matches, []byte(typed))
	err = errors.Join(append(result.Errors, err)...)
	switch {
	case err != nil && result.Done > 0:
		return fmt.Errorf("the correction was replayed, but the old message may still be here: drop it, and do not replay it: %w", err)
	case err == nil && result.Done == 0:
		return errors.New("nothing was replayed: another reader has taken the message")
	}
	return err
}
