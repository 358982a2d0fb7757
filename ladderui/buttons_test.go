package ladderui_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

// A visit is a page in one state, with all its buttons.
type visit struct {
	name           string
	path           string
	firstClick     string // an XPath expression, if only the answer to a form has this state
	withoutScripts bool
	// buttons has a row for each text. If several buttons have that text, each one is clicked.
	buttons map[string]button
}

// A button says what a click must send, and what the user must enter first.
type button struct {
	sends string            // the method and the page
	input map[string]string // by the names of the fields; other fields stay as the page has them
}

var visits = []visit{
	{name: "overview", path: "", buttons: map[string]button{
		"Realign": {sends: "POST /"},
		"Resume":  {sends: "POST /"},
		"Pause…":  {sends: "GET /queue"},
		"Replay…": {sends: "GET /confirm"},
	}},
	{name: "findings", path: "findings", buttons: map[string]button{
		"Realign": {sends: "POST /"},
		"Resume":  {sends: "POST /"},
		"Replay…": {sends: "GET /confirm"},
	}},
	{name: "running queue", path: "queue?name=mailer", buttons: map[string]button{
		"Pause": {sends: "POST /"},
	}},
	{name: "paused queue", path: "queue?name=billing", buttons: map[string]button{
		"Change the pause": {sends: "POST /", input: map[string]string{"for": "4h"}},
		"Resume":           {sends: "POST /"},
	}},
	{name: "retrying", path: "retrying", buttons: map[string]button{
		"Search": {sends: "GET /retrying"},
	}},
	{name: "history", path: "history", buttons: map[string]button{
		"Search": {sends: "GET /history"},
	}},
	{name: "failed", path: "failed", buttons: map[string]button{
		"Replay…": {sends: "GET /confirm"},
	}},
	{name: "parked", path: "parked", buttons: map[string]button{
		"Replay…": {sends: "GET /confirm"},
	}},
	{name: "failed messages", path: "messages?queue=mailer.failed", buttons: map[string]button{
		"Search":            {sends: "GET /messages"},
		"Download CSV":      {sends: "GET /messages.csv"},
		"Replay…":           {sends: "GET /confirm"},
		"Replay selected":   {sends: "POST /messages"},
		"Drop selected…":    {sends: "POST /messages"},
		"Replay all…":       {sends: "GET /confirm"},
		"Drop all…":         {sends: "GET /confirm"},
		"Replay":            {sends: "POST /messages"},
		"Drop this message": {sends: "POST /messages"},
	}},
	{name: "expired messages", path: "messages?queue=billing.failed", buttons: map[string]button{
		"Search":                       {sends: "GET /messages"},
		"Download CSV":                 {sends: "GET /messages.csv"},
		"Replay…":                      {sends: "GET /confirm"},
		"Replay selected":              {sends: "POST /messages"},
		"Drop selected…":               {sends: "POST /messages"},
		"Replay all…":                  {sends: "GET /confirm"},
		"Drop all…":                    {sends: "GET /confirm"},
		"Replay without the deadline…": {sends: "GET /confirm"},
		"Drop this message":            {sends: "POST /messages"},
	}},
	{name: "parked messages", path: "messages?queue=ladder.3x1m.parking", buttons: map[string]button{
		"Search":            {sends: "GET /messages"},
		"Download CSV":      {sends: "GET /messages.csv"},
		"Replay…":           {sends: "GET /confirm"},
		"Replay selected":   {sends: "POST /messages"},
		"Drop selected…":    {sends: "POST /messages"},
		"Replay all…":       {sends: "GET /confirm"},
		"Drop all…":         {sends: "GET /confirm"},
		"Replay":            {sends: "POST /messages"},
		"Replay to…":        {sends: "GET /confirm"},
		"Drop this message": {sends: "POST /messages"},
	}},
	{name: "failed message", path: "message?queue=mailer.failed&search=welcome-ann", buttons: map[string]button{
		"Replay…":                  {sends: "GET /confirm"},
		"Drop…":                    {sends: "GET /confirm"},
		"Replay corrected message": {sends: "POST /message"},
	}},
	{name: "expired message", path: "message?queue=billing.failed&search=too-late", buttons: map[string]button{
		"Replay without the deadline…": {sends: "GET /confirm"},
		"Drop…":                        {sends: "GET /confirm"},
		"Replay corrected message":     {sends: "POST /message"},
	}},
	{name: "routable message", path: "message?queue=ladder.3x1m.parking&search=invoice-17", buttons: map[string]button{
		"Replay…": {sends: "GET /confirm"},
		"Drop…":   {sends: "GET /confirm"},
	}},
	{name: "unroutable message", path: "message?queue=ladder.3x1m.parking&search=stray", buttons: map[string]button{
		"Replay to…": {sends: "GET /confirm"},
		"Drop…":      {sends: "GET /confirm"},
	}},
	{name: "confirm a replay", path: "confirm?queue=mailer.failed&do=replay", buttons: map[string]button{
		"Replay 1 message": {sends: "POST /confirm"},
	}},
	{name: "confirm a partly routable replay", path: "confirm?queue=ladder.3x1m.parking&do=replay", buttons: map[string]button{
		"Replay 2 messages": {sends: "POST /confirm"},
	}},
	{name: "confirm an unroutable replay", path: "confirm?queue=ladder.3x1m.parking&search=stray&do=replay", buttons: map[string]button{
		"Replay 1 message": {sends: "POST /confirm", input: map[string]string{"to": "invoice"}},
	}},
	{name: "confirm a drop", path: "confirm?queue=mailer.failed&do=drop", buttons: map[string]button{
		"Drop 1 message": {sends: "POST /confirm"},
	}},
	{name: "waiting timer", path: "timers?search=trial", buttons: timerButtons(map[string]button{
		"Move":              {sends: "POST /timers", input: map[string]string{"due": "3h"}},
		"Cancel this timer": {sends: "POST /timers"},
	})},
	{name: "timer that backs off", path: "timers?search=reminder", buttons: timerButtons(map[string]button{
		"Resend": {sends: "POST /timers"},
	})},
	{name: "unsendable timer", path: "timers?search=order:42", buttons: timerButtons(map[string]button{
		"Resend":            {sends: "POST /timers"},
		"Cancel this timer": {sends: "POST /timers"},
	})},
	{
		name:       "question about longer keys",
		path:       "timers?search=order",
		firstClick: `//button[@aria-label="Resend order:4"]`,
		buttons: timerButtons(map[string]button{
			"Resend all of them": {sends: "POST /timers"},
			"Resend":             {sends: "POST /timers"},
			"Cancel this timer":  {sends: "POST /timers"},
		}),
	},
	{name: "prefix form", path: "prefix", buttons: map[string]button{
		"Move all…":   {sends: "GET /prefix", input: map[string]string{"destination": destination, "prefix": "trial:", "by": "3h"}},
		"Cancel all…": {sends: "GET /prefix", input: map[string]string{"destination": destination, "prefix": "trial:"}},
	}},
	{name: "move by prefix", path: prefixPath("trial:", "move", "3h"), buttons: map[string]button{
		"Move 1 timer": {sends: "POST /prefix"},
	}},
	{name: "cancel by prefix", path: prefixPath("trial:", "cancel", ""), buttons: map[string]button{
		"Cancel 1 timer": {sends: "POST /prefix"},
	}},
	{name: "add", path: "add", buttons: map[string]button{
		"Add timers": {sends: "POST /add", input: map[string]string{"destination": destination, "lines": `{"key": 1, "delay": "1h"}`}},
	}},
	{name: "schedules", path: "schedules", buttons: map[string]button{
		"Search":            {sends: "GET /schedules"},
		"Run now":           {sends: "POST /schedules"},
		"Pause":             {sends: "POST /schedules"},
		"Resume":            {sends: "POST /schedules"},
		"End this schedule": {sends: "POST /schedules"},
	}},
	{name: "find form", path: "find", buttons: map[string]button{
		"Find": {sends: "GET /find", input: map[string]string{"text": "welcome-ann"}},
	}},
	{name: "found message", path: "find?text=welcome-ann", buttons: map[string]button{
		"Find":             {sends: "GET /find"},
		"Open the message": {sends: "GET /message"},
	}},
	// With scripts, the browser explains a delay by itself, and deliberately sends nothing.
	{name: "explain", path: "explain", withoutScripts: true, buttons: map[string]button{
		"Explain": {sends: "GET /explain"},
	}},
}

