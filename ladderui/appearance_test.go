package ladderui_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

// faintTexts finds the texts whose contrast is below the 4.5 of WCAG's level AA.
const faintTexts = `(() => {
	const luminance = (colour) => colour.match(/[\d.]+/g).slice(0, 3).map((n) => n / 255)
		.map((n) => n <= 0.04045 ? n / 12.92 : ((n + 0.055) / 1.055) ** 2.4).reduce((sum, n, i) => sum + n * [0.2126, 0.7152, 0.0722][i], 0.05);
	const behind = (e) => getComputedStyle(e).backgroundColor === "rgba(0, 0, 0, 0)" ? behind(e.parentElement) : getComputedStyle(e).backgroundColor;
	const hasText = (e) => e.placeholder || [...e.childNodes].some((n) => n.nodeType === Node.TEXT_NODE && n.data.trim());
	const ink = (e) => e.matches("text") ? getComputedStyle(e).fill : getComputedStyle(e, e.placeholder ? "::placeholder" : null).color;
	return [...document.body.querySelectorAll("*")].filter((e) => {
		if (!hasText(e) || !e.checkVisibility()) return false;
		const ratio = luminance(ink(e)) / luminance(behind(e));
		return Math.max(ratio, 1 / ratio) < 4.5;
	}).map((e) => e.outerHTML);
})()`

func TestOnAPhoneInLightAndDark(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	l, long := s.withJournal(), strings.Repeat("a", 200)
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: long}))
	require.NoError(t, s.operator.With(ops.Intent{By: long, Note: long}).PauseFor(testwait.Context(t), long, 48*time.Hour))
	s.store(long, 1, func(_ int, m *amqp.Publishing) { m.Body, m.Headers[ladder.HeaderFailureReason] = []byte(long), long })
	s.note(3, func(i int) journal.Note {
		return journal.Note{
			Kind: []journal.Kind{journal.Retried, journal.Failed, journal.Succeeded}[i], Time: time.Now().UnixMilli(),
			Next: time.Now().Add(48 * time.Hour).UnixMilli(), Queue: long, ID: long, Attempt: i + 1, Reason: "POST https://" + long + ": 503",
		}
	})
	route, err := l.Route(0, "nowhere")
	require.NoError(t, err)
	require.NoError(t, s.channel().Publish(route.Exchange, route.Key, false, false, amqp.Publishing{}))
	s.until(func(r *ops.Report) bool { return *r.Parking.Ready == 1 })

	page := s.open("explain", true)
	page.do(chromedp.EmulateViewport(340, 700))
	for _, path := range []string{
		"", "queue?name=" + long, "retrying", "history", "history?id=" + long, "failed", "parked", "findings", "explain", "find?text=" + long,
		"messages?queue=" + long + ".failed", "messages?queue=" + l.ParkingQueue(),
		"confirm?do=drop&queue=" + long + ".failed", "confirm?do=replay&queue=" + l.ParkingQueue(),
		s.messageLinks(long + ".failed")[0], s.messageLinks(l.ParkingQueue())[0],
	} {
		page.do(chromedp.Navigate(s.server.URL + "/admin/ladder/" + path))
		eval[bool](page, `document.querySelector(".correct")?.toggleAttribute("open") ?? false`)
		name := fmt.Sprintf("%.30s", path)
		assert.LessOrEqual(t, eval[int](page, `document.documentElement.scrollWidth`), 340, name)
		assert.True(t, eval[bool](page, `[...document.querySelectorAll("label:not(.tick)")].every((label) =>
			label.getClientRects().length === 1 && label.getBoundingClientRect().x === label.control.getBoundingClientRect().x)`), name)
		assert.Zero(t, eval[int](page, `document.querySelectorAll("nav:not([aria-label])").length`), name)
		for _, scheme := range []string{"light", "dark"} {
			_, err := chromedp.Call(page.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
				Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}, {Name: "prefers-reduced-motion", Value: "reduce"}},
			})
			require.NoError(t, err)
			assert.Empty(t, eval[[]string](page, faintTexts), "%s in %s", name, scheme)
		}
	}
}

