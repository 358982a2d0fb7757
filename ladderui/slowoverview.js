
// This file puts the late parts of a slow overview into their places: see slowoverview.go. They
// arrive after the element #ahead, where they stay hidden until they are complete.

function placeOf(part) {
  if (part.matches(".progress, [role=alert], :has(> #findings)")) return at("tiles");
  return at(part.id === "reasons" ? "board" : "ahead");
}

function placeLateParts() {
  const marker = at("ahead");
  if (!marker) return;
  marker.className = "hides-rest"; // without this script, the parts appear below the table
  const isParsed = document.readyState !== "loading";
  const complete = [...document.querySelectorAll("#ahead ~ *")].filter((part) => part.nextSibling || isParsed);
  if (complete.length === 0 && !isParsed) return;
  keepingAim(() => {
    for (const part of complete) placeOf(part).before(part);
    const texts = [...document.querySelectorAll("main > .progress:not(#ahead ~ *)")];
    const current = isParsed ? null : complete.at(-1);
    for (const text of texts) {
      if (text === current) text.classList.add("current");
      else text.remove();
    }
    if (isParsed) marker.remove();
    localize(document);
  });
}

if (document.readyState === "loading") {
  const observer = new MutationObserver(placeLateParts);
  observer.observe(document, { childList: true, subtree: true });
  whenParsed(() => {
    observer.disconnect();
    placeLateParts();
  });
}