// timerButtons adds the buttons that each list of timers has.
func timerButtons(buttons map[string]button) map[string]button {
	buttons["Search"] = button{sends: "GET /timers"}
	buttons["Add timers"] = button{sends: "GET /add"}
	buttons["Cancel or move many timers"] = button{sends: "GET /prefix"}
	return buttons
}

// A browser can refuse to send a form, for example because a required field that belongs to another
// button is empty. Tests that post forms themselves don't notice that.
func TestFaultEveryButtonSendsItsRequest(t *testing.T) { //nolint:tparallel // the visits share a tab
	t.Parallel()
	s := newSiteWithAllButtons(t)
	g := s.newGateway()
	shared := s.openURL("about:blank", true) // a new tab for each visit would be slow
	var visited []string
	var clicked []shownButton
	for _, v := range visits {
		page, _, _ := strings.Cut(v.path, "?")
		visited = append(visited, page)
		t.Run(v.name, func(t *testing.T) {
			clicked = append(clicked, v.clickAll(&tab{t, shared.ctx}, g, s.server.Config.Handler)...)
		})
	}
	t.Run("all pages are visited", func(t *testing.T) {
		assert.Subset(t, visited, ladderui.PageNames())
	})
	if t.Failed() { // the next check would only repeat the failure
		return
	}
	t.Run("all buttons of the templates are clicked", func(t *testing.T) {
		for _, source := range buttonsInTemplates(t) {
			pattern := patternOfOutput(source)
			matches := func(b shownButton) bool { return pattern.MatchString(b.Markup) }
			assert.True(t, slices.ContainsFunc(clicked, matches), "no visit shows %s", source)
		}
	})
}

