
// This file keeps what the reader sees in its place, when the parts above it change their height.

// keepingScroll calls a function that changes the page. Most browsers then correct the scroll
// position themselves, but WebKit does not. At the top of the page nothing scrolls, so that the
// reader sees the new parts.
function keepingScroll(change) {
  const needsHelp = !CSS.supports("overflow-anchor", "auto") && topOf(at("main")) < 0;
  const parts = needsHelp ? [...document.querySelectorAll("main > :not(#board), #board > *")] : [];
  const anchor = parts.find((part) => part.getBoundingClientRect().bottom > 0);
  const top = anchor && topOf(anchor);
  change();
  // WebKit would cut off the fraction, so the page would drift by up to a pixel at each change.
  if (anchor?.isConnected) scrollBy(0, Math.round(topOf(anchor) - top));
}
