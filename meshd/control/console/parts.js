// Components for several views: figures, tables, small charts.

import { h, icon, named } from "./dom.js";
import * as format from "./format.js";
import { health } from "./graph.js";
import { lockOf } from "./map.js";

/** Formats text between backquotes as code. */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));

/** A card with an error of the control plane. */
export const failed = (title, error) => h("section.card.finding.bad", {}, h("h2", {}, title), h("p", {}, withCode(error.message), " ", error.mend && withCode(error.mend)));

/** "outbound|9080|v2|reviews.default.svc.cluster.local" in readable form. */
export function hostOf(cluster) {
  const [way, port, subset, host] = cluster.split("|");
  if (host === undefined) return cluster;
  return way === "inbound" ? `the application at port ${port}` : `${host}:${port}${subset ? `, ${subset}` : ""}`;
}

export const figure = (name, value, state = "") => h("div", { class: state || null }, h("dt", {}, name), h("dd", {}, value));

/** The figures of a service or a call. */
export function figures(measured, ...more) {
  const tcp = measured.protocol === "tcp";
  return h("dl.figures", {},
    figure(tcp ? "Connections" : "Requests", format.rate(measured.rate)),
    figure("Errors", format.shareOf(measured, "errors"), measured.rate ? health(measured.errors) : ""),
    measured.refused > 0 && figure("Refused", format.percent(measured.refused), health(0, measured.refused)),
    !tcp && figure("Half within", format.latency(measured.p50_ms)),
    !tcp && figure("99% within", format.latency(measured.p99_ms)),
    figure("Bytes", `${format.bytes(measured.bytes_rate)}/s`),
    more,
  );
}

export function protection(call) {
  const { lock, text } = lockOf(call);
  return lock ? h(`span.${lock}`, {}, icon(lock), text) : text;
}

/** The share of failed requests, in the colour of its state. */
export const errorShare = (measured) => h(`span.${health(measured.errors)}`, {}, format.shareOf(measured, "errors"));

/**
 * A table that scrolls by itself on small screens.
 *
 * @param name What it is a table of.
 * @param heads Names of columns; one that begins with "#" has numbers.
 * @param rows Lists of cells.
 */
export function table(name, heads, rows) {
  const numeric = heads.map((head) => head.startsWith("#"));
  return h("div.scrolled", { tabindex: "0", role: "region", "aria-label": name },
    h("table", {},
      h("caption", {}, name),
      h("thead", {}, h("tr", {}, heads.map((head, at) => h(`th${numeric[at] ? ".number" : ""}`, { scope: "col" }, head.replace("#", ""))))),
      h("tbody", {}, rows.map((cells) =>
        h("tr", {}, cells.map((cell, at) => (at ? h(`td${numeric[at] ? ".number" : ""}`, {}, cell) : h("th", { scope: "row" }, cell)))))),
    ),
  );
}

/** A table of calls. */
export function callTable(name, calls, names) {
  const heads = ["Call", "#Requests", "#Errors", "#Refused", "#Half within", "#99% within", "Protection"];
  return table(name, heads, calls.map((call) => [
    h("a", { href: `#/call/${call.id}` }, named(names.get(call.source)), " → ", named(names.get(call.target))),
    format.rate(call.rate),
    errorShare(call),
    h(`span.${health(0, call.refused)}`, {}, format.shareOf(call, "refused")),
    call.protocol === "tcp" ? "" : format.latency(call.p50_ms),
    call.protocol === "tcp" ? "" : format.latency(call.p99_ms),
    protection(call),
  ]));
}

export const serviceLink = (box) => h("a", { href: `#/service/${encodeURIComponent(box.id)}` }, named(box.name));

const HOUR = 60;
const SIZE = { width: 480, height: 120, left: 48, bottom: 18, top: 8 };

/**
 * The last hour in two charts.
 *
 * @param minutes As a GraphEdge has them.
 * @param now Seconds since the epoch.
 */
