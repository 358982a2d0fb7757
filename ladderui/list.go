package ladderui

import (
	"html/template"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/ops"
)

const (
	messagesPerPage  = 50
	previewBytes     = 4000
	maxListGroups    = 100
	previewLineBytes = 200
	// Without a search, the list of a queue with over maxGroupedMessages is a sample. It ends at that
	// number or at this size, once its page is full.
	maxSampleBytes = 256 << 20
)

// A listPage is a page of the selected messages of a queue, oldest first.
type listPage struct {
	Queue     queue
	Selection selection
	// Loaded is true if the rest is valid.
	Loaded bool
	Scan   ops.Scan
	// Unsearchable is the number of messages that are missing because their body could not be searched.
	Unsearchable int
	groupSummary
	Rows []messageRow
	// From and To are the numbers of the first and the last shown message.
	From, To       int
	Previous, Next template.URL
	all, after     string // the parameters of the page
}

// A messageRow message has a preview in place of its body.
type messageRow struct {
	message
	Preview string
	// Unroutable is true if its destination or its queue does not exist.
	Unroutable bool
}

// PreviewLine returns the start of the body as one line.
func (s messageRow) PreviewLine() string {
	return shorten(strings.Join(strings.Fields(s.Preview), " "), previewLineBytes)
}

// HistoryLink returns the address of the message's history, or "" if it cannot have one.
func (m message) HistoryLink() template.URL {
	if m.MessageID == "" || m.Attempts == 0 {
		return ""
	}
	return pageURL("history", "id", m.MessageID)
}

// Link returns the address of this page. more is as for [selection.Link].
func (p *listPage) Link(more ...string) template.URL {
	return p.Selection.Link("messages", append([]string{"all", p.all, "after", p.after}, more...)...)
}

// Complete reports whether the page has counted all messages of the selection.
func (p *listPage) Complete() bool { return p.Scan.Unread == 0 && !p.Scan.Shared }

// Unroutable reports whether a shown message cannot be replayed as it is.
func (p *listPage) Unroutable() bool {
	return slices.ContainsFunc(p.Rows, func(s messageRow) bool { return s.Unroutable })
}

// showMessages shows messages, after replaying or dropping one for a POST.
func (h *handler) showMessages(r *request) (any, error) {
	q, end, err := h.lockQueue(r)
	if err != nil {
		return nil, err
	}
	defer end()
	page := &listPage{Queue: q, all: r.FormValue("all"), after: r.FormValue("after")}
	if page.Selection, err = parseSelection(r); err != nil {
		return page, err
	}
	if r.isPost() {
		r.writeResult(h.replayOrDropOne(r, q, page.Selection))
	}
	err = h.fillListPage(r, page)
	h.glances.invalidate() // a glance during the scan has missed the messages
	return page, err
}

// fillListPage fills a page. Of the messages that it does not show, it keeps only the keys.
func (h *handler) fillListPage(r *request, page *listPage) (err error) {
	after, paged := parseKey(page.after)
	whole := page.all != "" || page.Selection.HasFilter()
	all, progress, targets := groupSet{}, r.progressCounter("Read"), h.loadReplayTargets(r, page.Queue)
	var keys []messageKey
	var first []messageRow // of the list, in case nothing follows the key
	read, size := 0, 0
	page.Scan, err = page.Queue.scan(r.Context(), h.Operator, page.Selection, func(m message, selected bool) bool {
		read, size = read+1, size+m.Size
		progress(read)
		if m.unsearchable {
			page.Unsearchable++
		}
		if selected {
			all.add(m)
			_, unroutable := targets.missingTarget(m)
			keys, first = append(keys, m.Key), insertIfOldest(first, m, unroutable)
			if paged && m.Key.compare(after) > 0 {
				page.Rows = insertIfOldest(page.Rows, m, unroutable)
			}
		}
		return whole || len(keys) < messagesPerPage || read < maxGroupedMessages && (size < maxSampleBytes || page.Queue.Ready <= maxGroupedMessages)
	})
	if err != nil {
		return err
	}
	if len(page.Rows) == 0 {
		page.Rows, page.after = first, ""
	}
	page.Loaded, page.groupSummary = true, all.summarize(maxListGroups, len(keys), page.Scan, page.Queue, page.Selection)
	if page.Scan.Unread == 0 { // the next page would be from another sample
		page.paginate(keys)
	}
	return nil
}

// insertIfOldest adds a message to a page if it is among the oldest.
func insertIfOldest(page []messageRow, m message, unroutable bool) []messageRow {
	at, _ := slices.BinarySearchFunc(page, m.Key, func(s messageRow, k messageKey) int { return s.Key.compare(k) })
	if at == messagesPerPage {
		return page
	}
	s := messageRow{m, m.preview(previewBytes), unroutable}
	s.body, s.headers = nil, nil
	page = slices.Insert(page, at, s)
	return page[:min(len(page), messagesPerPage)]
}

// paginate finds the place of the page among the keys of all selected messages.
func (p *listPage) paginate(keys []messageKey) {
	if len(keys) == 0 {
		return
	}
	slices.SortFunc(keys, messageKey.compare)
	before, _ := slices.BinarySearchFunc(keys, p.Rows[0].Key, messageKey.compare)
	p.From, p.To = before+1, before+len(p.Rows)
	if before > messagesPerPage {
		p.Previous = p.Link("after", keys[before-messagesPerPage-1].String())
	} else if before > 0 {
		p.Previous = p.Link("after", "")
	}
	if last := p.Rows[len(p.Rows)-1].Key; last != keys[len(keys)-1] {
		p.Next = p.Link("after", last.String())
	}
}
