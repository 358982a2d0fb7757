package ladderui_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A browser is shared by tests, and starts when the first one needs it.
type browser struct {
	sync.Once
	program string          // "" lets chromedp find one
	ctx     context.Context //nolint:containedctx // chromedp's contexts are its handles
	err     error
}

var (
	// headlessShell is Chromium's engine alone, which needs half the CPU time.
	headlessShell = &browser{program: "chromium-headless-shell"}
	// fullBrowser is for tests of reloads and of the history, where the shell can behave differently.
	fullBrowser = &browser{}
)

// usualBrowser returns the headless shell if it is installed.
func usualBrowser() *browser {
	if _, err := exec.LookPath(headlessShell.program); err != nil {
		return fullBrowser
	}
	return headlessShell
}

func (b *browser) start(tb testing.TB) (context.Context, error) {
	tb.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.WSURLReadTimeout(testwait.Limit))
	if b.program != "" {
		options = append(options, chromedp.ExecPath(b.program))
	}
	allocator, end := chromedp.NewExecAllocator(context.Background(), options...)
	brokertest.AfterTests(tb, func() error {
		end()
		return nil
	})
	ctx, _ := chromedp.NewContext(allocator)
	return ctx, chromedp.Do(ctx)
}

// A tab is a tab of the browser.
type tab struct {
	testing.TB
	ctx context.Context
}

// open opens the page in a tab in Berlin, with scripts or without.
func (s *site) open(path string, scripts bool) *tab {
	s.Helper()
	return s.openURL(s.server.URL+"/admin/ladder/"+path, scripts)
}

func (s *site) openURL(url string, scripts bool) *tab {
	s.Helper()
	testserver.Slow(s.TB)
	b := cmp.Or(s.browser, usualBrowser())
	b.Do(func() { b.ctx, b.err = b.start(s) })
	if errors.Is(b.err, exec.ErrNotFound) && os.Getenv("CI") == "" {
		s.Skip("there is no Chromium: run scripts/ensure-chromium")
	}
	require.NoError(s, b.err)
	ctx, cancel := chromedp.NewContext(b.ctx)
	s.Cleanup(cancel)
	_, err := chromedp.Call(ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: !scripts})
	require.NoError(s, err)
	_, err = chromedp.Call(ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Europe/Berlin"})
	require.NoError(s, err)
	t := &tab{s, ctx}
	t.do(chromedp.EmulateViewport(1400, 1000), chromedp.Navigate(url))
	return t
}

func (t *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	require.NoError(t, chromedp.Do(ctx, steps...))
}

// eval returns the value of an expression in the page.
func eval[T any](t *tab, expression string) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	value, err := chromedp.Run(ctx, chromedp.Evaluate[T](expression))
	require.NoError(t, err)
	return value
}

// click clicks on what an XPath expression finds, and waits for the page that this loads, if any.
func (t *tab) click(path string) {
	t.Helper()
	loads := eval[bool](t, fmt.Sprintf(`window.leaving = document.evaluate(%q, document).iterateNext().matches("a, button:not([formaction])")`, path))
	t.do(chromedp.Click(path))
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	for ; loads; time.Sleep(20 * time.Millisecond) {
		loaded, err := chromedp.Run(ctx, chromedp.Evaluate[bool](`!window.leaving && document.readyState === "complete"`))
		loads = err != nil || !loaded
		require.NoError(t, ctx.Err(), "no page after a click on %s", path)
	}
}

// goTo clicks on a link of the navigation.
func (t *tab) goTo(title string) {
	t.Helper()
	t.click(`//nav/a[span="` + title + `"]`)
}

// fill sets the value of the field with a label.
func (t *tab) fill(label, value string) {
	t.Helper()
	t.do(chromedp.SetValue(fmt.Sprintf(`//label[starts-with(., %q)]/*`, label), value))
}

// sees waits until the page contains all texts.
func (t *tab) sees(texts ...string) {
	t.Helper()
	for _, text := range texts {
		t.until(text, true)
	}
}

// until waits until the page contains a text, or does not contain it.
func (t *tab) until(text string, has bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	for last := ""; ; time.Sleep(50 * time.Millisecond) {
		all, err := chromedp.Run(ctx, chromedp.Evaluate[string](`(document.readyState === "complete" ? document.body : null).innerText`)) // it fails while a page loads
		if err == nil && strings.Contains(all, text) == has {
			return
		}
		last = cmp.Or(all, last)
		require.NoError(t, ctx.Err(), "%q on the page must be %t: %v\n%s", text, has, err, last)
	}
}

// reloadUntil opens the start page again until it contains a text.
func (t *tab) reloadUntil(text string) {
	t.Helper()
	for ctx := testwait.Context(t); ; time.Sleep(500 * time.Millisecond) {
		t.do(chromedp.Navigate(eval[string](t, `new URL("./", location).href`)))
		all := eval[string](t, `document.body.innerText`)
		if strings.Contains(all, text) {
			return
		}
		require.NoError(t, ctx.Err(), "%q is not on the page:\n%s", text, all)
	}
}

// renew lets the page renew itself now, and waits until it has.
func (t *tab) renew() {
	t.Helper()
	eval[bool](t, `window.renewed = false, renew().then(() => { window.renewed = true }), true`)
	t.waitFor(`window.renewed`)
}

func (t *tab) waitFor(condition string) {
	t.Helper()
	require.True(t, testwait.Poll(stepLimit, func() bool { return eval[bool](t, condition) }), condition)
}

func (t *tab) text() string {
	t.Helper()
	return eval[string](t, `document.body.innerText`)
}

func (t *tab) hasProblemInTitle() bool {
	t.Helper()
	return strings.HasPrefix(eval[string](t, `document.title`), "(!) ")
}

// confirm presses the button of a confirmation, checks the result, and returns to the list.
func (t *tab) confirm(button, result string) {
	t.Helper()
	t.click(fmt.Sprintf(`//button[.=%q]`, button))
	t.sees(result)
	t.click(`//a[.="Back to the messages"]`)
}

// details opens the details of the first message whose row has a text, and returns their path.
func (t *tab) details(text string) string {
	t.Helper()
	row := fmt.Sprintf(`(//tr[td/details[@class="more"]][contains(., %q)])[1]`, text)
	t.click(row + "//summary")
	return row + "/following-sibling::tr[1]"
}

// find submits the search field of the menu.
func (t *tab) find(text string) {
	t.Helper()
	t.do(chromedp.SendKeys(`//nav//input[@name="text"]`, text+"\r"))
	t.sees("are never searched")
}
