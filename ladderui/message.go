package ladderui

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"html/template"
	"maps"
	"slices"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/content"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// A message is a failed or parked message.
type message struct {
	overview.Message
	Key                    messageKey
	MessageID, Destination string
	ContentType, Encoding  string
	Origin                 sheet.Origin // set only for failed messages
	QuotedKey              string       // the routing key, only of a parked message for an exchange
	ForKey                 string       // the customer key in quotes, only of a failed message that has one

	headers      amqp.Table
	body         []byte // possibly compressed; see decodeBody
	unsearchable bool   // the search failed on this message, for example on an undecodable body
}

// A messageKey identifies a message within its queue, and sorts messages by time. Identical
// messages share a messageKey. A position cannot serve as the key, because RabbitMQ can reorder
// requeued messages.
type messageKey struct {
	unixMilli int64 // when the message last failed, or when a parked message was due
	hash      uint64
}

func (k messageKey) String() string { return fmt.Sprintf("%d.%x", k.unixMilli, k.hash) }

func parseKey(text string) (k messageKey, ok bool) {
	_, err := fmt.Sscanf(text, "%d.%x", &k.unixMilli, &k.hash)
	return k, err == nil
}

func (k messageKey) compare(other messageKey) int {
	return cmp.Or(cmp.Compare(k.unixMilli, other.unixMilli), cmp.Compare(k.hash, other.hash))
}

func newFailedMessage(d *ladder.Delivery) message {
	m := message{
		Message:     overview.FailedMessage(d),
		MessageID:   d.MessageId,
		Destination: d.Destination,
		ContentType: d.ContentType,
		Encoding:    d.ContentEncoding,
		Origin:      sheet.OriginOf(d),
		headers:     d.Headers,
		body:        d.Body,
	}
	if d.Failure != nil && d.Failure.HasKey {
		m.ForKey = strconv.Quote(d.Failure.Key)
	}
	return m.withKey(d.CorrelationId)
}

func newParkedMessage(p ops.Parked) message {
	m := message{
		Message:     overview.ParkedMessage(p),
		MessageID:   p.MessageID,
		Destination: p.Destination,
		ContentType: p.Message.ContentType,
		Encoding:    p.Message.ContentEncoding,
		headers:     p.Message.Headers,
		body:        p.Message.Body,
	}
	if p.ToExchange != "" {
		m.QuotedKey = fmt.Sprintf("%q", p.Key)
	}
	return m.withKey(p.Message.CorrelationId)
}

// withKey returns m with Key set. The hash covers every searchable field, so messages that
// share a messageKey always match the same searches.
func (m message) withKey(correlationID string) message {
	routing := m.Destination + m.QuotedKey + m.Origin.Died()
	m.Key = messageKey{
		unixMilli: m.Last.UnixMilli(),
		hash:      hash(m.body, m.MessageID, correlationID, routing, m.Encoding, fmt.Sprint(m.headers)),
	}
	return m
}

func hash(body []byte, parts ...string) uint64 {
	h := sha256.New()
	for _, part := range parts {
		fmt.Fprintf(h, "%d %s", len(part), part)
	}
	h.Write(body)
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// Name returns the message's ID for display, or a placeholder.
func (m message) Name() string {
	return cmp.Or(humanize.Shorten(m.MessageID, 255), "message without ID")
}

// decodeBody decompresses the body. On failure it returns the raw body and an error.
func (m message) decodeBody() ([]byte, error) { return content.Decode(m.Encoding, m.body) }

// preview returns the body's first bytes, with JSON indented.
func (m message) preview(limit int) string {
	text, err := content.Text(m.ContentType, m.Encoding, m.body)
	if !content.IsText(text) {
		if err != nil {
			return "(The body cannot be shown: " + humanize.Shorten(err.Error(), limit) + ".)"
		}
		return "(The body is not text.)"
	}
	if len(text) <= limit {
		text = content.IndentJSON(text)
	}
	return humanize.Shorten(string(text[:min(len(text), limit+1)]), limit)
}

// HistoryLink returns the URL of the message's history, or "" if it has no ID or no attempts.
func (m message) HistoryLink() template.URL {
	if m.MessageID == "" || m.Attempts == 0 {
		return ""
	}
	return pageURL("history", "id", m.MessageID)
}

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
