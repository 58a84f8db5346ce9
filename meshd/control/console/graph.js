// Groups workloads into services for the map and its tables. Pure functions.
// All figures come from the control plane, because percentiles cannot be combined here.

import { readable, sentence } from "./format.js";

/** From this share of failed requests, the state is "bad". */
const BAD_ERROR_SHARE = 0.05;

/** From this share of denied requests, the state is "fair", although a policy may intend it. */
const REFUSED_SHARE = 0.1;

/** "good", "fair" (some requests fail, or many are denied) or "bad". */
export const health = (errors, refused = 0) => (errors >= BAD_ERROR_SHARE ? "bad" : errors > 0 || refused >= REFUSED_SHARE ? "fair" : "good");

/** The same for the level of a summary of instances. */
export const LEVELS = { ok: "good", warning: "fair", error: "bad" };

/** The worse of both for a service or version. */
export const overall = ({ errors, refused, problem }) => ["bad", "fair"].find((state) => [health(errors, refused), LEVELS[problem?.level]].includes(state)) ?? "good";

/** Whether a service or call has requests, or connections that are open. */
export const isBusy = (measured) => measured.rate > 0 || measured.open_connections > 0 || measured.bytes_rate > 0;

/** The service of a workload, or the workload itself if it has none. */
export const keyOf = (node) => node.service || node.id;

// The control plane leaves out zero values.
const ZERO = { protocol: "", rate: 0, errors: 0, refused: 0, p50_ms: 0, p99_ms: 0, bytes_rate: 0, open_connections: 0, waiting_connections: 0, wait_p50_ms: 0, wait_p99_ms: 0, sent_rate: 0, tls: 0 };

/** Returns a function that finds the figures of a service or workload. */
function figuresById(loads) {
  const found = new Map(loads.map((load) => [load.id, load]));
  return (id) => ({ ...ZERO, ...found.get(id), id });
}

/**
 * @param answer The response to `debug/graph?services=1`.
 * @returns {{boxes, calls, silent, gaps}} Services with their versions, the calls between them, the number of proxies
 *   without reports, and why data is missing. `summary` of a service or version: what the control plane says about
 *   its instances. `problem`: the same, unless its level is "ok". `title` of a service: a name that no other one has.
 */
export function services({ nodes = [], services: totals = [], loads = [], calls = [], silent = 0, gaps = [], summaries = [] }) {
  const summaryOf = new Map(summaries.map((summary) => [summary.name, summary]));
  const instances = (name, summary = summaryOf.get(name)) => ({ summary, problem: summary?.level === "ok" ? undefined : summary });
  const [ofService, ofWorkload] = [totals, loads].map(figuresById);
  const boxes = new Map();
  // A workload describes its service best, so it comes first.
  for (const node of [...nodes].sort((one, other) => (one.kind === "service") - (other.kind === "service"))) {
    const key = keyOf(node);
    if (!boxes.has(key)) boxes.set(key, { ...ofService(key), calls: ofService(key).sent_rate, ...boxOf(key, node), ...instances(key) });
    // Requests that reached no workload still count for the service, and for the version that they were meant for.
    if (node.kind !== "service" || node.version) boxes.get(key).versions.push({ ...ofWorkload(node.id), version: node.version ?? "", name: node.version || readable(node.name), workload: node.name, ...instances(node.id) });
  }
  for (const box of boxes.values()) box.versions.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
  return {
    boxes: withTitles([...boxes.values()]).sort(byName),
    calls: calls.map((call) => ({ ...ZERO, ...call, id: callId(call.source, call.target) })),
    silent,
    gaps: gaps.map(sentence),
  };
}

/** The name of a call in the URL. */
export const callId = (source, target) => `${encodeURIComponent(source)}/${encodeURIComponent(target)}`;

function boxOf(key, node) {
  // Of a host outside the mesh, the first part says little: "api" or "www".
  const short = node.service && node.kind !== "outside" && readable(node.service) === node.service;
  const name = node.kind === "unknown" ? "clients" : short ? node.service.split(".")[0] : readable(node.name);
  return { id: key, name, namespace: node.namespace, kind: node.kind === "service" ? "sidecar" : node.kind, host: node.service ?? "", versions: [] };
}

/** Each box gets the shortest of its names that no other box has in the same form. */
function withTitles(boxes) {
  const forms = [(box) => box.name, (box) => [box.name, box.namespace].filter(Boolean).join("."), (box) => readable(box.id)];
  const counts = forms.map(() => new Map());
  for (const box of boxes) forms.forEach((form, at) => counts[at].set(form(box), (counts[at].get(form(box)) ?? 0) + 1));
  const formOf = (box) => forms.find((form, at) => counts[at].get(form(box)) === 1) ?? forms.at(-1);
  return boxes.map((box) => ({ ...box, title: formOf(box)(box) }));
}

const byName = (one, other) => one.name.localeCompare(other.name) || one.namespace.localeCompare(other.namespace);

/** The graph with `incident` in each box. `places`: the IDs of the boxes at which an incident continues. */
export const withIncidents = (graph, places) => ({ ...graph, boxes: graph.boxes.map((box) => ({ ...box, incident: places.has(box.id) })) });

/**
 * What a filter leaves: the services that it means, and those that they call or are called by.
 *
 * @param graph As `services` makes it.
 * @param text A part of the name.
 * @param namespace One, or "" for all.
 */
export function filtered({ boxes, calls }, text, namespace) {
  const wanted = text.trim().toLowerCase();
  if (!wanted && !namespace) return { boxes, calls };
  const meant = new Set(boxes.filter((box) => isMeant(box, wanted, namespace)).map((box) => box.id));
  const kept = calls.filter((call) => meant.has(call.source) || meant.has(call.target));
  const near = new Set([...meant, ...kept.flatMap((call) => [call.source, call.target])]);
  return {
    boxes: boxes.filter((box) => near.has(box.id)).map((box) => ({ ...box, beside: !meant.has(box.id) })),
    calls: kept,
  };
}

function isMeant(box, wanted, namespace) {
  const names = [box.title, box.name, box.host, ...box.versions.map((version) => version.workload)];
  return (!namespace || box.namespace === namespace) && names.some((name) => name.toLowerCase().includes(wanted));
}
