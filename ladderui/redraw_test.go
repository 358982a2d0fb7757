package ladderui_test

import (
	"fmt"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestARenewalKeepsTheSelectionAndOpenDetails(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	ch := s.channel()
	fill := func(name string, n int) {
		require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: name}))
		for range n {
			require.NoError(t, ch.Publish("", name, false, false, amqp.Publishing{}))
		}
	}
	fill("audit", 1)
	page := s.open("", true)
	page.sees("audit stands still. It has 1 message and no consumer.", "Numbers")
	eval[bool](page, `(() => {
		document.querySelector("details").open = true;
		const text = document.querySelector("#troubles b").nextSibling;
		const start = text.data.indexOf("no consumer");
		getSelection().setBaseAndExtent(text, start, text, start + 11);
		return true;
	})()`)

	fill("audit", 9)
	fill("billing", 15) // its alert comes first
	page.sees("It has 10 messages and no consumer.", "billing stands still")
	assert.Equal(t, "no consumer", eval[string](page, `getSelection().toString()`))
	assert.Contains(t, eval[string](page, `getSelection().anchorNode.parentNode.textContent`), "audit")
	assert.True(t, eval[bool](page, `document.querySelector("details").open`))
}

func TestARenewalKeepsTypedTextAndResults(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	page := s.open("queue?name=mailer", true)
	page.do(chromedp.SendKeys(`//input[@name="note"]`, "provider down"))
	page.fill("For", "4h")
	require.NoError(t, s.operator.Pause(testwait.Context(t), queue))
	page.sees("It is paused")
	assert.Equal(t, []string{"provider down", "4h"}, eval[[]string](page, `[document.activeElement.value, document.querySelector("select").value]`))

	page.click(`//button[.="Change the pause"]`)
	page.renew()
	page.sees("mailer is paused for 4h.")
	assert.Equal(t, "done", eval[string](page, `document.querySelector("h1").nextElementSibling.className`))

	eval[string](page, `document.querySelector("article button").value = "explode"`)
	eval[bool](page, `document.querySelector("article button").click(), true`)
	page.sees("unknown action")
	page.renew()
	assert.Contains(t, page.text(), "unknown action")
}

func TestNoButtonBecomesThatOfAnotherQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	ctx := testwait.Context(t)
	for _, name := range []string{"audit", "billing", "crm"} {
		require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: name}))
		require.NoError(t, s.operator.Pause(ctx, name))
	}
	page := s.open("findings", true)
	page.sees("queue audit", "queue billing", "queue crm")
	const audit = `document.querySelector("[value='resume audit']")`
	center := eval[[]float64](page, `(({x, y, width, height}) => [x + width / 2, y + height / 2])(`+audit+`.getBoundingClientRect())`)
	underPointer := fmt.Sprintf(`document.elementFromPoint(%f, %f).value ?? ""`, center[0], center[1])
	page.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, center[0], center[1]))
	eval[bool](page, audit+`.focus(), true`)

	require.NoError(t, s.operator.Resume(testwait.Context(t), "audit"))
	page.until("queue audit", false)
	assert.Empty(t, eval[string](page, underPointer))
	assert.Equal(t, "BODY", eval[string](page, `document.activeElement.nodeName`))

	page.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, center[0]+1, center[1]))
	require.NoError(t, s.operator.Resume(testwait.Context(t), "billing"))
	page.until("queue billing", false)
	assert.Empty(t, eval[string](page, underPointer), "a hand that trembles still aims at audit")

	page.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, center[0]-200, center[1]))
	assert.Equal(t, "resume crm", eval[string](page, underPointer), "the button works once the pointer has left it")

	eval[string](page, `document.body.style.paddingBottom = "100vh"`) // now the page can scroll
	page.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, center[0], center[1]))
	require.NoError(t, s.operator.Pause(testwait.Context(t), "audit"))
	page.sees("queue audit")
	assert.Equal(t, "resume crm", eval[string](page, underPointer))
}

