// The map: services are boxes, and calls are lines with a label each.

import * as address from "./address.js";
import { h, icon, named, renew } from "./dom.js";
import * as format from "./format.js";
import { health, isBusy, overall } from "./graph.js";
import { layout } from "./layout.js";
import { boxAddress, callAddress, incidentLink, loadOf, lockOf, onlySends } from "./parts.js";

const MOST_VERSIONS = 4;
const MARGIN = 26; // Has room for the mark of an incident.
const MAX_BOX_WIDTH = 260; // Fits a phone. Longer names continue on further lines.
const MAX_NAME_LINES = 4;
const MANY = 36; // Calls; with more of them boxes and labels say less.
const ZOOM = { least: 0.35, most: 1.6, comfortable: 0.9, readable: 0.75, leastFit: 0.6, largestFit: 1.15, step: 1.25 };
const BOX_PADDING = 20;
const INCIDENT_HEIGHT = 26;
const SMALLEST_FONT = 11.5; // The font size of `.map` with the browser's default settings.

// The least width of a box, the size of a label, and the space between two layers.
const SIZES = {
  roomy: { box: 168, label: { width: 100, height: 26 }, space: 16 },
  narrow: { box: 132, label: { width: 62, height: 34 }, space: 20 },
  brief: { box: 150, label: { width: 60, height: 20 }, space: 30 },
};

/** The map in an element. It is updated with each response; positions change only with its services, its incidents, or its width. */
export class ServiceMap {
  constructor() {
    this.plane = h("div.plane", { "data-rows": true });
    this.sheet = h("div.sheet", {}, this.plane);
    this.element = h("div.map", { tabindex: "0", role: "region", "aria-label": "Map of services", "data-scroll": "map" }, this.sheet);
    // A position in the address is the reader's choice.
    this.start = address.get("map") ? "chosen" : "0 0";
    this.known = "";
    this.lit = "";
    this.element.addEventListener("keydown", (event) => this.walk(event));
    for (const type of ["pointerover", "pointerout", "focusin", "focusout"]) {
      this.element.addEventListener(type, (event) => this.light(event));
    }
    this.drag();
    this.watcher = new ResizeObserver(() => this.latest && this.element.isConnected && this.draw(this.latest, true));
    this.watcher.observe(this.element);
  }

  close() {
    this.watcher.disconnect();
  }

  /** With `inPlace`, the positions stay while the pointer or the focus is on a box or label. Their content is always the latest. */
  draw(latest, inPlace) {
    const isHeld = inPlace && Boolean(this.plane.querySelector("a:hover, a:focus"));
    const graph = isHeld ? withLayoutOf(this.graph, latest) : latest;
    this.plane.toggleAttribute("data-held", isHeld && shapeOf(graph) !== shapeOf(latest));
    // The map is centred, so it would move if more or fewer problems above it changed its height.
    this.element.style.minHeight = this.element.style.maxHeight = isHeld ? `${this.height}px` : "";
    Object.assign(this, { graph, latest });
    this.textScale = textScale(this.element);
    this.plane.style.setProperty("--text", this.textScale);
    const down = this.element.clientWidth < 640;
    const brief = graph.calls.length > MANY;
    const several = new Set(graph.boxes.map((box) => box.namespace)).size > 1;
    const busy = new Set(graph.calls.flatMap((call) => [call.source, call.target]));
    const shape = JSON.stringify([down, shapeOf(graph), graph.boxes.map((box) => box.incident)]);
    const changed = shape !== this.known && !isHeld;
    if (changed) {
      this.known = shape;
      const styles = brief ? [SIZES.brief] : [SIZES.roomy, SIZES.narrow];
      this.layouts = styles.map((sizes) => place(graph, busy, { down, brief, several, sizes }));
    }
    if (!isHeld) this.placed = this.layouts.find(({ width }) => width * this.textScale * ZOOM.comfortable <= this.element.offsetWidth) ?? this.layouts.at(-1);
    this.element.classList.toggle("brief", brief);
    this.element.classList.toggle("narrow", this.placed.sizes === SIZES.narrow);
    const focused = this.plane.querySelector(".incident:focus");
    const markedBox = focused?.previousElementSibling;
    renew(this.plane, lines(graph, this.placed), things(graph, this.placed, { brief, several, busy }));
    if (focused && !focused.isConnected) markedBox.focus({ preventScroll: true });
    this.mark();
    if (isHeld) return;
    this.scale();
    this.height = this.element.getBoundingClientRect().height;
    if (changed) this.begin();
  }

