package ladderui_test

import (
	"fmt"
	"io"
	"net/http"
	"path"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The other tests use Chromium. This one repeats a few of their steps in the engine of Safari.
//
// The test is not parallel. WebKit's driver picks a free port before its browser listens on it, and
// hangs if the server of another test takes that port meanwhile.
func TestFaultLongInWebKit(t *testing.T) {
	t.Run("reload", reloadRepeatsNoAction)
	t.Run("search", func(t *testing.T) { searchShowsOnlyItsNewestProgress(t, true) })
	t.Run("search without scripts", func(t *testing.T) { searchShowsOnlyItsNewestProgress(t, false) })
	t.Run("renewal", overviewRenewsItself)
	t.Run("slow overview", latePartsOfAnOverviewTakeTheirPlaces)
	t.Run("narrow window", theTableKeepsItsPlaceInANarrowWindow)
	t.Run("enter", enterOnATickedBoxSendsNoForm)
}

func reloadRepeatsNoAction(t *testing.T) {
	s := newSite(t, nil)
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: queue}))
	require.NoError(t, s.operator.Pause(testwait.Context(t), queue))
	s.await("findings", "queue-paused")
	g, posts := s.newCountingGateway()
	page := newWebKit(t)
	page.open(g.url + "findings")
	page.submit(`//button[.="Resume"]`)
	page.sees("mailer is resumed.")

	require.NoError(t, s.operator.Pause(testwait.Context(t), queue)) // a colleague's pause
	page.reload()
	assert.EqualValues(t, 1, posts.Load(), "POST requests")
	isPaused, err := s.operator.IsPaused(testwait.Context(t), queue)
	require.NoError(t, err)
	assert.True(t, isPaused, "the colleague's pause must stay")
}

// The gateway sends each part of a recorded answer only after the browser has shown the last one.
func searchShowsOnlyItsNewestProgress(t *testing.T, scripts bool) {
	t.Helper()
	const (
		search = "find?text=ada"
		first  = `<p class="note progress">Searching.</p>`
		second = `<p class="note progress">Searched 1 of 3 places.</p>`
		third  = `<p class="note progress">Searched 2 of 3 places.</p>`
	)
	s := newSite(t, nil)
	top, rest, hasProgress := strings.Cut(s.await(search, "Nothing was found"), first)
	require.True(t, hasProgress)
	parts := make(chan string, 4)
	g := s.newGateway()
	g.use(func(w http.ResponseWriter, r *http.Request) {
		name := path.Base(r.URL.Path)
		switch {
		case name == "find":
			streamParts(w, r, parts)
		case name == "page.js" && !scripts:
			http.NotFound(w, r)
		default:
			s.server.Config.Handler.ServeHTTP(w, r)
		}
	})
	page := newWebKit(t)

	parts <- top + first
	page.startOpening(g.url + search)
	page.sees("Searching.")
	parts <- second
	page.sees("Searched 1 of")
	parts <- third
	page.sees("Searched 2 of")
	assert.NotRegexp(t, `Searching\.|Searched 1 of`, page.text(), "while the page arrives")

	parts <- rest
	close(parts)
	page.waitUntilLoaded()
	page.sees("Nothing was found")
	assert.NotRegexp(t, `Searching\.|Searched \d`, page.text(), "on the finished page")
}

// streamParts sends each part of a page at once, until the channel closes or the browser leaves.
func streamParts(w http.ResponseWriter, r *http.Request, parts <-chan string) {
	for {
		select {
		case part, isOpen := <-parts:
			if !isOpen {
				return
			}
			_, _ = io.WriteString(w, part)
			_ = http.NewResponseController(w).Flush()
		case <-r.Context().Done():
			return
		}
	}
}

func overviewRenewsItself(t *testing.T) {
	s := newSite(t, nil)
	s.await("", "No problems found")
	page := newWebKit(t)
	page.open(s.server.URL + "/admin/ladder/")
	page.sees("No problems found")
	s.store(queue, 3, func(int, *amqp.Publishing) {})
	page.sees("3 failed")
	assert.NotRegexp(t, "No problems found|out of date", page.text())
}

func latePartsOfAnOverviewTakeTheirPlaces(t *testing.T) {
	s := newSite(t, nil)
	s.store(queue, 3, func(int, *amqp.Publishing) {})
	s.reasons("smtp: connection refused")
	page := newWebKit(t)
	release := s.holdInspections()
	page.startOpening(s.server.URL + "/admin/ladder/")
	page.waitFor(`!!document.querySelector(".current")`)
	assert.Regexp(t, `(?s)Checking the ladder.*Ready.*Pause…`, page.text())
	assert.Equal(t, 1, strings.Count(page.text(), "Checking the ladder"))

	release()
	page.waitUntilLoaded()
	assert.Regexp(t, `(?s)3 failed.*Ready.*smtp: connection refused.*Pause…`, page.text())
	assert.NotContains(t, page.text(), "Checking the ladder")
}

func theTableKeepsItsPlaceInANarrowWindow(t *testing.T) {
	s := newSite(t, nil)
	for i := range 9 {
		require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: fmt.Sprint("queue-", i)}))
	}
	s.store(queue, 3, func(int, *amqp.Publishing) {})
	s.reasons("smtp: connection refused")
	s.await("", "Pause queue-8")
	page := newWebKit(t)
	page.resize(390, 700)
	release := s.holdInspections()
	page.startOpening(s.server.URL + "/admin/ladder/")
	page.waitFor(`!!document.querySelector(".current")`)
	const table = `document.querySelector(".queues")`
	top := func() (pixels float64) {
		require.NoError(t, page.eval(table+`.getBoundingClientRect().top`, &pixels))
		return pixels
	}
	require.NoError(t, page.eval(table+`.scrollIntoView()`, nil))
	before := top()

	release()
	page.waitUntilLoaded()
	page.sees("smtp: connection refused")
	assert.InDelta(t, before, top(), 2, "after the late parts")

	s.publish("nowhere", "parked")
	page.sees("1 parked")
	assert.InDelta(t, before, top(), 2, "after a renewal")
}

func enterOnATickedBoxSendsNoForm(t *testing.T) {
	s := newSite(t, nil)
	s.store(queue, 2, func(int, *amqp.Publishing) {})
	g, posts := s.newCountingGateway()
	page := newWebKit(t)
	page.open(g.url + "messages?queue=mailer.failed")
	require.NoError(t, page.eval(watchForms, nil))
	const box = `//input[@aria-label="Select id-0"]`
	page.click(box)
	page.press(box, enterKey)
	require.False(t, page.isTrue(hasPosted))

	page.submit(`//button[.="Drop selected…"]`)
	page.sees("Drop 1 message")
	assert.True(t, page.isTrue(hasPosted))
	assert.EqualValues(t, 1, posts.Load(), "POST requests")
}
