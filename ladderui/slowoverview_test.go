package ladderui_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// openSlowOverview returns when the table of queues is visible, and does not wait for the rest.
func (s *site) openSlowOverview(scripts bool) *tab {
	s.Helper()
	return s.openSlowOverviewAt(s.server.URL+"/admin/ladder/", scripts)
}

func (s *site) openSlowOverviewAt(url string, scripts bool) *tab {
	s.Helper()
	page := s.openURL(url+"page.css", scripts)
	eval[string](page, `location.href = "./"`)
	require.True(s, testwait.Poll(stepLimit, func() bool {
		hasTable, _ := chromedp.Run(page.ctx, chromedp.Evaluate[bool](`!!document.querySelector("#ahead ~ .progress, .current")`)) // it fails between two pages
		return hasTable
	}))
	return page
}

// partsOfOverview lists the parts in the order of the document.
const partsOfOverview = `[...document.querySelectorAll("#findings, #tiles, #reasons, #board, #ahead, #news")].map((part) => part.id).join(" ")`

func TestASlowOverviewIsNotGreenBeforeItsInspectionEnds(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.await("", "Pause mailer")
	release := s.holdInspections()
	page := s.openSlowOverview(true)
	assert.Regexp(t, `(?s)Checking the ladder.*Ready.*Pause…`, page.text())
	assert.NotContains(t, page.text(), "No problems found")

	release()
	page.sees("No problems found")
	assert.NotContains(t, page.text(), "Checking the ladder")
}

func TestTheMenuOfASlowOverviewGetsTheCountsOfItsTable(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 3, func(int, *amqp.Publishing) {})
	s.await("", "3 failed")
	s.proxyAPI(func(r *http.Request) {
		switch {
		case isForSurvey(r):
			<-r.Context().Done()
		case r.URL.Path == "/api/overview":
			time.Sleep(2 * time.Second) // the page header does not wait so long
		}
	})
	menu := eval[string](s.openSlowOverview(true), `document.querySelector("header").innerText`)
	contains(t, menu, fixture.VHostOf(t, s.url), "Failed\n3\n")
}

func TestTheLatePartsOfAnOverviewMoveNoOtherButtonUnderThePointer(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 3, func(int, *amqp.Publishing) {})
	for i := range 9 {
		name := fmt.Sprint("queue-", i)
		require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: name}))
	}
	s.reasons("smtp: connection refused")
	s.await("", "Pause queue-8")
	release := s.holdInspections()
	page := s.openSlowOverview(true)
	const last = `[...document.querySelectorAll(".queues .button")].at(-1)`
	aimedAt := eval[string](page, last+`.ariaLabel`)
	center := eval[[]float64](page, `(({x, y, width, height}) => [x + width / 2, y + height / 2])(`+last+`.getBoundingClientRect())`)
	page.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, center[0], center[1]))
	eval[bool](page, `window.guarded = [], window.guard = keepingAim, keepingAim = (change) => guard(() => {
		const late = [...document.querySelectorAll("#ahead ~ * > #findings, #ahead ~ #reasons")];
		const hidden = late.filter((part) => !part.checkVisibility());
		change();
		guarded.push(...hidden.filter((part) => part.checkVisibility()).map((part) => part.id));
	}), true`)
	page.waitFor(`!isPointerMoving()`)

	release()
	page.sees("smtp: connection refused", "3 failed")
	underPointer := eval[string](page, fmt.Sprintf(`document.elementFromPoint(%f, %f).closest(".button")?.ariaLabel ?? ""`, center[0], center[1]))
	assert.Contains(t, []string{aimedAt, ""}, underPointer)
	assert.Equal(t, []string{"findings", "reasons"}, eval[[]string](page, `guarded`), "both parts must appear under the guard")
	assert.Equal(t, "findings tiles reasons board news", eval[string](page, partsOfOverview))

	eval[bool](page, `window.parts = [...document.querySelectorAll("#findings, #tiles, #reasons, #board")], true`)
	page.renew()
	assert.True(t, eval[bool](page, `parts.every((part) => part.isConnected)`), "a renewal recognizes the parts")
}

func TestASlowOverviewIsCompleteWithoutScripts(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 3, func(int, *amqp.Publishing) {})
	s.reasons("smtp: connection refused")
	release := s.holdInspections()
	page := s.openSlowOverview(false)
	release()
	page.sees("its findings follow below the queues", "3 failed", "smtp: connection refused")
	assert.Equal(t, "tiles board ahead findings reasons news", eval[string](page, partsOfOverview))
	assert.NotContains(t, page.text(), "Checking the ladder")
}

// Such a change would move the table before the script's guard can act.
func TestTheEndOfASlowOverviewChangesNoLayoutByItself(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.await("", "Pause mailer")
	s.holdInspections()
	layouts := eval[[]string](s.openSlowOverview(true), `(() => {
		const layout = () => at("board").offsetTop + " of " + at("main").offsetHeight;
		const before = layout();
		at("main").insertAdjacentHTML("beforeend", '<p id="news"></p>');
		return [before, layout()];
	})()`)
	assert.Equal(t, layouts[0], layouts[1])
}

func TestASlowOverviewThatIsStoppedSaysSo(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.await("", "Pause mailer")
	s.holdInspections()
	page := s.openSlowOverview(true)
	eval[bool](page, `stop(), true`)
	page.sees("This page is out of date: only a part of it has arrived.", "Pause…")
	assert.NotContains(t, page.text(), "Checking the ladder")
}

// Chromium stops the load at the click, long before the next page arrives.
func TestASlowOverviewIsNotOutOfDateWhileItsReaderLeaves(t *testing.T) {
	t.Parallel()
	for name, target := range map[string]string{"button": `[aria-label="Resume mailer"]`, "link": `.queues a`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, nil)
			s.browser = fullBrowser
			require.NoError(t, s.operator.Pause(testwait.Context(t), queue))
			s.await("", "Resume mailer")
			s.holdInspections()
			g := s.newGateway()
			page := s.openSlowOverviewAt(g.url, true)
			g.use(func(_ http.ResponseWriter, r *http.Request) {
				_ = r.ParseForm() // otherwise the server would not notice that the browser has gone
				<-r.Context().Done()
			})

			// The browser answers no questions while it waits for a page, so the script cancels that.
			eval[bool](page, fmt.Sprintf(`setTimeout(async () => {
				document.querySelector(%q).click();
				while (document.readyState === "loading") await sleep(50);
				await sleep(1000);
				window.noticeWhileLeaving = at("news")?.textContent ?? "";
				stop();
			}), true`, target))
			page.sees("This page is out of date: only a part of it has arrived.")
			page.waitFor(`"noticeWhileLeaving" in window`)
			assert.Empty(t, eval[string](page, `noticeWhileLeaving`))
		})
	}
}
