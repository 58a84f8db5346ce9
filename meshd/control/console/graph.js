// Groups workloads into services for the map and its tables. Pure functions.

import { readable } from "./format.js";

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

/**
 * @param answer A GraphResponse.
 * @returns {{boxes, calls, silent, leftOut}} Services with their versions, the calls between them, the number of
 *   proxies without reports, and the number of missing calls. `summary` of a service or version: what the control
 *   plane says about its instances. `problem`: the same, unless its level is "ok".
 */
export function services({ nodes = [], edges = [], silent = 0, left_out: leftOut = 0, summaries = [] }) {
  const summaryOf = new Map(summaries.map((summary) => [summary.name, summary]));
  const instances = (name, summary = summaryOf.get(name)) => ({ summary, problem: summary?.level === "ok" ? undefined : summary });
  const boxes = new Map();
  const owner = new Map();
  // A workload describes its service best, so it comes first.
  for (const node of [...nodes].sort((one, other) => (one.kind === "service") - (other.kind === "service"))) {
    const key = keyOf(node);
    owner.set(node.id, key);
    if (!boxes.has(key)) boxes.set(key, { ...boxOf(key, node), ...instances(key) });
    // Requests that reached no workload still count for the service, and for the version that they were meant for.
    if (node.kind !== "service" || node.version) boxes.get(key).versions.push({ id: node.id, version: node.version ?? "", name: node.version || readable(node.name), workload: node.name, ...instances(node.id) });
  }
  const between = new Map();
  for (const edge of edges) {
    const [source, target] = [owner.get(edge.source), owner.get(edge.target)];
    if (!source || !target) continue;
    const id = callId(source, target);
    if (!between.has(id)) between.set(id, { id, source, target, parts: [] });
    between.get(id).parts.push(edge);
  }
  const calls = [...between.values()].map((call) => ({ ...call, ...together(call.parts) }));
  for (const box of boxes.values()) count(box, calls, edges);
  return { boxes: [...boxes.values()].sort(byName), calls, silent, leftOut };
}

/** The name of a call in the URL. */
export const callId = (source, target) => `${encodeURIComponent(source)}/${encodeURIComponent(target)}`;

function boxOf(key, node) {
  // Of a host outside the mesh, the first part says little: "api" or "www".
  const short = node.service && node.kind !== "outside" && readable(node.service) === node.service;
  const name = node.kind === "unknown" ? "clients" : short ? node.service.split(".")[0] : readable(node.name);
  return { id: key, name, namespace: node.namespace, kind: node.kind === "service" ? "sidecar" : node.kind, host: node.service ?? "", versions: [] };
}

function count(box, calls, edges) {
  Object.assign(box, together(calls.filter((call) => call.target === box.id)));
  box.calls = sum(calls.filter((call) => call.source === box.id), "rate");
  for (const version of box.versions) {
    Object.assign(version, together(edges.filter((edge) => edge.target === version.id)));
  }
  box.versions.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
}

const byName = (one, other) => one.name.localeCompare(other.name) || one.namespace.localeCompare(other.namespace);

/** Combines several calls. Medians are weighted by rate; for the 99th percentile the highest counts, so that problems stay visible. */
export function together(parts) {
  const rate = sum(parts, "rate");
  const known = parts.filter((part) => !part.tls_unknown);
  return {
    rate,
    errors: weighed(parts, "errors", "rate"),
    refused: weighed(parts, "refused", "rate"),
    p50_ms: weighed(timed(parts), "p50_ms", "rate"),
    p90_ms: most(parts, "p90_ms"),
    p99_ms: most(parts, "p99_ms"),
    bytes_rate: sum(parts, "bytes_rate"),
    open_connections: sum(parts, "open_connections"),
    waiting_connections: sum(parts, "waiting_connections"),
    wait_p50_ms: most(parts, "wait_p50_ms"),
    wait_p99_ms: most(parts, "wait_p99_ms"),
    mutual_tls: weighed(known, "mutual_tls", "rate"),
    tls: weighed(known, "tls", "rate"),
    tls_unknown: !known.length,
    protocol: [...new Set(parts.map((part) => part.protocol))].join(", "),
    minutes: minutes(parts),
  };
}

function minutes(parts) {
  const found = new Map();
  for (const minute of parts.flatMap((part) => part.minutes ?? [])) {
    if (!found.has(minute.at)) found.set(minute.at, []);
    found.get(minute.at).push(minute);
  }
  return [...found].sort(([one], [other]) => one - other).map(([at, same]) => ({
    at,
    requests: sum(same, "requests"),
    errors: sum(same, "errors"),
    refused: sum(same, "refused"),
    p50_ms: weighed(timed(same), "p50_ms", "requests"),
    p99_ms: most(same, "p99_ms"),
    bytes: sum(same, "bytes"),
  }));
}

/** The parts that have durations. TCP connections have none. */
const timed = (parts) => parts.filter((part) => part.p50_ms);

// The control plane leaves out zero values.
const sum = (parts, key) => parts.reduce((total, part) => total + (part[key] ?? 0), 0);
const most = (parts, key) => parts.reduce((found, part) => Math.max(found, part[key] ?? 0), 0);

function weighed(parts, key, by) {
  const whole = sum(parts, by);
  // Without traffic, all have the same weight.
  if (!whole) return parts.length ? sum(parts, key) / parts.length : 0;
  // Divide last, so that parts of 100 % give exactly 100 %.
  return parts.reduce((total, part) => total + (part[key] ?? 0) * (part[by] ?? 0), 0) / whole;
}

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
  const names = [box.name, box.host, ...box.versions.map((version) => version.workload)];
  return (!namespace || box.namespace === namespace) && names.some((name) => name.toLowerCase().includes(wanted));
}
