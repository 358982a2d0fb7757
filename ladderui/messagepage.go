package ladderui

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"html/template"
	"unicode"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/fields"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

const (
	maxShownFields    = 500
	maxShownBodyBytes = 256 << 10
	// maxIndentedBytes limits memory use, because indenting can make JSON many times larger.
	maxIndentedBytes = 1 << 20
)

// A messagePage shows one failed or parked message, in the order of `ladder failed show`.
type messagePage struct {
	Queue     queue
	Selection selection
	Key       overview.MessageKey
	Message   *message // nil if the message is not in the queue
	// Either Failed or Parked is set together with Message.
	Failed              *ladder.Delivery
	Parked              *ops.Parked
	HistoryLink         template.URL
	Properties, Headers fieldTable
	Body                shownBody
	Unroutable          bool            // a replay would go to a missing destination or queue
	Correction          *correctionForm // nil if the user cannot correct the message
}

// Link returns the URL of a page about this message. Further arguments are name-value pairs that
// add URL parameters.
func (p *messagePage) Link(page string, more ...string) template.URL {
	return p.Selection.Link(page, append(more, "id", p.Key.String())...)
}

// showMessage shows a message. On a POST, it replays the message with the edited body.
func (h *handler) showMessage(r *request) (any, error) {
	q, unlock, err := h.lockQueue(r)
	if err != nil {
		h.writeLateTitle(r, messageTitle(nil))
		return nil, err
	}
	defer unlock()
	page := &messagePage{Queue: q}
	err = h.fillMessagePage(r, page)
	if r.isPost() && err == nil {
		err = h.correct(r, page)
	}
	h.writeLateTitle(r, messageTitle(page.Message)) // after the correction, which the header counts
	if r.isPost() && err == nil {
		r.writeResult(page.Message.Name()+" was corrected and replayed.", nil)
		return &messagePage{Queue: q, Selection: page.Selection}, nil
	}
	if r.PostForm.Has("body") && q.ParkingLadder == nil { // the correction has failed, so keep the edits
		page.Correction = &correctionForm{Body: r.PostForm.Get("body"), Open: true}
	}
	return page, err
}

// messageTitle returns the title of the page of m, which can be nil.
func messageTitle(m *message) string {
	switch {
	case m == nil:
		return "Message"
	case m.MessageID == "":
		return "Message without ID"
	}
	return "Message " + m.Name()
}

// fillMessagePage reads the message that the request names.
func (h *handler) fillMessagePage(r *request, page *messagePage) (err error) {
	page.Key, _ = overview.ParseMessageKey(r.FormValue("id"))
	if page.Selection, err = parseSelection(r); err != nil {
		return err
	}
	m, err := h.findRequestedMessage(r, page)
	if err != nil {
		return err
	}
	page.Key = m.Key
	page.setMessage(m)
	if !h.lacksJournal() {
		page.HistoryLink = m.HistoryLink()
	}
	if !page.Queue.MayChange {
		return nil
	}
	_, page.Unroutable = h.loadReplayTargets(r, page.Queue).missingTarget(*m)
	if page.Failed != nil && !page.Unroutable {
		page.Correction = newCorrectionForm(m)
	}
	return nil
}

// findRequestedMessage returns the message with the page's key. Links from the history and from a
// search can't know that key, so they get the first message with their message ID or their search.
// A correction always needs the key.
func (h *handler) findRequestedMessage(r *request, page *messagePage) (*message, error) {
	ctx := r.Context()
	needsKey := r.isPost() || r.Form.Has("id")
	messageID := r.FormValue("message-id")
	switch {
	case !needsKey && messageID != "":
		return h.findFirst(ctx, r, page.Queue, selection{}, func(m message) bool { return m.MessageID == messageID })
	case !needsKey && page.Selection.HasFilter():
		return h.findFirst(ctx, r, page.Queue, page.Selection, func(message) bool { return true })
	}
	return h.findMessage(ctx, r, page.Queue, page.Key)
}

func (h *handler) findMessage(ctx context.Context, r *request, q queue, wanted overview.MessageKey) (*message, error) {
	return h.findFirst(ctx, r, q, selection{}, func(m message) bool { return m.Key == wanted })
}

// findFirst returns the first wanted message of a selection.
func (h *handler) findFirst(ctx context.Context, r *request, q queue, among selection, isWanted func(message) bool) (found *message, err error) {
	read := 0
	progress := r.progressCounter("Read")
	_, err = q.scan(ctx, h.Operator, among, func(m message, selected bool) bool {
		read++
		progress(read)
		if selected && isWanted(m) {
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
	p.Failed = m.failed
	p.Parked = m.parked
	var stored amqp.Publishing
	if m.failed != nil {
		stored = fields.OfFailed(m.failed)
	} else {
		stored = m.parked.Message
		stored.Headers = table.ForJSON(stored.Headers) // also removes the signature
	}
	p.Properties = newFieldTable("Properties", fields.Properties(stored))
	p.Headers = newFieldTable("Headers", stored.Headers)
	p.Body = newShownBody(m)
}

// A fieldTable lists the properties or the headers of a message.
type fieldTable struct {
	Title string
	Rows  []field
	Cut   bool // there are more than maxShownFields values
}

type field struct{ Name, Value string }

func newFieldTable(title string, entries amqp.Table) fieldTable {
	t := fieldTable{Title: title}
	for name, value := range fields.Flatten(entries) {
		if len(t.Rows) == maxShownFields {
			t.Cut = true
			break
		}
		t.Rows = append(t.Rows, field{Name: elide(name, 255), Value: humanize.Shorten(value, previewBytes)})
	}
	return t
}

// A shownBody is a message's body, prepared for display.
type shownBody struct {
	Text      string
	Base64    bool // the body is not text, so Text has the stored bytes in base64
	Cut       bool
	DecodeErr error
}

func newShownBody(m *message) shownBody {
	text, err := content.Text(m.ContentType, m.Encoding, m.body)
	b := shownBody{DecodeErr: err}
	switch {
	case !content.IsText(text) || bytes.ContainsFunc(text, isInvisible):
		b.Base64 = true
		beginning := m.body[:min(len(m.body), maxShownBodyBytes)]
		text = base64.StdEncoding.AppendEncode(nil, beginning)
	case len(text) <= maxIndentedBytes:
		text = content.IndentJSON(text)
	}
	b.Cut = len(text) > maxShownBodyBytes
	text = text[:min(len(text), maxShownBodyBytes+1)] // the extra byte makes Shorten mark the cut
	b.Text = humanize.Shorten(string(text), maxShownBodyBytes)
	return b
}

// isInvisible reports whether r is an ASCII control character other than white space. Binary
// formats such as Protocol Buffers can be valid UTF-8, but usually have such characters.
func isInvisible(r rune) bool { return r < ' ' && !unicode.IsSpace(r) }
