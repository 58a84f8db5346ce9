// Components for several pages: texts, cards, figures and links.

import { link } from "./address.js";
import { h, icon, named } from "./dom.js";
import * as format from "./format.js";
import { health, isBusy, LEVELS } from "./graph.js";

/** A message, with the text between backquotes as code. */
export const prose = (text) => named(text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", {}, part) : part)));

/** The heading of a page, with a short text and controls beside it. */
export const heading = (title, text, ...controls) => h("header.title", {}, h("h1", {}, title), Boolean(text) && h("p", {}, text), controls);

/** Says that data is incomplete: a period is shorter than the chosen one, or a list was cut. */
export const partial = (text) => h("p.partial", { role: "note" }, icon("warning"), " ", prose(text));

/** When the result of a form was computed, in milliseconds since the epoch. */
export const resultTime = (at) => h("p.hint", { "data-key": "time" }, `Result from ${format.timeOf(at / 1000)}`);

/** A finding about a resource, with its file and line. */
export const findingLine = ({ level, origin, reference, message }) =>
  h("p", {}, h(`span.level.${{ Error: "bad", Warning: "fair" }[level] ?? "note"}`, {}, level), " ",
    Boolean(reference) && [h("span.code.place", {}, named(reference)), " "], Boolean(origin) && [named(origin), ": "], prose(message));

/** A card with an error of the control plane. */
export const failed = (title, { message, mend, findings = [] }) =>
  h("section.card.finding.bad", { "data-key": "failed" }, h("h2", {}, title), h("p", {}, prose(message)), findings.map(findingLine), Boolean(mend) && h("p.hint", {}, prose(mend)));

/** The reasons for which the control plane could not tell a result. Each has `missing` and `hint`. */
export const unknownReasons = (reasons) => reasons.map(({ missing, hint }) => h("p", {}, prose(`${missing}; ${hint}`)));

/** A card with a result that is unknown. */
export const unknown = (title, reasons, ...more) =>
  h("section.card.finding.uncertain", { "data-key": `unknown ${title}` }, h("h2", {}, `Unknown: ${title}`), unknownReasons(reasons), more);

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

/** How calls are protected: the icon ("" if there is no data), and the same in words. */
export function lockOf({ mutual_tls: mutual, tls, tls_unknown: unknown }) {
  if (unknown) return { lock: "", text: "TLS unknown" };
  if (mutual > 0.999) return { lock: "locked", text: "mutual TLS" };
  if (mutual + tls > 0.999) return { lock: "encrypted", text: "TLS" };
  if (mutual + tls > 0) return { lock: "mixed", text: tls ? "partly TLS" : "partly mutual TLS" };
  return { lock: "open", text: "no mutual TLS" };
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

export const onlySends = (box) => !isBusy(box) && box.calls > 0;

/** The load of a service, or what it sends if nobody calls it. */
export const loadOf = (box) => (onlySends(box) ? `sends ${format.rate(box.calls)}` : format.load({ rate: 0, ...box }));

/** When a certificate expires. */
export function expiry(until, now) {
  const left = until - now;
  return h(left > 0 ? "span" : "span.bad", {}, left > 0 ? `${format.dateOf(until)} (in ${format.duration(left)})` : `${format.dateOf(until)} (expired)`);
}

export const serviceAddress = (id) => link(["service", id]);

/** An outside host may have the short name of a service, which its address would otherwise mean. */
export const boxAddress = (box) => (box.kind === "outside" ? link(["service", box.id, "outside"]) : serviceAddress(box.id));

export const callAddress = (call) => link(["call", call.source, call.target]);

export const serviceLink = (box, text = box.title) => h("a", { href: boxAddress(box) }, named(text));

/** The link from a service to the entry of its incident. */
export const incidentLink = (box, attributes = {}) =>
  h("a.incident", { href: link(["findings", box.id]), "aria-label": `Incident at ${box.title}`, ...attributes }, icon("warning"), "Incident");