  /** Scroll to an incident or else to the first callers, unless the reader has scrolled. In a large mesh, they may be anywhere. */
  begin() {
    const position = () => `${this.element.scrollLeft} ${this.element.scrollTop}`;
    if (this.start === "chosen" || ![this.start, "0 0"].includes(position())) return;
    const incident = this.graph.boxes.find((box) => box.incident);
    if (incident) {
      const { x, y } = this.placed.boxes.get(incident.id);
      const scale = this.shown * this.textScale;
      this.element.scrollTo(x * scale - this.element.clientWidth / 2, y * scale - this.element.clientHeight / 2);
    } else {
      this.scrollToCallers();
    }
    this.start = position();
    address.ignoreScroll(this.element);
  }

  scrollToCallers() {
    const first = this.plane.querySelector(".box.gateway, .box.unknown, .box");
    if (!first) return;
    const { down } = this.placed;
    const [at, room] = down ? [first.offsetLeft, this.element.clientWidth] : [first.offsetTop, this.element.clientHeight];
    this.element.scrollTo({ [down ? "left" : "top"]: at * this.shown - room / 2.5 });
  }

  /** The address has a factor or "fit". Without one, the map fits if it stays readable. */
  scale() {
    const zoom = Number(address.get("zoom")) > 0 ? limited(Number(address.get("zoom"))) : 0;
    const leastFit = address.get("zoom") === "fit" ? 0 : ZOOM.leastFit;
    const [width, height] = [this.placed.width * this.textScale, this.placed.height * this.textScale];
    // On a phone, the page grows with the map, so only the width limits it.
    const grows = getComputedStyle(this.element).contain === "none";
    const room = { width: this.element.clientWidth, height: grows ? Infinity : this.element.clientHeight };
    const fit = Math.min(room.width / width, room.height / height, ZOOM.largestFit);
    // Show a readable part instead of the whole map with unreadable text.
    this.shown = zoom || (fit >= leastFit ? fit : ZOOM.readable);
    const [across, down] = [width * this.shown, height * this.shown];
    this.sheet.style.width = `${across}px`;
    this.sheet.style.height = `${down}px`;
    this.plane.style.transform = `scale(${this.shown})`;
    this.plane.style.width = `${width}px`;
    this.plane.style.height = `${height}px`;
  }

  /** Zoom in or out; 0 fits the whole map into the window, however small it becomes. */
  step(direction) {
    if (!this.placed) return;
    address.set({ zoom: direction ? limited(this.shown * ZOOM.step ** direction).toFixed(2) : "fit" });
    this.scale();
  }

  /** Highlights the calls of the service under the pointer or with the focus. */
  light(event) {
    const at = ["pointerout", "focusout"].includes(event.type) ? event.relatedTarget : event.target;
    const thing = at?.closest?.("[data-key]");
    const key = thing && this.plane.contains(thing) ? thing.dataset.key.replace(/^incident /, "") : "";
    if (key === this.lit) return;
    this.lit = key;
    this.mark();
  }

  mark() {
    const key = this.lit;
    const calls = key ? this.graph.calls.filter((call) => [call.id, call.source, call.target].includes(key)) : [];
    const near = new Set([key, ...calls.flatMap((call) => [call.id, call.source, call.target])]);
    this.plane.classList.toggle("lit", calls.length > 0);
    for (const each of this.plane.querySelectorAll("[data-key]")) {
      each.classList.toggle("near", near.has(each.dataset.key.replace(/^line /, "")));
    }
  }

