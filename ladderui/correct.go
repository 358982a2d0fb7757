package ladderui

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/ops"
)

// maxEditableBytes is the size of the largest body that the page lets users edit.
const maxEditableBytes = 1 << 20

// A correctionForm is the form that replays a failed message with another body.
type correctionForm struct {
	Body string
	Open bool
}

// newCorrectionForm returns a form with the message's body. It returns nil unless the body is text
// that the form can hold whole and unconverted.
func newCorrectionForm(m *message) *correctionForm {
	body, _ := m.decodeBody()
	body = content.TrimBOM(body)
	if len(body) > maxEditableBytes || !content.IsText(body) {
		return nil
	}
	shown, _ := content.Text(m.ContentType, m.Encoding, m.body)
	if !bytes.Equal(body, shown) { // UTF-16 is converted for display
		return nil
	}
	return &correctionForm{Body: string(body)}
}

// correct handles a submitted correctionForm.
func (h *handler) correct(r *request, page *messagePage) error {
	if page.Correction == nil || !r.PostForm.Has("body") {
		return errUnknownAction(r)
	}
	return h.replayCorrected(r, page.Queue, page.Message, r.PostForm.Get("body"))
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
	description := describeIDs([]string{m.Name()})
	options := []ops.ReplayFailedOption{r.userIDOption()}
	if r.PostForm.Has("allow-expired") {
		description = withoutDeadline + description
		options = append(options, ops.AllowExpired())
	}
	operator := h.auditedOperator(r, description)
	matches := func(d *ladder.Delivery) bool { return newFailedMessage(d).Key == m.Key }
	result, err := operator.CorrectFailed(ctx, q.Name, matches, []byte(typed), options...)
	err = errors.Join(append(resultErrors(result), err)...)
	switch {
	case err != nil && result.Done > 0:
		return fmt.Errorf("the correction was replayed, but the old message may still be here: drop it, and do not replay it: %w", err)
	case err == nil && result.Done == 0:
		return errors.New("nothing was replayed: another reader has taken the message")
	}
	return err
}