// fillHeader gives the header the long names and large counts of a big installation.
const fillHeader = `(() => {
	document.querySelector(".place b").textContent = "rabbit@rabbitmq-server-0.rabbitmq-nodes.production.svc";
	document.querySelector(".place strong").textContent = "shop-europe";
	document.querySelector(".zone").textContent = "America/Argentina/Buenos_Aires";
	for (const name of ["retrying", "timers", "schedules"]) document.getElementById("count-" + name).textContent = "12,345,678";
	for (const name of ["failed", "parked", "findings"]) document.getElementById("count-" + name).innerHTML = '<b class="bad">1,234,567</b>';
	return true;
})()`

// hiddenInHeader finds the parts of the header that are cut off, covered, or outside the screen.
const hiddenInHeader = `[...document.querySelectorAll("header :is(.place, .place > *, nav a, input)")].filter((e) => {
	const box = e.getClientRects()[0];
	const isCovered = !e.contains(document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2));
	const isCut = !e.matches("input") && e.scrollWidth > e.clientWidth;
	return isCovered || isCut || box.left < 0 || box.right > innerWidth;
}).map((e) => e.outerHTML)`

func TestTheHeaderIsLowOnAPhone(t *testing.T) {
	t.Parallel()
	s, db := newSite(t, nil), newTimerSite(t)
	s.serve(s.operator, func(c *ladderui.Config) {
		c.ReadOnly = true
		c.Timers, c.Database = db.timers, db.pool
	})
	s.ask(http.MethodGet, "waiting", nil) // the header learns the names
	page := s.open("findings", false)
	require.Equal(t, 9, eval[int](page, `document.querySelectorAll("header nav a").length`))
	eval[bool](page, fillHeader)
	for _, width := range []int64{390, 340} {
		page.do(chromedp.EmulateViewport(width, 700))
		assert.LessOrEqual(t, eval[float64](page, `document.querySelector("main").getBoundingClientRect().top`), 95.0, width)
		assert.LessOrEqual(t, eval[int64](page, `document.documentElement.scrollWidth`), width)
		assert.Empty(t, eval[[]string](page, hiddenInHeader), width)
		assert.GreaterOrEqual(t, eval[float64](page, `document.querySelector(".foot").getBoundingClientRect().top`),
			eval[float64](page, `document.querySelector("#news").getBoundingClientRect().bottom`), "the footer covers nothing at %d", width)
	}
	page.sees("Times are in America/Argentina/Buenos_Aires. This page is read-only.")

	page.do(chromedp.Click(`//nav//input`))
	assert.Greater(t, eval[int](page, `document.activeElement.offsetWidth`), 300, "the search field has room for typing")
	page.find("order-17")
}

func TestALongQueueNameLeavesRoomForThePeriods(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	long := strings.Repeat("a", 200)
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: long}))
	page := s.open("queue?name="+long, false)
	headingEnd := eval[float64](page, `document.querySelector("h1").getBoundingClientRect().right`)
	assert.Less(t, headingEnd, eval[float64](page, `document.querySelector(".period").getBoundingClientRect().left`))
}

func TestListsShowTheEndOfALongReason(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "hooks"}))
	reason := "POST /hooks/" + strings.Repeat("a", 300) + ": 500 Internal Server Error"
	s.store("hooks", 1, func(_ int, m *amqp.Publishing) { m.Headers[ladder.HeaderFailureReason] = reason })
	s.note(1, func(int) journal.Note {
		return journal.Note{Kind: journal.Retried, Time: time.Now().UnixMilli(), Next: time.Now().Add(time.Hour).UnixMilli(), Queue: "hooks", ID: "a", Attempt: 1, Reason: reason}
	})
	for _, path := range []string{"retrying", "history", "messages?queue=hooks.failed"} {
		assert.Equal(t, []string{reason}, eval[[]string](s.open(path, true),
			`[...document.querySelectorAll("td.reason")].filter((e) => e.scrollWidth <= e.clientWidth).map((e) => e.innerText)`), path)
	}
}

func TestRefreshKeepsTheFocus(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	page := s.open("", true)
	page.do(chromedp.Focus(`//div[@id="tiles"]//a[.="Failed"]`))
	s.fail("broken", "a")
	page.sees("1 failed. Fix the cause") // by the script
	assert.Equal(t, "Failed", eval[string](page, `document.activeElement.textContent`))
}

