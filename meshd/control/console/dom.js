// Creates and updates the elements of the page. Text is never parsed as HTML.

const SVG = "http://www.w3.org/2000/svg";
const DRAWN = new Set(["svg", "g", "path", "rect", "line", "circle", "use", "marker", "defs", "title"]);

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

/**
 * Make the children of an element look like new ones, and keep what can be kept: the reader's focus,
 * open details and running transitions are not lost when numbers change. Children that carry a
 * `data-key` are known again by it. Listeners belong on what is not renewed.
 */
export function renew(element, ...children) {
  morph(element, h("div", {}, ...children));
}

function morph(old, fresh) {
  const keyed = new Map();
  for (const child of old.children) if (child.dataset.key) keyed.set(child.dataset.key, child);
  let place = old.firstChild;
  for (const child of [...fresh.childNodes]) {
    let found = child.dataset?.key ? keyed.get(child.dataset.key) : place;
    if (!found || !sameElement(found, child)) {
      old.insertBefore(child, place);
      continue;
    }
    if (found === place) place = place.nextSibling;
    // An element loses its focus when it is moved, so move only those at a wrong place.
    else old.insertBefore(found, place);
    if (found.nodeType === Node.TEXT_NODE) {
      if (found.data !== child.data) found.data = child.data;
    } else {
      sameAttributes(found, child);
      morph(found, child);
    }
  }
  while (place) {
    const next = place.nextSibling;
    place.remove();
    place = next;
  }
}

const sameElement = (one, other) => one.nodeName === other.nodeName && one.dataset?.key === other.dataset?.key;

function sameAttributes(old, fresh) {
  for (const { name } of [...old.attributes]) {
    if (name !== "style" && name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (name !== "style" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  // The page's security policy forbids the attribute itself.
  if (old.style.cssText !== fresh.style.cssText) old.style.cssText = fresh.style.cssText;
}
