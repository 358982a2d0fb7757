// The page works without scripts. This one shows times in the reader's zone, and updates the
// explanation while you type or drag a delay.
"use strict";

// If this page is the answer to a form, Reload and Back now get its address, and don't repeat the
// action. Such a page does not defer its script, because the rest of the answer can be slow.
// In WebKit this has no effect: see result.go.
history.replaceState(null, "");

const at = (id) => document.getElementById(id);

// whenParsed also calls start if the reader stops the load, which DOMContentLoaded does not report.
function whenParsed(start) {
  if (document.readyState === "loading") document.addEventListener("readystatechange", start, { once: true });
  else start();
}

const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const aheadAt = (instant) => -instant.getTimezoneOffset() * 60000;
const clockAt = (instant) => new Date(+instant + aheadAt(instant)).toISOString().slice(0, -5).replace("T", " ");

// localize rewrites times. The long form is one that the page also accepts as input.
function localize(root) {
  const today = clockAt(new Date()).slice(0, 11);
  for (const time of root.querySelectorAll("time")) {
    const instant = new Date(time.dateTime.replace(" ", "T"));
    const ahead = aheadAt(instant);
    if (isNaN(instant)) continue;
    if (time.matches(".moment")) {
      time.textContent = clockAt(instant).replace(today, "");
    } else if (ahead) {
      const sign = ahead > 0 ? "+" : "-";
      const offset = new Date(Math.abs(ahead)).toISOString().slice(11, 16);
      time.textContent = `${clockAt(instant)} ${sign}${offset}`;
    }
  }
  for (const label of root.querySelectorAll("[data-at]")) { // in a chart
    const instant = new Date(label.dataset.at * 1000);
    label.textContent = label.textContent.replace(/^(\w{3} )?\d\d:\d\d/, (_, day) => {
      const weekday = day ? instant.toDateString().slice(0, 4) : "";
      return weekday + clockAt(instant).slice(11, 16);
    });
  }
  if (!zone || zone === "Etc/Unknown") return;
  for (const field of root.querySelectorAll("[name=zone]")) field.value ||= zone;
  for (const name of root.querySelectorAll(".zone")) name.textContent = zone;
  for (const link of root.querySelectorAll("a[data-zoned]")) {
    const address = new URL(link.getAttribute("href"), location);
    if (!address.searchParams.get("zone")) address.searchParams.set("zone", zone);
    link.setAttribute("href", address);
  }
}
whenParsed(() => localize(document));

// The second click of a double click could reach another replica, or the next page.
addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("[data-once]")) event.preventDefault();
}, { capture: true });

// Delays are nanoseconds in BigInts, because a Number has too few bits.
const second = 10n ** 9n;
const day = 86400n * second;
const sizes = { w: 7n * day, d: day, h: 3600n * second, m: 60n * second, s: second, ms: 10n ** 6n, us: 1000n, "µs": 1000n, ns: 1n };

// parseDelay parses delays such as "1d12h" and "1.5s". It returns null for other texts.
function parseDelay(text) {
  let delay = 0n;
  let read = "";
  for (const [part, whole, rest = "", size] of text.matchAll(/(\d+)(?:\.(\d+))?(ms|us|µs|ns|[wdhms])/g)) {
    read += part;
    delay += BigInt(whole + rest) * sizes[size] / 10n ** BigInt(rest.length);
  }
  return read && read === text ? delay : null;
}

function inWords(delay) {
  let text = "";
  for (const size of ["d", "h", "m", "s", "ms", "us", "ns"]) {
    if (delay >= sizes[size]) text += delay / sizes[size] + size;
    delay %= sizes[size];
  }
  return text || "0s";
}

const length = (bits) => BigInt(bits && bits.toString(2).length);

// unitsOf returns a delay in units, rounded up, or null if the ladder has too few levels. With
// slack it may add up to that fraction of the delay, to get the fewest 1 bits: see encode.go.
function unitsOf(delay, unit, levels, slack = 0) {
  const longest = (1n << BigInt(levels)) - 1n;
  const least = delay > 0n ? (delay + unit - 1n) / unit : 0n;
  if (least > longest) return null;
  let most = (delay + BigInt(Math.round(slack * Number(delay)))) / unit;
  if (most > longest) most = longest;
  if (most <= least) return least;
  const rest = least & ((1n << length(least ^ most)) - 1n);
  return rest & (rest - 1n) ? least - rest + (1n << length(rest)) : least;
}

function explain() {
  const form = at("explain");
  const drag = at("drag");
  const rows = [...document.querySelectorAll(".bits tbody tr")];
  const unit = BigInt(form.dataset.unit);
  const delay = parseDelay(form.elements.delay.value.trim());
  const units = delay === null ? null : unitsOf(delay, unit, rows.length, Number(form.dataset.slack));
  at("problem").hidden = units !== null;
  at("answer").hidden = units === null;
  at("problem").textContent = delay === null ? "Enter a duration such as 42s, 1h30m, 7d or 2w." : "The ladder has too few levels for this delay.";
  if (units === null) return;
  const bits = [...units.toString(2).padStart(rows.length, "0")];
  rows.forEach((row, i) => {
    row.className = bits[i] === "1" ? "on" : "";
    row.cells[0].textContent = bits[i];
  });
  at("waits").textContent = inWords(units * unit);
  if (document.activeElement !== drag) drag.value = Math.log2(Number(units) || 1) / rows.length * drag.max;
  drag.setAttribute("aria-valuetext", inWords(units * unit));
  const hops = bits.filter((bit) => bit === "1").length;
  at("hops").textContent = hops + (hops === 1 ? " queue" : " queues");
  at("exchange").textContent = units ? rows[bits.indexOf("1")].cells[2].textContent : form.dataset.delivery;
  at("key").textContent = bits.join(".") + "." + form.dataset.destination;
}

if (at("explain")) {
  const form = at("explain");
  const drag = at("drag");
  const levels = document.querySelectorAll(".bits tbody tr").length;
  drag.hidden = false;
  explain();
  drag.addEventListener("input", () => { // logarithmic
    const units = BigInt(Math.floor(2 ** (drag.value / drag.max * levels)));
    // The slider's right end is one unit beyond the longest delay. Elsewhere, excess is 0.
    const excess = units >> BigInt(levels);
    form.elements.delay.value = inWords((units - excess) * BigInt(form.dataset.unit));
    explain();
  });
  form.elements.delay.addEventListener("input", explain);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    explain();
  });
}
