
// This file changes the page into a fresh one, without disturbing its reader.

// The reader sets these attributes, and not the server.
const isLocal = (name) => name === "open" || name === "data-blocked";

// identity says which nodes can stand for each other. An element without an id or a data-key must
// have the same attributes, so that a link or a button is never reused for another action.
function identity(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return node.nodeName;
  const key = node.getAttribute("id") ?? node.dataset.key;
  if (key) return node.nodeName + " " + key;
  const attributes = [...node.attributes].filter(({ name }) => !isLocal(name) && name !== "title");
  return JSON.stringify([node.nodeName, ...attributes.map(({ name, value }) => [name, value])]);
}

const isResult = (node) => node.matches?.("main > :is(.done, [role=alert]):not([data-renewed])");
const isSpace = (node) => node.data?.trim() === "";

// redraw makes the children of a part equal to those of a fresh one. Nodes stay in the document if
// they can, and so keep their focus, selection, typed text and open state. The result of an action
// stays too.
function redraw(part, fresh) {
  const unused = new Map();
  for (const node of part.childNodes) {
    if (isResult(node)) continue;
    const key = identity(node);
    if (!unused.has(key)) unused.set(key, []);
    unused.get(key).push(node);
  }
  const take = (wanted, fits) => {
    const candidates = unused.get(identity(wanted)) ?? [];
    const index = candidates.findIndex(fits);
    return index < 0 ? null : candidates.splice(index, 1)[0];
  };
  const wanted = [...fresh.childNodes];
  const equal = wanted.map((node) => take(node, (old) => old.isEqualNode(node)));
  const nodes = wanted.map((node, i) => {
    const old = equal[i] ?? take(node, () => true);
    if (old) redrawNode(old, node);
    return old ?? node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  arrange(part, nodes);
}

function redrawNode(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) return redrawText(old, fresh.data);
  if (knowsMore(old, fresh)) return;
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name) && !isLocal(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (old.isEqualNode(fresh)) return;
  const choice = old.matches("select") ? usersChoice(old) : null;
  redraw(old, fresh);
  if (choice) old.value = choice; // a new option would take the selection
}

function usersChoice(select) {
  const preset = select.querySelector("[selected]") ?? select.options[0];
  return preset.selected ? null : select.value;
}

// redrawText replaces only the words that differ, so that the other words stay selected.
function redrawText(node, text) {
  const oldWords = node.data.split(" ");
  const words = text.split(" ");
  if (oldWords.length !== words.length) {
    node.data = text;
    return;
  }
  let offset = 0;
  words.forEach((word, i) => {
    if (word !== oldWords[i]) node.replaceData(offset, oldWords[i].length, word);
    offset += word.length + 1;
  });
}

// A part with the attribute data-read shows what a replica learnt when it read messages at that
// time. The part ignores replicas that have read earlier or never, or it would flicker behind a
// load balancer. If only such replicas answer for a minute, the first one is probably gone.
const ignoredSince = new WeakMap();
function knowsMore(part, fresh) {
  const hasReadLater = Number(part.dataset.read) > Number(fresh.dataset.read);
  const showsWhatWasRead = (node) => node.id !== "findings" || node.querySelector("[data-inspected]");
  if (!hasReadLater || ![part, fresh].some(showsWhatWasRead)) {
    ignoredSince.delete(part);
    return false;
  }
  if (!ignoredSince.has(part)) ignoredSince.set(part, Date.now());
  return Date.now() - ignoredSince.get(part) < 60000;
}

// arrange puts the nodes into the part, in their order. Moving a node ends a selection in it, so
// the other nodes move around such a node.
function arrange(part, nodes) {
  const selection = getSelection();
  let next = part.firstChild;
  for (const node of nodes) {
    while (next && next !== node && (isResult(next) || isSpace(next))) next = next.nextSibling;
    const isLater = node.parentNode === part && next?.compareDocumentPosition(node) & Node.DOCUMENT_POSITION_FOLLOWING;
    const isSelected = node.contains(selection.anchorNode) || node.contains(selection.focusNode);
    if (node === next || (isLater && isSelected)) next = node.nextSibling;
    else part.insertBefore(node, next);
  }
}

const pointer = { x: -1, y: -1, movedAt: 0, aimedAt: null };

function trackPointer({ type, pointerType, clientX, clientY }) {
  const hasMoved = clientX !== pointer.x || clientY !== pointer.y;
  if (!hasMoved && type !== "pointerdown") return;
  pointer.movedAt = performance.now();
  const canRest = pointerType !== "touch";
  pointer.x = canRest ? clientX : -1;
  pointer.y = canRest ? clientY : -1;
  for (const button of document.querySelectorAll("[data-blocked]")) {
    const { left, right, top, bottom } = button.getBoundingClientRect();
    const isInside = left <= pointer.x && pointer.x <= right && top <= pointer.y && pointer.y <= bottom;
    if (!isInside) button.removeAttribute("data-blocked");
  }
  if (!document.querySelector("[data-blocked]")) pointer.aimedAt = null;
}

// The event pointerover reports a pointer that has not moved since the page was loaded.
for (const type of ["pointermove", "pointerdown", "pointerover"]) addEventListener(type, trackPointer);

// pointerRests waits while the pointer moves, because it may be on its way to a button.
async function pointerRests() {
  const isMoving = () => performance.now() - pointer.movedAt < 1000;
  for (let tries = 0; tries < 20 && isMoving(); tries++) await sleep(250);
}

const buttonUnderPointer = () => document.elementFromPoint(pointer.x, pointer.y)?.closest("button, .button");

// keepingPlace calls a function that changes the page. The focus stays on its control, or ends with
// it. If the button under the pointer makes way for another, the page scrolls to undo that. Where
// that is impossible, the other button is blocked until the pointer has left it.
function keepingPlace(change) {
  const focus = document.activeElement;
  const button = buttonUnderPointer();
  const top = button?.getBoundingClientRect().top;
  pointer.aimedAt = button ?? pointer.aimedAt;
  change();
  if (document.activeElement !== focus) focus?.focus({ preventScroll: true });
  const intruder = () => {
    const now = buttonUnderPointer();
    return pointer.aimedAt && now !== pointer.aimedAt ? now : null;
  };
  if (intruder() && button?.isConnected) scrollBy(0, button.getBoundingClientRect().top - top);
  intruder()?.setAttribute("data-blocked", "");
}