  /** Arrow keys move the focus to the nearest element in their direction. */
  walk(event) {
    const way = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] }[event.key];
    const from = event.target.closest("a");
    if (!way || !from || event.ctrlKey || event.altKey || event.metaKey) return;
    event.preventDefault();
    const centre = (element) => {
      const { left, right, top, bottom } = element.getBoundingClientRect();
      return [(left + right) / 2, (top + bottom) / 2];
    };
    const [x, y] = centre(from);
    let best = null;
    let nearest = Infinity;
    for (const each of this.plane.querySelectorAll("a")) {
      const [dx, dy] = [centre(each)[0] - x, centre(each)[1] - y];
      const ahead = dx * way[0] + dy * way[1];
      const aside = Math.abs(dx * way[1]) + Math.abs(dy * way[0]);
      const distance = ahead + 3 * aside;
      if (ahead > 4 && distance < nearest) [best, nearest] = [each, distance];
    }
    best?.focus();
  }

  drag() {
    let from = null;
    this.element.addEventListener("pointerdown", (event) => {
      if (event.pointerType !== "mouse" || event.button || event.target.closest("a")) return;
      from = [event.clientX + this.element.scrollLeft, event.clientY + this.element.scrollTop];
      this.element.setPointerCapture(event.pointerId);
    });
    this.element.addEventListener("pointermove", (event) => {
      if (from) this.element.scrollTo(from[0] - event.clientX, from[1] - event.clientY);
    });
    for (const type of ["pointerup", "pointercancel"]) this.element.addEventListener(type, () => (from = null));
  }
}

const limited = (zoom) => Math.min(ZOOM.most, Math.max(ZOOM.least, zoom));

/** What a held map cannot follow. */
const shapeOf = ({ boxes, calls }) => JSON.stringify([boxes.map((box) => [box.id, box.versions.length]), calls.map((call) => call.id).sort()]);

/** The latest figures and states in the boxes and calls that are shown. */
function withLayoutOf(shown, latest) {
  const found = new Map([...latest.boxes, ...latest.calls].map((each) => [each.id, each]));
  const renewed = (old) => (found.has(old.id) ? { ...found.get(old.id), gone: false } : { ...old, gone: true, incident: false });
  const withRows = (old, box = renewed(old)) => ({
    ...box, versions: old.versions.map((version) => box.versions.find(({ id }) => id === version.id) ?? { ...version, gone: true }),
  });
  return { boxes: shown.boxes.map((box) => withRows(box)), calls: shown.calls.map(renewed) };
}

/** By how much the browser's settings enlarge the map's smallest text. The whole map grows by this factor. */
function textScale(element) {
  return Math.max(1, parseFloat(getComputedStyle(element).fontSize) / SMALLEST_FONT);
}

const versionsOf = (box) => (box.versions.length > 1 ? box.versions.slice(0, MOST_VERSIONS) : []);

function place(graph, busy, how) {
  const { down } = how;
  const { label, space } = how.sizes;
  const sizes = new Map(graph.boxes.map((box) => [box.id, sizeOf(box, how)]));
  const turn = (size) => (down ? { along: size.height, across: size.width } : { along: size.width, across: size.height });
  const point = ({ along, across, level }) => {
    const [x, y] = down ? [across, along] : [along, across];
    return { x: x + MARGIN, y: y + MARGIN, level };
  };
  const boxes = graph.boxes
    .filter((box) => busy.has(box.id))
    .map((box) => ({ id: box.id, first: ["gateway", "unknown"].includes(box.kind), ...turn(sizes.get(box.id)) }));
  const found = layout(boxes, graph.calls.map((call) => ({ ...call, ...turn(label) })), down ? SIZES.roomy.space : space);
  const placed = { down, label, sizes: how.sizes, boxes: new Map(), calls: new Map() };
  for (const [id, at] of found.boxes) placed.boxes.set(id, { ...point(at), ...sizes.get(id) });
  for (const [id, line] of found.lines) {
    placed.calls.set(id, { points: line.points.map(point), label: point(line.label) });
  }
  const end = point(found);
  placed.quiet = found.boxes.size ? end.y + MARGIN : MARGIN;
  inRows(graph.boxes.filter((box) => !busy.has(box.id)), sizes, placed, end.x);
  const all = [...placed.boxes.values()];
  placed.width = Math.max(end.x, ...all.map((box) => box.x + box.width / 2)) + MARGIN;
  placed.height = Math.max(end.y, ...all.map((box) => box.y + box.height / 2)) + MARGIN;
  return placed;
}

function sizeOf(box, { brief, several, sizes }) {
  const shown = brief ? 0 : versionsOf(box).length + (box.versions.length > MOST_VERSIONS ? 1 : 0);
  // The padding, the border and the icon.
  const around = brief && box.kind === "sidecar" ? 28 : 52;
  const text = widthOf(box.name);
  const width = Math.min(MAX_BOX_WIDTH, Math.max(sizes.box, text + around));
  // A line may end up to one letter early.
  const more = text + around > width ? Math.min(MAX_NAME_LINES, Math.ceil(text / (width - around - 12))) - 1 : 0;
  const markHeight = box.incident ? INCIDENT_HEIGHT : 0;
  return { width, height: 46 + more * 17 + (several ? 15 : 0) + shown * 20 + (shown ? 4 : 0) + markHeight, markHeight };
}