func TestARenewalKeepsASelectedError(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	retry := func(name string) {
		require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: name}))
		s.noteRetry(name, "disk full")
	}
	retry("audit")
	page := s.open("", true)
	page.sees("disk full")
	eval[bool](page, `getSelection().selectAllChildren(document.querySelector(".reasons th a")), true`)
	retry("billing") // the error's link changes
	page.sees("2 queues")
	assert.Equal(t, "disk full", eval[string](page, `getSelection().toString()`))

	for _, reason := range []string{"refused", "reset", "locked", "denied", "broken"} {
		for _, name := range []string{"audit", "billing", "crm"} {
			s.noteRetry(name, reason)
		}
	}
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "crm"}))
	page.waitFor(`!!document.querySelector("#reasons .others")?.textContent.includes("disk full")`)
	assert.Equal(t, "disk full", eval[string](page, `getSelection().toString()`), "the row has moved to the collapsed table")
}

func TestButtonsThatMoveUnderAMovingPointerAreBlocked(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	require.NoError(t, s.operator.Pause(testwait.Context(t), queue))
	page := s.open("findings", true)
	page.sees("queue mailer")
	assert.True(t, eval[bool](page, `(() => {
		dispatchEvent(new PointerEvent("pointermove", {clientX: 5, clientY: 5}));
		keepingAim(() => at("main").prepend("another line"));
		return getComputedStyle(document.querySelector("article button")).pointerEvents === "none";
	})()`))
	page.waitFor(`!document.querySelector("[data-blocked]")`)
}

// Each round redraws a random list as another one.
func TestRedrawGivesTheFreshPageAndKeepsItsRows(t *testing.T) {
	t.Parallel()
	s := &site{TB: t}
	s.serve(unreachable(t, ladder.Config{}), nil)
	assert.Empty(t, eval[string](s.open("explain", true), `(() => {
		let seed = 1;
		const random = (n) => (seed = seed * 48271 % 2147483647) % n;
		const row = (key) => '<p data-key="' + key + '">' + random(3) + " of <b>" + key + "</b>" + " x".repeat(random(2)) +
			'<button value="' + key + '">go</button></p>';
		const list = () => {
			const keys = [..."abcdefgh"].filter((key) => key === "a" || random(4)).map((key) => [random(100), key]).sort();
			const fresh = document.createElement("div");
			fresh.innerHTML = keys.map(([, key]) => row(key) + ["", "\n", "text", "<hr>"][random(4)]).join("");
			return fresh;
		};
		const part = document.body.appendChild(list());
		for (let round = 0; round < 300; round++) {
			const pick = (selector) => (all => all[random(all.length)])(part.querySelectorAll(selector));
			const button = pick("button");
			const name = pick("b");
			button.focus();
			getSelection().selectAllChildren(name);
			const focus = document.activeElement;
			const fresh = list();
			const wanted = fresh.innerHTML;
			keepingSelection(() => redraw(part, fresh));
			const stays = (key) => wanted.includes('data-key="' + key + '"');
			if (part.innerHTML !== wanted) return round + ": " + part.innerHTML + " is not " + wanted;
			if (stays(focus.value) && document.activeElement !== focus) return round + ": the focus is lost";
			if (stays(name.textContent) && String(getSelection()) !== name.textContent) return round + ": the selection is lost";
		}
		return "";
	})()`))
}

func TestALinkKeepsTheFocusWhenItsNumberChanges(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 1, func(int, *amqp.Publishing) {})
	page := s.open("", true)
	page.do(chromedp.Focus(`//a[@aria-label="1 failed in mailer"]`))
	s.store(queue, 1, func(int, *amqp.Publishing) {})
	page.sees("2 failed")
	assert.Equal(t, "2 failed in mailer", eval[string](page, `document.activeElement.ariaLabel ?? ""`))
}