// newSiteWithAllButtons returns a site with each state that brings a button.
func newSiteWithAllButtons(t *testing.T) *site {
	t.Helper()
	s := newSite(t, nil)
	config := s.operator.Ladder().Config()
	config.Journal = true
	l, err := ladder.New(config)
	require.NoError(t, err)
	s.operator = s.operator.For(l)

	// Both messages are parked. The first becomes routable when billing is declared.
	s.publish("invoice", "invoice-17")
	s.publish("nowhere", "stray")
	s.until(func(r *ops.Report) bool { return *r.Parking.Ready == 2 })
	billing := ops.ConsumerObjects{Queue: "billing", Destinations: []string{"invoice"}}
	require.NoError(t, s.operator.Declare(testwait.Context(t), billing))
	require.NoError(t, s.operator.Pause(testwait.Context(t), billing.Queue))
	s.store(queue, 1, func(_ int, m *amqp.Publishing) { m.Body = []byte("welcome-ann") })
	s.store(billing.Queue, 1, func(_ int, m *amqp.Publishing) {
		m.Headers[ladder.HeaderDeadline] = christmas.UnixMilli()
		m.Body = []byte("too-late")
	})
	s.noteRetry(queue, "disk full")

	// A waiting message that is older than the broker's start brings the button Realign.
	route, err := l.Route(l.Horizon(), destination)
	require.NoError(t, err)
	old := amqp.Publishing{Headers: amqp.Table{ladder.HeaderNotBefore: christmas.UnixMilli()}}
	require.NoError(t, s.channel().Publish(route.Exchange, route.Key, false, false, old))

	timers := newTimerSite(t)
	timers.schedule(destination, "trial:1")
	timers.claimed(destination, "reminder", 13, time.Now().Add(time.Hour).Format(time.RFC3339))
	timers.claimed(destination, "order:4", 1, "-infinity")
	timers.claimed(destination, "order:42", 1, "-infinity")
	timers.repeat(destination, "active")
	timers.repeat(destination, "paused")
	timers.exec(`UPDATE ladder.recurring SET paused = key = 'paused'`)

	s.serve(s.operator, func(c *ladderui.Config) { c.Timers, c.Database = timers.timers, timers.pool })
	s.await("findings", string(ops.BrokerRestarted)) // as a finding, or after a day as a note
	report, err := s.operator.Inspect(testwait.Context(t))
	require.NoError(t, err)
	isRestart := func(note string) bool { return strings.HasPrefix(note, string(ops.BrokerRestarted)) }
	if slices.ContainsFunc(report.Notes, isRestart) {
		t.Skip("no page offers Realign, because the broker has run for over a day")
	}
	return s
}

// clickAll opens the page, compares its buttons with the table, and clicks on each one.
func (v visit) clickAll(page *tab, g *gateway, site http.Handler) []shownButton {
	page.Helper()
	scripts := emulation.SetScriptExecutionDisabledParams{Value: v.withoutScripts}
	_, err := chromedp.Call(page.ctx, emulation.SetScriptExecutionDisabled, scripts)
	require.NoError(page, err)
	g.use(intercept(site, site.ServeHTTP))
	shown := v.awaitButtons(page, g.url+v.path)

	// The gateway keeps all clicks from the site. After a 204, a browser stays on its page.
	requests := make(chan string, 100)
	g.use(intercept(site, func(w http.ResponseWriter, r *http.Request) {
		requests <- r.Method + " " + strings.TrimPrefix(r.URL.Path, "/admin/ladder")
		w.WriteHeader(http.StatusNoContent)
	}))
	for i, b := range shown {
		want := v.buttons[b.Text]
		page.clickButton(i, want.input)
		select {
		case got := <-requests:
			assert.Equal(page, want.sends, got, b.Markup)
		case <-testwait.Context(page).Done():
			require.FailNow(page, "no request follows a click", "%s on %q", b.Markup, v.path)
		}
	}
	assert.Empty(page, requests, "a click has sent several requests")
	return shown
}

