
// This file changes the page into a fresh one, without disturbing its reader.

// The reader sets these attributes, and not the server.
const isLocal = (name) => name === "open" || name === "data-blocked";

// These attributes describe an element to the reader, and can contain a number that changes.
const isDescription = (name) => name === "title" || name === "aria-label";

// identity says which nodes can stand for each other. An element without an id or a data-key must
// have the same attributes, so that a link or a button is never reused for another action.
function identity(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return node.nodeName;
  const key = node.getAttribute("id") ?? node.dataset.key;
  if (key) return node.nodeName + " " + key;
  const attributes = [...node.attributes].filter(({ name }) => !isLocal(name) && !isDescription(name));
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
// load balancer. After many such answers in a row, the first replica is probably gone.
const maxIgnoredAnswers = 12;
function knowsMore(part, fresh) {
  const hasReadLater = Number(part.dataset.read) > Number(fresh.dataset.read);
  const showsWhatWasRead = (node) => !node.matches(".findings") || node.querySelector("[data-inspected]");
  const ignored = Number(part.dataset.ignored ?? 0);
  if (!hasReadLater || ![part, fresh].some(showsWhatWasRead) || ignored === maxIgnoredAnswers) return false;
  part.dataset.ignored = ignored + 1; // redrawNode removes it with the next accepted answer
  return true;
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

// keepingSelection calls a function that redraws the page. The focus stays on its control, or ends
// with it. A row with the focus or the selection keeps them if it moves to the collapsed part of
// its table, or back.
function keepingSelection(change) {
  const focus = document.activeElement;
  const { anchorNode, anchorOffset, focusNode, focusOffset, isCollapsed } = getSelection();
  const row = (isCollapsed ? focus : anchorNode.parentElement)?.closest("tr[id], tr[data-key]");
  const section = row?.closest("section");
  change();
  const twin = row && !row.isConnected && [...section.querySelectorAll("tr")].find((other) => identity(other) === identity(row));
  if (twin) {
    twin.replaceWith(row);
    row.closest("details")?.setAttribute("open", "");
    if (!isCollapsed && focusNode.isConnected) getSelection().setBaseAndExtent(anchorNode, anchorOffset, focusNode, focusOffset);
    redraw(row, twin);
  }
  if (document.activeElement !== focus) focus?.focus({ preventScroll: true });
}
