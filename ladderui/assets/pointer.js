
// This file prevents a click from reaching a button that a renewal has moved under the pointer.

const reactionTime = 1000;
const pointer = { x: -1, y: -1, movedAt: -Infinity, aimedAt: null, blockedUntil: 0 };

const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
const isPointerMoving = () => performance.now() - pointer.movedAt < reactionTime;
const buttonUnderPointer = () => document.elementFromPoint(pointer.x, pointer.y)?.closest("button, .button");
const topOf = (element) => element.getBoundingClientRect().top;

function trackPointer({ type, pointerType, clientX, clientY }) {
  const hasMoved = clientX !== pointer.x || clientY !== pointer.y;
  if (!hasMoved && type !== "pointerdown") return;
  const canRest = pointerType !== "touch";
  pointer.x = canRest ? clientX : -1;
  pointer.y = canRest ? clientY : -1;
  pointer.movedAt = performance.now();
  unblockButtons();
  if (!document.querySelector("[data-blocked]")) pointer.aimedAt = null;
}

// The event pointerover reports a pointer that has not moved since the page was loaded.
for (const type of ["pointermove", "pointerdown", "pointerover"]) addEventListener(type, trackPointer);

// unblockButtons frees the blocked buttons that are not under the pointer.
function unblockButtons() {
  if (performance.now() < pointer.blockedUntil) return;
  for (const button of document.querySelectorAll("[data-blocked]")) {
    const { left, right, top, bottom } = button.getBoundingClientRect();
    const isInside = left <= pointer.x && pointer.x <= right && top <= pointer.y && pointer.y <= bottom;
    if (!isInside) button.removeAttribute("data-blocked");
  }
}

// untilPointerRests waits up to five seconds, because a moving pointer may be on its way to a button.
async function untilPointerRests() {
  for (let tries = 0; tries < 20 && isPointerMoving(); tries++) await sleep(250);
}

// keepingAim calls a function that changes the page. If the button under the pointer makes way for
// another, the page scrolls to undo that. Where that is impossible, the other button is blocked
// until the pointer has left it.
function keepingAim(change) {
  const buttons = () => [...document.querySelectorAll("main :is(button, .button)")];
  const tops = new Map(buttons().map((button) => [button, topOf(button)]));
  const aimed = buttonUnderPointer();
  pointer.aimedAt = aimed ?? pointer.aimedAt;
  keepingScroll(change);
  const intruder = () => {
    const button = buttonUnderPointer();
    return pointer.aimedAt && button !== pointer.aimedAt ? button : null;
  };
  if (intruder() && aimed?.isConnected) scrollBy(0, topOf(aimed) - tops.get(aimed));
  intruder()?.setAttribute("data-blocked", "");
  if (isPointerMoving()) blockBriefly(buttons().filter((button) => topOf(button) !== tops.get(button)));
}

// blockBriefly blocks buttons until the user has had time to see that they have moved.
function blockBriefly(buttons) {
  for (const button of buttons) button.setAttribute("data-blocked", "");
  pointer.blockedUntil = performance.now() + reactionTime;
  setTimeout(unblockButtons, reactionTime + 50);
}
