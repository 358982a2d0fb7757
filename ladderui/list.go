package ladderui

import (
	"html/template"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/ops"
)

const (
	perPage      = 50
	previewBytes = 4000
	groupsInList = 100
	lineBytes    = 200
	// Without a search, the list of a queue with over exactMessages is a sample. It ends at that
	// number or at this size, once its page is full.
	listedBytes = 256 << 20
)

// A listPage is a page of the selected messages of a queue, oldest first.
type listPage struct {
	Queue     queue
	Selection selection
	// Listed is true if the rest is valid.
	Listed bool
	Scan   ops.Scan
	// Unsearched is the number of messages that are missing because their body could not be searched.
	Unsearched int
	summary
	Shown []shown
	// From and To are the numbers of the first and the last shown message.
	From, To       int
	Previous, Next template.URL
	all, after     string // the parameters of the page
}

// A shown message has a preview in place of its body.
type shown struct {
	message
	Preview string
	// Stranded is true if its destination or its queue does not exist.
	Stranded bool
}

// Line returns the start of the body as one line.
func (s shown) Line() string { return shorten(strings.Join(strings.Fields(s.Preview), " "), lineBytes) }

// History returns the address of the message's history, or "" if it cannot have one.
func (m message) History() template.URL {
	if m.MessageID == "" || m.Attempts == 0 {
		return ""
	}
	return address("history", "id", m.MessageID)
}

// Link returns the address of this page. more is as for [selection.Link].
func (p *listPage) Link(more ...string) template.URL {
	return p.Selection.Link("messages", append([]string{"all", p.all, "after", p.after}, more...)...)
}

// Complete reports whether the page has counted all messages of the selection.
func (p *listPage) Complete() bool { return p.Scan.Unread == 0 && !p.Scan.Shared }

// Stranded reports whether a shown message cannot be replayed as it is.
func (p *listPage) Stranded() bool {
	return slices.ContainsFunc(p.Shown, func(s shown) bool { return s.Stranded })
}

// list shows messages, after replaying or dropping one for a POST.
func (h *handler) list(r *request) (any, error) {
	q, end, err := h.open(r)
	if err != nil {
		return nil, err
	}
	defer end()
	page := &listPage{Queue: q, all: r.FormValue("all"), after: r.FormValue("after")}
	if page.Selection, err = parseSelection(r); err != nil {
		return page, err
	}
	if r.isPost() {
		r.report(h.actOnOne(r, q, page.Selection))
	}
	err = h.read(r, page)
	h.glances.forget() // a glance during the scan has missed the messages
	return page, err
}

// read fills a page. Of the messages that it does not show, it keeps only the keys.
func (h *handler) read(r *request, page *listPage) (err error) {
	after, paged := parseKey(page.after)
	whole := page.all != "" || page.Selection.Searches()
	all, progress, targets := groups{}, r.counter("Read"), h.targets(r, page.Queue)
	var keys []key
	var first []shown // of the list, in case nothing follows the key
	read, size := 0, 0
	page.Scan, err = page.Queue.scan(r.Context(), h.Operator, page.Selection, func(m message, selected bool) bool {
		read, size = read+1, size+m.Size
		progress(read)
		if m.unsearched {
			page.Unsearched++
		}
		if selected {
			all.add(m)
			_, stranded := targets.missing(m)
			keys, first = append(keys, m.Key), keepOldest(first, m, stranded)
			if paged && m.Key.compare(after) > 0 {
				page.Shown = keepOldest(page.Shown, m, stranded)
			}
		}
		return whole || len(keys) < perPage || read < exactMessages && (size < listedBytes || page.Queue.Ready <= exactMessages)
	})
	if err != nil {
		return err
	}
	if len(page.Shown) == 0 {
		page.Shown, page.after = first, ""
	}
	page.Listed, page.summary = true, all.largest(groupsInList, len(keys), page.Scan, page.Queue, page.Selection)
	if page.Scan.Unread == 0 { // the next page would be from another sample
		page.number(keys)
	}
	return nil
}

// keepOldest adds a message to a page if it is among the oldest.
func keepOldest(page []shown, m message, stranded bool) []shown {
	at, _ := slices.BinarySearchFunc(page, m.Key, func(s shown, k key) int { return s.Key.compare(k) })
	if at == perPage {
		return page
	}
	s := shown{m, m.preview(previewBytes), stranded}
	s.body, s.headers = nil, nil
	page = slices.Insert(page, at, s)
	return page[:min(len(page), perPage)]
}

// number finds the place of the page among the keys of all selected messages.
func (p *listPage) number(keys []key) {
	if len(keys) == 0 {
		return
	}
	slices.SortFunc(keys, key.compare)
	before, _ := slices.BinarySearchFunc(keys, p.Shown[0].Key, key.compare)
	p.From, p.To = before+1, before+len(p.Shown)
	if before > perPage {
		p.Previous = p.Link("after", keys[before-perPage-1].String())
	} else if before > 0 {
		p.Previous = p.Link("after", "")
	}
	if last := p.Shown[len(p.Shown)-1].Key; last != keys[len(keys)-1] {
		p.Next = p.Link("after", last.String())
	}
}
