// Creates and updates the elements of the page. Text is never parsed as HTML.

const SVG = "http://www.w3.org/2000/svg";
const DRAWN = new Set(["svg", "g", "path", "rect", "line", "circle", "use", "marker", "defs", "title", "text"]);

/**
 * An element.
 *
 * @param tag Its name, with classes: "a.box.bad".
 * @param attributes Attributes; false and null leave one out, true is an empty one. `style` is an object of
 *   properties, `on` one of listeners.
 * @param children Elements, texts, lists of them; null and false are nothing.
 */
export function h(tag, attributes = {}, ...children) {
  const [name, ...classes] = tag.split(".");
  const element = DRAWN.has(name) ? document.createElementNS(SVG, name) : document.createElement(name);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  for (const [key, value] of Object.entries(attributes)) {
    if (value === false || value === null || value === undefined) continue;
    if (key === "style") for (const [property, each] of Object.entries(value)) element.style.setProperty(property, each);
    else if (key === "on") for (const [event, listener] of Object.entries(value)) element.addEventListener(event, listener);
    else element.setAttribute(key, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((each) => each !== null && each !== false && each !== undefined));
  return element;
}

/** An icon from index.html. The text beside it has the same meaning. */
export function icon(name) {
  return h("svg.icon", { "aria-hidden": "true", viewBox: "0 0 16 16" }, h("use", { href: `#icon-${name}` }));
}

/** A name from the mesh, in either writing direction. */
export const named = (text) => h("bdi", {}, text);

/** A held list takes no more rows once it has this many that no longer exist. */
const MAX_GONE_ROWS = 100;

/**
 * Makes the children of an element look like new ones, and keeps the elements that both have, with their focus
 * and their listeners. An element is recognized by its `data-key` or `id`, or else by its name and first class.
 * The children of an element with `data-own` are left alone.
 */
export function renew(element, ...children) {
  morph(element, h("div", {}, ...children), []);
}

/**
 * Like `renew`, but nothing moves under the pointer or the focus. A list (`data-rows`) that has one of them, or that
 * the reader has scrolled into, is held: its rows keep their order, those that no longer exist are marked, and new
 * ones come last. A visible element with `data-scroll` keeps its height, so that its new content does not push it out
 * of the window.
 *
 * @param afterwards Changes more, before the position is corrected.
 */
export function renewInPlace(element, children, afterwards) {
  const pointed = [...element.querySelectorAll("[data-rows] > :hover")].at(-1);
  const focused = element.contains(document.activeElement) ? document.activeElement.closest("[data-rows] > *") : null;
  const rows = [pointed, focused, scrolledRow(element)].filter(Boolean);
  const anchor = rows.find(isInView);
  const top = anchor?.getBoundingClientRect().top;
  const heads = rows.flatMap((row) => [...(row.closest("table")?.tHead.rows[0].cells ?? [])]);
  const widths = heads.map((head) => head.getBoundingClientRect().width);
  const panels = anchor ? [...element.querySelectorAll("[data-scroll]:not([data-own] *)")].filter((panel) => isInView(panel) && !panel.contains(anchor)) : [];
  const heights = panels.map((panel) => panel.getBoundingClientRect().height);
  morph(element, h("div", {}, children), rows.map((row) => row.parentNode));
  panels.forEach((panel, at) => (panel.style.height = `${heights[at]}px`));
  heads.forEach((head, at) => {
    head.style.width = `${widths[at]}px`;
    head.closest("table").style.tableLayout = "fixed";
  });
  afterwards();
  if (anchor?.isConnected) keepAt(anchor, top, element);
  else removeSpace(element);
}

/** The first visible row of a list that begins above the window. */
function scrolledRow(element) {
  const isScrolled = (list) => !list.closest("[data-own]") && list.getBoundingClientRect().top < 0 && isInView(list);
  return [...([...element.querySelectorAll("[data-rows]")].find(isScrolled)?.children ?? [])].find(isInView);
}

function isInView(element) {
  const { top, bottom } = element.getBoundingClientRect();
  return bottom > 0 && top < innerHeight;
}

/** Whether neither the window nor a scrolled panel cuts off an element. */
export function isFullyVisible(element) {
  const { top, bottom } = element.getBoundingClientRect();
  const frames = [{ top: 0, bottom: innerHeight }, element.closest("[data-scroll]")?.getBoundingClientRect()];
  return frames.every((frame) => !frame || (top >= frame.top - 1 && bottom <= frame.bottom + 1));
}

/** Scrolls by as much as the content above an element has changed, and adds space where the page ends too early for that. */
function keepAt(anchor, top, container) {
  const offset = () => anchor.getBoundingClientRect().top - top;
  if (Math.abs(offset()) < 1) return;
  const space = parseFloat(container.style.paddingTop || 0);
  const target = scrollY + offset() - space;
  container.style.paddingTop = `${Math.max(0, -target)}px`;
  document.body.style.minHeight = `${Math.max(0, target) + innerHeight}px`;
  scrollTo(scrollX, target);
}

/** Removes the space that `renewInPlace` has added. */
export function removeSpace(container) {
  container.style.paddingTop = document.body.style.minHeight = "";
}

const identity = (node) => `${node.nodeName} ${node.dataset?.key ?? (node.id || node.classList?.[0])}`;

function morph(old, fresh, held) {
  const unused = new Map();
  for (const child of old.childNodes) {
    if (!unused.has(identity(child))) unused.set(identity(child), []);
    unused.get(identity(child)).push(child);
  }
  const wanted = [...fresh.childNodes].map((child) => {
    const found = unused.get(identity(child))?.shift();
    if (found) update(found, child, held);
    return found ?? child;
  });
  const gone = [...unused.values()].flat();
  if (held.includes(old)) return hold(old, wanted, gone);
  for (const child of gone) {
    const lists = held.filter((list) => child.contains(list));
    for (const list of lists) hold(list, [], [...list.children]);
    // A list that has become empty stays too, before whatever replaces it.
    if (lists.length) wanted.splice(wanted.filter((each) => each.parentNode === old && isBefore(each, child)).length, 0, child);
    else child.remove();
  }
  arrange(old, wanted);
}

const isBefore = (one, other) => one.compareDocumentPosition(other) & Node.DOCUMENT_POSITION_FOLLOWING;

function hold(list, wanted, gone) {
  for (const row of gone) row.classList.add("gone");
  if (gone.length < MAX_GONE_ROWS) list.append(...wanted.filter((row) => row.parentNode !== list));
  list.toggleAttribute("data-held", gone.length > 0 || wanted.some((row, at) => row !== list.childNodes[at]));
}

/** An element loses its focus when it is moved, so the others move around it. */
function arrange(parent, wanted) {
  let place = parent.firstChild;
  for (const child of wanted) {
    if (child === place || (child.parentNode === parent && child.contains(document.activeElement))) place = child.nextSibling;
    else parent.insertBefore(child, place);
  }
}

function update(old, fresh, held) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeType === Node.TEXT_NODE) {
    old.data = fresh.data;
    return;
  }
  const { value, checked } = fresh;
  for (const { name } of [...old.attributes]) if (name !== "style" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value: text } of fresh.attributes) if (name !== "style" && old.getAttribute(name) !== text) old.setAttribute(name, text);
  // The page's security policy forbids the attribute itself.
  if (old.style.cssText !== fresh.style.cssText) old.style.cssText = fresh.style.cssText;
  if (!("own" in old.dataset)) morph(old, fresh, held);
  // A control shows the state, except while the user edits it.
  if (old.name && old !== document.activeElement && old.type !== "password" && old.value !== value) old.value = value;
  if (old.type === "checkbox") old.checked = checked;
}