// intercept passes all requests to next, except those that a page makes by itself. Renewals get no
// answer, because an answer could move a button away from the mouse.
func intercept(site http.Handler, next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch strings.TrimPrefix(r.URL.Path, "/admin/ladder/") {
		case "waiting":
			<-r.Context().Done()
		case "page.css", "page.js":
			site.ServeHTTP(w, r)
		default:
			next(w, r)
		}
	}
}

// A shownButton is a button as the browser has it.
type shownButton struct{ Text, Markup string }

// allButtons includes the links that look like buttons. It omits hidden inputs, which only keep
// the Enter key from submitting a form.
const allButtons = `[...document.querySelectorAll(
	"button, .button, input:not([hidden]):is([type=submit], [type=button], [type=image], [type=reset])")]`

// awaitButtons returns the page's buttons, and fails if they differ from the table. It loads the
// page again while one is missing, because the broker's statistics lag behind.
func (v visit) awaitButtons(page *tab, url string) (shown []shownButton) {
	page.Helper()
	var missing map[string]button
	testwait.Poll(testwait.Limit, func() bool {
		page.do(chromedp.Navigate(url))
		if v.firstClick != "" {
			page.clickInDetails(v.firstClick)
		}
		shown = eval[[]shownButton](page, allButtons+`.map((button) => ({
			Text: button.textContent.trim() || button.value,
			Markup: button.outerHTML.replaceAll('=""', ""),
		}))`)
		missing = maps.Clone(v.buttons)
		for _, b := range shown {
			delete(missing, b.Text)
		}
		return len(missing) == 0
	})
	require.Empty(page, missing, "the page lacks buttons of the table:\n%s", page.text())
	for _, b := range shown {
		_, isListed := v.buttons[b.Text]
		require.True(page, isListed, "the table lacks %s", b.Markup)
	}
	return shown
}

// openDetails opens the details that hide an element. Those of a row are in the row above.
const openDetails = `((element) => {
	for (let parent = element; parent; parent = parent.parentElement) {
		if (parent.matches("details")) parent.open = true;
		if (parent.matches("tr.detail")) parent.previousElementSibling.querySelector("details.more").open = true;
	}
	return true;
})`

// clickInDetails is like click, but first opens the details that hide the element.
func (t *tab) clickInDetails(path string) {
	t.Helper()
	eval[bool](t, fmt.Sprintf(`%s(document.evaluate(%q, document).iterateNext())`, openDetails, path))
	t.click(path)
}

// clickButton enters the input, and clicks with the mouse on the button with an index in
// allButtons. It resets the form first, so that no input for an earlier button remains.
func (t *tab) clickButton(index int, input map[string]string) {
	t.Helper()
	values, err := json.Marshal(input)
	require.NoError(t, err)
	type target struct {
		X, Y        float64
		IsReachable bool
		Markup      string
	}
	at := eval[target](t, fmt.Sprintf(`((button, input) => {
		%s(button);
		button.form?.reset();
		for (const name in input) button.form.elements[name].value = input[name];
		button.scrollIntoView({ block: "center" });
		const box = button.getClientRects()[0] ?? new DOMRect();
		const X = box.x + box.width / 2;
		const Y = box.y + box.height / 2;
		return { X, Y, IsReachable: button.contains(document.elementFromPoint(X, Y)), Markup: button.outerHTML };
	})(%s[%d], %s)`, openDetails, allButtons, index, values))
	require.True(t, at.IsReachable, "the mouse can't reach %s", at.Markup)
	t.do(chromedp.MouseClickXY(at.X, at.Y))
}

var (
	buttonSource   = regexp.MustCompile(`(?s)<button.*?</button>|<a [^>]*class="button[ "].*?</a>`)
	templateAction = regexp.MustCompile(`(?s){{(if|with) .*?{{end}}|{{.*?}}`)
)

// buttonsInTemplates returns the source of each button.
func buttonsInTemplates(t *testing.T) (sources []string) {
	t.Helper()
	names, err := filepath.Glob("assets/*.html")
	require.NoError(t, err)
	for _, name := range names {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		sources = append(sources, buttonSource.FindAllString(string(text), -1)...)
	}
	require.NotEmpty(t, sources)
	return sources
}

// patternOfOutput returns a pattern for the markup that a button's source can produce. It can't
// tell two buttons apart if their sources differ only in template actions.
func patternOfOutput(source string) *regexp.Regexp {
	literals := templateAction.Split(source, -1)
	for i, literal := range literals {
		literals[i] = regexp.QuoteMeta(literal)
	}
	return regexp.MustCompile(strings.Join(literals, ".*"))
}