const ruler = document.createElement("canvas").getContext("2d");

/** The width of a name in the font of `.box .name`. */
function widthOf(name) {
  ruler.font = `650 13.5px ${getComputedStyle(document.body).fontFamily}`;
  return Math.ceil(ruler.measureText(name).width);
}

/** The services without calls, below the others. */
function inRows(quiet, sizes, placed, width) {
  const tall = Math.max(0, ...quiet.map((box) => sizes.get(box.id).height));
  const room = Math.max(width, placed.down ? 420 : 800);
  let [left, top] = [0, placed.quiet + 34];
  for (const box of quiet) {
    const size = sizes.get(box.id);
    if (left && left + size.width > room) [left, top] = [0, top + tall + 16];
    placed.boxes.set(box.id, { ...size, x: MARGIN + left + size.width / 2, y: top + size.height / 2 });
    left += size.width + 16;
  }
}

const stateOf = (call) => (isBusy(call) ? health(call.errors, call.refused) : "idle");

function lines(graph, placed) {
  const drawn = graph.calls.filter((call) => placed.calls.has(call.id)).map((call) => {
    const state = stateOf(call);
    const thickness = Math.min(5, 1.25 + Math.log10(1 + Math.max(call.rate, call.open_connections)));
    return h(`path.line.${state}`, {
      "data-key": `line ${call.id}`,
      d: curve(call, placed),
      "stroke-width": thickness.toFixed(2),
      "marker-end": `url(#end-${state})`,
    });
  });
  const { width, height } = placed;
  return h("svg.lines", { "data-key": "lines", style: { width: scaled(width), height: scaled(height) }, viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" }, drawn);
}

/** A curve from box to box through all points, with straight ends. */
function curve(call, placed) {
  const { points } = placed.calls.get(call.id);
  const [first, last] = [placed.boxes.get(call.source), placed.boxes.get(call.target)];
  const along = placed.down ? "y" : "x";
  const size = placed.down ? "height" : "width";
  const way = Math.sign(last[along] - first[along]);
  const moved = (point, by) => ({ ...point, [along]: point[along] + way * by });
  let from = moved(points[0], first[size] / 2);
  let text = `M${round(from)}`;
  for (const [at, point] of points.slice(1).entries()) {
    const to = at === points.length - 2 ? moved(point, -last[size] / 2 - 7) : moved(point, -point.level);
    const bend = Math.abs(to[along] - from[along]) / 2;
    text += `C${round(moved(from, bend))} ${round(moved(to, -bend))} ${round(to)}`;
    from = moved(point, point.level);
    if (point.level) text += `L${round(from)}`;
  }
  return text;
}

const round = ({ x, y }) => `${x.toFixed(1)},${y.toFixed(1)}`;

const scaled = (length) => `calc(${length.toFixed(1)}px * var(--text))`;

const at = ({ x, y, width, height }) => ({ left: scaled(x - width / 2), top: scaled(y - height / 2), width: scaled(width), height: scaled(height) });

/** Each service, followed by its calls: the order for the tab key and screen readers. */
function things(graph, placed, how) {
  const names = new Map(graph.boxes.map((box) => [box.id, box.title]));
  const order = [...graph.boxes].sort((one, other) => {
    const [a, b] = [placed.boxes.get(one.id), placed.boxes.get(other.id)];
    return placed.down ? a.y - b.y || a.x - b.x : a.x - b.x || a.y - b.y;
  });
  const rows = order.map((box) => {
    const calls = graph.calls.filter((call) => call.source === box.id && placed.calls.has(call.id));
    return [boxOf(box, placed, how), box.incident && incidentMark(box, placed), calls.map((call) => labelOf(call, names, placed, how))];
  });
  const quiet = graph.boxes.some((box) => !how.busy.has(box.id));
  return [
    rows,
    quiet && h("p.quiet", { "data-key": "quiet", style: { top: scaled(placed.quiet) } }, "No traffic in this period"),
  ];
}

/** It covers the top of the box, because a link cannot contain another one. A held box has no room, so it is above that. */
function incidentMark(box, placed) {
  const { x, y, width, height, markHeight } = placed.boxes.get(box.id);
  const bottom = y - height / 2 + markHeight;
  const style = at({ x, y: bottom - INCIDENT_HEIGHT / 2, width, height: INCIDENT_HEIGHT });
  return incidentLink(box, { "data-key": `incident ${box.id}`, class: markHeight ? "incident" : "incident above", style });
}

function boxOf(box, placed, { brief, several, busy }) {
  const state = box.incident ? "bad" : overall(box);
  const shown = brief ? [] : versionsOf(box);
  const hasMark = box.incident && placed.boxes.get(box.id).markHeight > 0;
  const failing = lostOf(box);
  const where = box.namespace ? ` in ${box.namespace}` : "";
  const load = onlySends(box) ? `sends ${format.spokenRate(box.calls)}` : format.spokenLoad(box);
  return h(`a.box.${state}.${busy.has(box.id) ? box.kind : "silent"}${box.beside ? ".beside" : ""}${hasMark ? ".marked" : ""}${box.gone ? ".gone" : ""}`, {
    "data-key": box.id,
    href: boxAddress(box),
    "aria-label": `${box.name}, ${KINDS[box.kind] ?? "service"}${where}: ${box.problem?.text ?? load}${failing}`,
    title: format.readable(box.host) || box.name,
    style: at(placed.boxes.get(box.id)),
  },
    h("span.name", {}, !(brief && box.kind === "sidecar") && icon(box.kind), named(box.name)),
    several && h("span.namespace", {}, named(box.namespace)),
    h("span.now", {}, figuresOf(box, placed)),
    shown.map((version) => h(`span.version.${version.gone ? "gone" : overall(version)}`, {},
      named(version.name), h("span.share", {}, version.problem?.short ?? (version.errors > 0 ? `${format.percent(version.errors)} errors` : format.load(version))))),
    !brief && box.versions.length > MOST_VERSIONS && h("span.version", {}, `${box.versions.length - MOST_VERSIONS} more`),
  );
}

/** The load of a service, and what fails. Smaller boxes have room for only one of them. */
function figuresOf(box, { sizes, boxes }) {
  if (box.problem) return h("strong", {}, sizes === SIZES.roomy && box.problem.level === "error" ? box.problem.text : box.problem.short);
  const load = loadOf(box);
  if (!box.errors && !box.refused) return load;
  const lost = box.errors ? `${format.percent(box.errors)} errors` : `${format.percent(box.refused)} refused`;
  const fits = sizes === SIZES.roomy && widthOf(`${load} ${lost}`) + BOX_PADDING <= boxes.get(box.id).width;
  return [fits && `${load} `, h("strong", {}, lost)];
}

const KINDS = { gateway: "gateway", outside: "outside the mesh", unknown: "callers without a sidecar" };

/** The shares of failed and denied requests in words. */
const lostOf = ({ errors, refused }) =>
  [[errors, "failed"], [refused, "refused"]].map(([share, how]) => (share > 0 ? `, ${format.percent(share)} ${how}` : "")).join("");

function labelOf(call, names, placed, { brief }) {
  const state = stateOf(call);
  const tcp = call.protocol === "tcp";
  const failing = lostOf(call);
  const { lock, text } = lockOf(call);
  const slow = tcp || !call.p50_ms ? "" : `, p50 ${format.milliseconds(call.p50_ms)}, p99 ${format.milliseconds(call.p99_ms)}`;
  const description = `${names.get(call.source)} calls ${names.get(call.target)}: ${format.spokenLoad(call)}${failing}${slow}; ${text}`;
  const size = { ...placed.calls.get(call.id).label, ...placed.label };
  const lost = call.errors > 0 ? ["failed", call.errors] : call.refused > 0 && ["refused", call.refused];
  const figure = lost ? h("strong", {}, icon(lost[0]), format.percent(lost[1])) : tcp ? "TCP" : call.p50_ms > 0 && format.milliseconds(call.p50_ms);
  return h(`a.call.${state}${call.gone ? ".gone" : ""}`, { "data-key": call.id, href: callAddress(call), "aria-label": description, title: description, style: at(size) },
    h("span", {}, h("span.load", {}, lock && icon(lock), !(brief && lost) && format.load(call)), !(brief && !lost) && figure),
  );
}