export function lastHour(minutes, now, { tcp = false } = {}) {
  const begin = Math.floor(now / 60) - HOUR + 1;
  const slots = minutes.map((minute) => ({ ...minute, slot: Math.floor(minute.at / 60) - begin })).filter((minute) => minute.slot >= 0 && minute.slot < HOUR);
  if (!slots.length) return h("p.empty", {}, "There was no traffic in the last hour.");
  const all = slots.reduce((sum, minute) => sum + minute.requests, 0);
  const failed = slots.reduce((sum, minute) => sum + minute.errors, 0);
  const refused = slots.reduce((sum, minute) => sum + minute.refused, 0);
  const what = tcp ? "connection" : "request";
  const timed = tcp ? [] : slots.filter((minute) => minute.p50_ms);
  return h("div.charts", {},
    h("figure", {},
      h("figcaption", {}, `${format.count(all, what)} in the last hour, `, h(`span.${health(all ? failed / all : 0)}`, {}, `${format.count(failed, "error")}`),
        refused > 0 && h("span.fair", {}, `, ${refused} refused`)),
      bars(slots),
    ),
    timed.length > 0 && h("figure", {},
      h("figcaption", {}, "Response time: ", h("span.middle", {}, "median"), ", ", h("span.slow", {}, "99% within")),
      curves(timed),
    ),
  );
}

const x = (slot) => SIZE.left + (slot * (SIZE.width - SIZE.left)) / HOUR;

function frame(most, text, label, ...drawn) {
  const floor = SIZE.height - SIZE.bottom;
  const line = (at) => h("line.grid", { x1: SIZE.left, x2: SIZE.width, y1: at, y2: at });
  const say = (left, top, said, end) => {
    const element = document.createElementNS("http://www.w3.org/2000/svg", "text");
    for (const [key, value] of Object.entries({ x: left, y: top, "text-anchor": end })) element.setAttribute(key, value);
    element.textContent = said;
    return element;
  };
  return h("svg.chart", { viewBox: `0 0 ${SIZE.width} ${SIZE.height}`, role: "img", "aria-label": label },
    line(SIZE.top), line((SIZE.top + floor) / 2), line(floor), drawn,
    say(SIZE.left - 6, SIZE.top + 4, text(most), "end"), say(SIZE.left - 6, floor + 4, "0", "end"),
    say(SIZE.left, SIZE.height - 2, "1 hour ago", "start"), say(SIZE.width, SIZE.height - 2, "now", "end"),
  );
}

const height = (value, most) => ((SIZE.height - SIZE.bottom - SIZE.top) * value) / most;

function bars(slots) {
  const most = round(Math.max(...slots.map((minute) => minute.requests)));
  const width = (SIZE.width - SIZE.left) / HOUR - 1.5;
  const bar = (minute, value, from, kind) => h(`rect.${kind}`, {
    x: x(minute.slot).toFixed(1), width: width.toFixed(1),
    y: (SIZE.height - SIZE.bottom - height(from + value, most)).toFixed(1), height: height(value, most).toFixed(1),
  });
  const drawn = slots.map((minute) => [
    bar(minute, minute.requests - minute.errors - minute.refused, minute.errors + minute.refused, "served"),
    minute.refused > 0 && bar(minute, minute.refused, minute.errors, "refused"),
    minute.errors > 0 && bar(minute, minute.errors, 0, "failed"),
  ]);
  const peak = Math.max(...slots.map((minute) => minute.requests));
  return frame(most, format.number, `Each minute of the last hour; at most ${peak} in one.`, drawn);
}

function curves(slots) {
  const most = round(Math.max(1, ...slots.map((minute) => minute.p99_ms)));
  const path = (key) => slots.map((minute, at) => {
    const together = at && slots[at - 1].slot === minute.slot - 1;
    return `${together ? "L" : "M"}${(x(minute.slot) + 2.5).toFixed(1)} ${(SIZE.height - SIZE.bottom - height(minute[key], most)).toFixed(1)}${together ? "" : "h.1"}`;
  }).join("");
  const last = slots.at(-1);
  const label = `Last: half within ${format.milliseconds(last.p50_ms)}, 99% within ${format.milliseconds(last.p99_ms)}.`;
  return frame(most, format.milliseconds, label, h("path.slow", { d: path("p99_ms") }), h("path.middle", { d: path("p50_ms") }));
}

/** The next round number: 1, 2, 5, 10... */
function round(value) {
  const size = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return size * [1, 2, 5, 10].find((step) => step * size >= value);
}
