
// This file renews an open page from the route "waiting": see renewal.go.

const isRenewedWhole = () => !at("news").dataset.refresh.endsWith("?of=menu");

// A login proxy answers with a redirect, and starts a login each time. Each new login replaces the
// cookie of one in another tab. So after a redirect the page waits until its reader returns to it.
let wasRedirected = false;

// fetchRenewal returns the fresh page, or the problem that has prevented a renewal.
async function fetchRenewal() {
  let answer, text;
  wasRedirected = false;
  try {
    answer = await fetch(at("news").dataset.refresh, { signal: AbortSignal.timeout(30000), redirect: "manual" });
    text = await answer.text();
  } catch {
    return { problem: "its server does not answer." };
  }
  wasRedirected = answer.type === "opaqueredirect";
  const fresh = new DOMParser().parseFromString(text, "text/html");
  const news = fresh.querySelector("#news[data-refresh]");
  if (!news) return { problem: describeForeignAnswer(answer) };
  if (news.textContent) return { problem: news.textContent };
  return { fresh };
}

function describeForeignAnswer({ ok, status }) {
  const advice = ", so your login may have expired. Reload the page.";
  if (ok || wasRedirected) return "another page has answered" + advice;
  if (status === 401 || status === 403) return "its server refuses it" + advice;
  return `its server answers with the status ${status}.`;
}

// Only a load can make the findings that have the attribute data-inspected. If the replica that has
// made one is gone, the finding disappears although the problem may remain.
let lostFindingNotice = "";

function show(fresh) {
  const inspectedAt = Number(document.querySelector(".findings:has([data-inspected])")?.dataset.read);
  localize(fresh);
  if (isRenewedWhole()) redraw(at("main"), fresh.getElementById("main"));
  const keepsFindings = document.querySelector(".findings[data-ignored]"); // see knowsMore
  if (keepsFindings) fresh.getElementById("count-findings").remove();
  for (const part of fresh.querySelectorAll(isRenewedWhole() ? "header [data-live]" : "[data-live]")) {
    if (at(part.id)) redraw(at(part.id), part);
  }
  if (isRenewedWhole()) document.title = fresh.title;
  if (Number(at("findings")?.dataset.read) < inspectedAt) {
    lostFindingNotice = "a problem that it has shown must be checked again. Reload the page.";
  }
}

// markTitle begins the title with "(!)" if there is a problem. Notes have none of these classes.
function markTitle() {
  const showsProblem = isRenewedWhole() && document.querySelector("header .bad, .alert.bad, .alert.warn, [data-renewed]");
  const mark = showsProblem || at("news").textContent ? "(!) " : "";
  document.title = mark + document.title.replace(/^\(!\) /, "");
}

function setNotice(problem) {
  const notice = problem ? "This page is out of date: " + problem : "";
  const withoutPorts = (text) => text.replace(/:\d+/g, "");
  const isNew = withoutPorts(notice) !== withoutPorts(at("news").textContent);
  if (isNew) at("news").textContent = notice; // a screen reader repeats the notice at each change
  markTitle();
}

async function renew() {
  const { fresh, problem } = await fetchRenewal();
  await untilPointerRests();
  keepingAim(() => {
    if (fresh) keepingSelection(() => show(fresh));
    setNotice(problem ?? lostFindingNotice);
  });
}

// untilNextRenewal ends early when the user returns to the tab.
function untilNextRenewal() {
  return new Promise((resolve) => {
    const seeksReplica = document.querySelector("[data-ignored]") && !at("news").textContent; // see knowsMore
    const interval = seeksReplica ? 1000 : 5000;
    document.onvisibilitychange = () => { if (!document.hidden) resolve(); };
    if (wasRedirected) window.onfocus = resolve;
    else setTimeout(resolve, document.hidden ? 120000 : interval);
  });
}

// Chromium stops a load as soon as the reader follows a link or sends a form. The page then stays
// until the next one arrives, and must not ask for a reload, which would lose an action's result.
// Not every browser reports that the reader has cancelled, so the wait has a limit.
const maxLeavingTime = 120000;
let leavingUntil = 0;
addEventListener("beforeunload", () => { leavingUntil = performance.now() + maxLeavingTime; });
window.navigation?.addEventListener("navigateerror", () => { leavingUntil = 0; });

// untilReaderStays always waits once, because a form stops the load before beforeunload.
async function untilReaderStays() {
  do await sleep(250);
  while (performance.now() < leavingUntil);
}

whenParsed(async () => {
  if (!at("news")) { // it is the last part of a page
    await untilReaderStays();
    at("main").insertAdjacentHTML("beforeend", '<p id="news" role="status" data-refresh=""></p>');
    setNotice("only a part of it has arrived. Reload the page.");
    return;
  }
  markTitle();
  const hasLateFindings = at("findings") && document.querySelector("#count-findings i");
  const lacksCounts = hasLateFindings || document.querySelector("#count-failed i");
  if (!lacksCounts) await untilNextRenewal();
  for (;;) {
    await renew().catch((error) => setNotice(`its script has failed with "${error}".`));
    await untilNextRenewal();
  }
});
