// The charts of a service or call: requests and latency by minute, with events.

import { h } from "./dom.js";
import * as format from "./format.js";
import { health } from "./graph.js";
import { prose } from "./parts.js";

const HOUR = 60;
const MIN_SPAN = 5; // Minutes.
const SIZE = { width: 480, height: 120, left: 48, bottom: 18, top: 8 };

/** The time that the minutes cover, such as "the last hour". */
export const coveredText = ({ seconds }) => (seconds < HOUR * 60 ? `the last ${format.duration(seconds)}` : "the last hour");

/** A sentence to follow one about that time, if it is less than an hour. */
export const earlierText = ({ seconds }) => (seconds < HOUR * 60 ? " The control plane has no data from before its start." : "");

/**
 * The last hour in two charts. They begin with the first traffic or event.
 *
 * @param hour The minutes with their sums, from the control plane.
 * @param now Seconds since the epoch.
 * @param events The changes, releases and restarts to mark.
 */
export function lastHour(hour, now, { tcp = false, events = [] } = {}) {
  const { minutes, requests: all, errors: failed, refused, error_share: errorShare } = hour;
  const end = Math.floor(now / 60) + 1;
  const isRecent = ({ at }) => at / 60 >= end - HOUR && at / 60 < end;
  // The control plane leaves out zero values.
  const recent = minutes.filter(isRecent).map((minute) => ({ requests: 0, errors: 0, refused: 0, ...minute }));
  if (!recent.length) return h("p.empty", {}, `No traffic in ${coveredText(hour)}.${earlierText(hour)}`);
  const marked = events.filter((event) => event.kind in EVENT_WORDS && isRecent(event));
  const begin = Math.min(end - MIN_SPAN, ...[...recent, ...marked].map(({ at }) => Math.floor(at / 60)));
  const span = end - begin;
  const marks = () => marked.map((event) => mark(event, x(event.at / 60 - begin, span)));
  const slots = recent.map((minute) => ({ ...minute, slot: Math.floor(minute.at / 60) - begin }));
  const what = tcp ? "new connection" : "request";
  const timed = tcp ? [] : slots.filter((minute) => minute.p50_ms);
  return h("div.charts", {},
    h("figure", {},
      h("figcaption", {}, `${format.count(all, what)} in ${coveredText(hour)}, `, h(`span.${health(errorShare)}`, {}, `${format.count(failed, "error")}`),
        refused > 0 && h("span.fair", {}, `, ${format.number(refused)} refused`), earlierText(hour) && `.${earlierText(hour)}`),
      bars(slots, span, what, marks()),
    ),
    timed.length > 0 && h("figure", {},
      h("figcaption", {}, "Latency: ", h("span.middle", {}, "p50"), ", ", h("span.slow", {}, "p99")),
      curves(timed, span, marks()),
    ),
    marked.length > 0 && eventList(marked),
  );
}

const EVENT_WORDS = { change: "Change", release: "Release", restart: "Restart" };
const LISTED_EVENTS = 5;

const mark = (event, place) => {
  const left = place.toFixed(1);
  return h(`line.event.${event.kind}`, { x1: left, x2: left, y1: 0, y2: SIZE.height - SIZE.bottom }, h("title", {}, `${format.timeOf(event.at)} ${event.text}`));
};

/** The marks as text, the latest first. */
function eventList(events) {
  const more = events.length - LISTED_EVENTS;
  return h("ul.events", { "aria-label": "Marks in the charts" },
    events.slice(-LISTED_EVENTS).reverse().map((event) =>
      h("li", {}, h(`span.event.${event.kind}`, {}, EVENT_WORDS[event.kind]), ` ${format.timeOf(event.at)} `, prose(event.text))),
    more > 0 && h("li", {}, `and ${format.number(more)} earlier`),
  );
}

/** The position of a minute in a chart of `span` minutes. */
const x = (slot, span) => SIZE.left + (slot * (SIZE.width - SIZE.left)) / span;

const spanText = (span) => (span === HOUR ? "hour" : `${span} minutes`);

function frame(span, most, text, label, ...drawn) {
  const floor = SIZE.height - SIZE.bottom;
  const line = (at) => h("line.grid", { x1: SIZE.left, x2: SIZE.width, y1: at, y2: at });
  const say = (left, top, said, end) => h("text", { x: left, y: top, "text-anchor": end }, said);
  return h("svg.chart", { viewBox: `0 0 ${SIZE.width} ${SIZE.height}`, role: "img", "aria-label": label },
    line(SIZE.top), line((SIZE.top + floor) / 2), line(floor), drawn,
    say(SIZE.left - 6, SIZE.top + 4, text(most), "end"), say(SIZE.left - 6, floor + 4, "0", "end"),
    say(SIZE.left, SIZE.height - 2, span === HOUR ? "1 hour ago" : `${span} minutes ago`, "start"), say(SIZE.width, SIZE.height - 2, "now", "end"),
  );
}

const height = (value, most) => ((SIZE.height - SIZE.bottom - SIZE.top) * value) / most;

function bars(slots, span, what, marks) {
  const most = round(Math.max(...slots.map((minute) => minute.requests)));
  const width = (SIZE.width - SIZE.left) / span - 1.5;
  const bar = (minute, value, from, kind) => h(`rect.${kind}`, {
    x: x(minute.slot, span).toFixed(1), width: width.toFixed(1),
    y: (SIZE.height - SIZE.bottom - height(from + value, most)).toFixed(1), height: height(value, most).toFixed(1),
  });
  const drawn = slots.map((minute) => [
    bar(minute, minute.requests - minute.errors - minute.refused, minute.errors + minute.refused, "served"),
    minute.refused > 0 && bar(minute, minute.refused, minute.errors, "refused"),
    minute.errors > 0 && bar(minute, minute.errors, 0, "failed"),
  ]);
  const peak = Math.max(...slots.map((minute) => minute.requests));
  return frame(span, most, format.number, `Each minute of the last ${spanText(span)}, with a peak of ${format.count(peak, what)}.`, drawn, marks);
}

function curves(slots, span, marks) {
  const most = round(Math.max(1, ...slots.map((minute) => minute.p99_ms)));
  const path = (key) => slots.map((minute, at) => {
    const together = at && slots[at - 1].slot === minute.slot - 1;
    const y = (SIZE.height - SIZE.bottom - height(minute[key], most)).toFixed(1);
    const middle = x(minute.slot + 0.5, span);
    // A single minute is a short line, because a point would be invisible.
    return together ? `L${middle.toFixed(1)} ${y}` : `M${(middle - 5).toFixed(1)} ${y}h5`;
  }).join("");
  const last = slots.at(-1);
  const label = `Latest latency: p50 ${format.milliseconds(last.p50_ms)}, p99 ${format.milliseconds(last.p99_ms)}.`;
  return frame(span, most, format.milliseconds, label, h("path.slow", { d: path("p99_ms") }), h("path.middle", { d: path("p50_ms") }), marks);
}

/** The next round number: 1, 2, 5, 10... */
function round(value) {
  const size = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return size * [1, 2, 5, 10].find((step) => step * size >= value);
}
