// Components for several views: figures, tables and links.

import { h, icon, named } from "./dom.js";
import * as format from "./format.js";
import { health, LEVELS } from "./graph.js";
import { incidentLink, lockOf } from "./map.js";

/** Formats text between backquotes as code. */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));

/** A card with an error of the control plane. */
export const failed = (title, error) => h("section.card.finding.bad", {}, h("h2", {}, title), h("p", {}, withCode(error.message), " ", error.mend && withCode(error.mend)));

/** The reasons for which the control plane could not tell a result. Each has `missing` and `hint`. */
export const unknownReasons = (reasons) => reasons.map(({ missing, hint }) => h("p", {}, withCode(`${missing}; ${hint}`)));

/** A card with a result that is unknown. */
export const unknown = (title, reasons, ...more) => h("section.card.finding.uncertain", {}, h("h2", {}, `Unknown: ${title}`), unknownReasons(reasons), more);

export const figure = (name, value, state = "") => h("div", { class: state || null }, h("dt", {}, name), h("dd", {}, value));

/** The figures of a service or a call. */
export function figures(measured, ...more) {
  const tcp = measured.protocol === "tcp";
  return h("dl.figures", {},
    figure(tcp ? "New connections" : "Requests", format.rate(measured.rate)),
    figure("Errors", format.shareOf(measured, "errors"), measured.rate ? health(measured.errors) : ""),
    measured.refused > 0 && figure("Refused", format.percent(measured.refused), health(0, measured.refused)),
    !tcp && figure("p50", format.latency(measured.p50_ms)),
    !tcp && figure("p99", format.latency(measured.p99_ms)),
    measured.open_connections > 0 && figure("Open connections", format.openConnections(measured)),
    measured.waiting_connections > 0 && figure("Waiting for seconds", format.number(measured.waiting_connections)),
    measured.wait_p50_ms > 0 && [figure("Wait p50", format.latency(measured.wait_p50_ms)), figure("Wait p99", format.latency(measured.wait_p99_ms))],
    figure("Throughput", `${format.bytes(measured.bytes_rate)}/s`),
    more,
  );
}

export function protection(call) {
  const { lock, text } = lockOf(call);
  return lock ? h(`span.${lock}`, {}, icon(lock), text) : text;
}

/** The share of failed requests, in the colour of its state. */
export const errorShare = (measured) => h(`span.${health(measured.errors)}`, {}, format.shareOf(measured, "errors"));

/** The same for refused requests. */
export const refusedShare = (measured) => h(`span.${health(0, measured.refused)}`, {}, format.shareOf(measured, "refused"));

/** Whether the instances of a service work, in the words of the control plane. */
export const instanceSummary = ({ summary }) => summary && h(`span.${LEVELS[summary.level]}`, {}, summary.text);

/**
 * A table. On a phone, each row is a block in which the cells have the names of their columns.
 *
 * @param name What it is a table of.
 * @param heads Names of columns; one that begins with "#" has numbers.
 * @param rows Lists of cells.
 * @param notes Paragraphs below the rows.
 */
export function table(name, heads, rows, ...notes) {
  const numeric = heads.map((head) => head.startsWith("#"));
  const labels = heads.map((head) => head.replace("#", ""));
  return h("div.scrolled", { tabindex: "0", role: "region", "aria-label": name },
    h("table", {},
      h("caption", {}, name),
      h("thead", {}, h("tr", {}, heads.map((head, at) => h(`th${numeric[at] ? ".number" : ""}`, { scope: "col" }, labels[at])))),
      h("tbody", {}, rows.map((cells) =>
        h("tr", {}, cells.map((cell, at) => (at ? h(`td${numeric[at] ? ".number" : ""}`, { "data-label": labels[at] }, cell) : h("th", { scope: "row" }, cell)))))),
    ),
    notes,
  );
}

const wait = (milliseconds) => (milliseconds ? `wait ${format.milliseconds(milliseconds)}` : "");

/** A table of calls. */
export function callTable(name, calls, names) {
  const heads = ["Call", "#Requests", "#Errors", "#Refused", "#p50", "#p99", "Encryption"];
  return table(name, heads, calls.map((call) => [
    h("a", { href: `#/call/${call.id}` }, named(names.get(call.source)), " → ", named(names.get(call.target))),
    format.load(call),
    errorShare(call),
    refusedShare(call),
    call.protocol === "tcp" ? wait(call.wait_p50_ms) : format.latency(call.p50_ms),
    call.protocol === "tcp" ? wait(call.wait_p99_ms) : format.latency(call.p99_ms),
    protection(call),
  ]));
}

/** When a certificate expires. */
export function expiry(until, now) {
  const left = until - now;
  return h(left > 0 ? "span" : "span.bad", {}, left > 0 ? `${format.dateOf(until)} (in ${format.duration(left)})` : `${format.dateOf(until)} (expired)`);
}

export const serviceLink = (box) => h("a", { href: `#/service/${encodeURIComponent(box.id)}` }, named(box.name));

/** The link to a service, and to its incident if it has one. */
export const serviceCell = (box) => [serviceLink(box), box.incident && [" ", incidentLink(box)]];