func TestListsTellIdentifiersApart(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: queue}))
	long := strings.Repeat("x", 254)
	ids := []string{"reminder-21001", "reminder-21002", "0198c5f2-7b1e-7c3a-9d4f-2a6b8e0c1d35", long + "1", long + "2", "1" + long, "2" + long}
	s.store(queue, len(ids), func(i int, m *amqp.Publishing) { m.MessageId, m.Headers[ladder.HeaderFailureKey] = ids[i], ids[i] })
	s.note(len(ids), func(i int) journal.Note {
		n := journal.Note{Kind: journal.Retried, Time: time.Now().UnixMilli(), Next: time.Now().Add(time.Hour).UnixMilli(), Queue: queue, ID: ids[i], Attempt: 1}
		n.SetKey(ids[i])
		return n
	})
	for _, path := range []string{"retrying", "history", "messages?queue=mailer.failed"} {
		page := s.open(path, true)
		for _, width := range []int64{340, 900, 1400} {
			page.do(chromedp.EmulateViewport(width, 1000))
			const cells = `[...document.querySelectorAll(":is(.messages, .notes) tbody th")].filter((e) => e.scrollWidth <= e.clientWidth)`
			name := fmt.Sprint(path, " at ", width)
			assert.ElementsMatch(t, ids, eval[[]string](page, cells+`.map((e) => e.firstChild.textContent.trim())`), name)
			assert.Equal(t, len(ids), eval[int](page, `new Set(`+cells+`.map((e) => e.lastChild.textContent)).size`), "the keys of %s", name)
			assert.LessOrEqual(t, eval[int64](page, `document.documentElement.scrollWidth`), width, name)
		}
	}
}

// storeOrder stores a failed message with a UUID and a JSON body.
func (s *site) storeOrder(reason string) {
	s.Helper()
	s.store(queue, 1, func(_ int, m *amqp.Publishing) {
		m.MessageId = "0198c5f2-7b1e-7c3a-9d4f-2a6b8e0c1d35"
		m.Headers[ladder.HeaderFailureReason] = reason
		m.Body = []byte(`{"order":10482,"customer":"ada@example.com","template":"welcome","locale":"en-GB","coupon":"WINTER"}`)
	})
}

// visibleBody returns the part of the first row's body that is not cut off.
const visibleBody = `(() => {
	const cell = document.querySelector(".messages .body");
	const box = cell.getBoundingClientRect();
	const range = new Range();
	return [...cell.textContent].filter((_, i) => {
		range.setStart(cell.firstChild, i);
		range.setEnd(cell.firstChild, i + 1);
		const { right, bottom, height } = range.getBoundingClientRect();
		return height > 0 && right <= box.right && bottom <= box.bottom;
	}).join("");
})()`

func TestTheFailedListGivesTheBodyRoom(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	const refused, full = "smtp: connection refused", "the mailbox is full"
	check := func(reasons int) {
		page := s.open("messages?queue=mailer.failed", true)
		for _, width := range []int64{1280, 390} {
			page.do(chromedp.EmulateViewport(width, 800))
			rows := eval[string](page, `document.querySelector(".messages").innerText`)
			assert.Contains(t, rows, destination, width)
			assert.Equal(t, reasons, strings.Count(rows, refused)+strings.Count(rows, full), width)
			assert.Contains(t, eval[string](page, visibleBody), `"customer": "ada@example.com", "template": "welcome"`, width)
			assert.Equal(t, 1, eval[int](page, `(() => {
				const range = new Range();
				range.selectNodeContents(document.querySelector(".messages .id a"));
				return range.getClientRects().length;
			})()`), "the lines of a UUID at %d", width)
		}
		page.sees(refused)
	}
	s.storeOrder(refused)
	s.storeOrder(refused)
	check(0)
	s.storeOrder(full)
	check(3)
}

// clippedHints finds the placeholders that are wider than their fields.
const clippedHints = `[...document.querySelectorAll("main input[placeholder]")].filter((field) => {
	field.value = field.placeholder;
	return field.scrollWidth > field.clientWidth;
}).map((field) => field.placeholder)`

func TestTheHintsOfFiltersAreWhole(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.site = newSite(t, nil)
	s.restart(s.pool)
	for _, path := range []string{"messages?queue=mailer.failed", "timers"} {
		page := s.open(path, true)
		for _, width := range []int64{1280, 1024, 390} {
			page.do(chromedp.EmulateViewport(width, 800))
			assert.Empty(t, eval[[]string](page, clippedHints), "%s at %d", path, width)
		}
	}
}
