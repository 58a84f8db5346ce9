// One service, or the calls between two: the present traffic, the last hour, and the configuration.

import { ask, ApiError } from "./api.js";
import { lastHour } from "./charts.js";
import { h, icon, named, renew } from "./dom.js";
import * as format from "./format.js";
import { callId, services } from "./graph.js";
import { callTable, errorShare, expiry, figures, instanceSummary, protection, refusedShare, serviceLink, table } from "./parts.js";
import { routeTraffic } from "./routes.js";

const EVERY = 10;

/** A view of a part of the graph, updated with each response. */
function page(title, draw, query = "") {
  const element = h("div.page", {}, h("h1", {}, named(title)));
  return {
    title,
    element,
    every: EVERY,
    async refresh(signal) {
      const answer = await ask(`debug/graph?seconds=60&history=1${query}`, { signal });
      renew(element, await draw({ ...services(answer), routes: answer.routes, instances: answer.instances ?? [], events: answer.events ?? [] }, answer.at, signal));
    },
  };
}

const gone = (title, what) => [
  h("header.title", {}, h("h1", {}, named(title))),
  h("section.card", {}, h("p", {}, what), h("a", { href: "#/" }, "Back to the map")),
];

const TRAFFIC = ["#Requests", "#Errors", "#Refused", "#p50", "#p99"];
const traffic = (measured) => [format.load({ rate: 0, ...measured }), errorShare(measured), refusedShare(measured), format.latency(measured.p50_ms), format.latency(measured.p99_ms)];

/** The name of a service until the graph is there. */
const short = (id = "") => format.readable(id).split(".")[0].split("/").at(-1);

export function service({ names: [id = ""] }) {
  return page(short(id), async (graph, now, signal) => {
    const box = graph.boxes.find((each) => each.id === id);
    if (!box) return gone(short(id), "This service has no instance, and had no traffic in the last hour.");
    const titles = new Map(graph.boxes.map((each) => [each.id, each.name]));
    const callers = graph.calls.filter((call) => call.target === id);
    const callees = graph.calls.filter((call) => call.source === id);
    const [settings, findings, { rollouts = [] }] = await Promise.all([
      set(box, signal), ask("debug/findings", { signal }), ask("debug/rollouts", { signal }),
    ]);
    const tcp = callers.length > 0 && callers.every((call) => call.protocol === "tcp");
    return [
      h("header.title", {}, h("h1", {}, icon(box.kind), " ", named(box.name)), h("p", {}, named(format.readable(box.host) || box.namespace), box.summary && [": ", instanceSummary(box)])),
      box.kind !== "unknown" && h("section.card", {},
        h("h2", {}, "Inbound traffic in the last minute"), figures({ ...box, protocol: tcp ? "tcp" : "" }), lastHour(box.minutes, now, { tcp, events: graph.events })),
      rollouts.filter((each) => each.service === box.host).map((each) => rolloutCard(each, now)),
      !tcp && routeTraffic(graph.routes, box, callers),
      graph.instances.length > 0 && instances(graph.instances, now),
      box.versions.length > 1 && table("Versions", ["Version", ...TRAFFIC], box.versions.map((version) => [named(version.name), ...traffic(version)])),
      settings && warningsCard(settings),
      settings && findingsCard(settings, findings),
      callers.length > 0 && callTable("Inbound calls", callers, titles),
      callees.length > 0 && callTable("Outbound calls", callees, titles),
      settings && workloads(box, settings, now),
      settings && [routes(settings), mutualTls(settings), policies(settings)],
      !tcp && settings?.ports.length > 0 && h("p", {}, h("a", { href: `#/explain?url=${encodeURIComponent(urlOf(box, settings))}` }, "Explain a request to this service")),
    ];
  }, `&routes=${encodeURIComponent(id)}`);
}

/** The state and the last minute of each instance. */
function instances(rows, now) {
  const tcp = rows.some((row) => row.tcp);
  const heads = tcp ? ["#New connections", "#Errors", "#Open", "#Wait p50", "#Wait p99"] : ["#Requests", "#Errors", "#4xx", "#p50", "#p99"];
  return table("Instances", ["Instance", "Version", "State", ...heads, "#Restarts", "#Up for"], rows.map((row) => [
    [named(row.address || row.name), Boolean(row.address) && h("div.hint", {}, named(row.name))],
    named(row.version ?? ""),
    [h(row.faulty ? "span.bad" : "span", {}, row.state), row.reason && h("div.hint", {}, named(row.reason))],
    row.unmeasured ? format.NO_DATA : format.rate(row.rate ?? 0),
    errorShare(row),
    tcp ? format.number(row.open_connections ?? 0) : format.shareOf(row, "rejected"),
    format.latency(row.p50_ms),
    format.latency(row.p99_ms),
    row.started || row.restarts ? format.number(row.restarts ?? 0) : format.NO_DATA,
    row.started ? format.duration(now - row.started) : format.NO_DATA,
  ]));
}

/** Its configuration; null if there is none, for example for a host outside the mesh. */
async function set(box, signal) {
  if (!["sidecar", "gateway"].includes(box.kind)) return null;
  const host = box.kind === "gateway" ? box.versions[0].workload : box.host;
  try {
    return await ask(`debug/service?host=${encodeURIComponent(host)}&namespace=${encodeURIComponent(box.namespace)}`, { signal });
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  }
}

/** The state of its Rollout, with the reason for the last verdict. */
function rolloutCard({ phase, message, since, warning, hint }, now) {
  return h(warning || phase === "failed" ? "section.card.finding.fair" : "section.card", {},
    h("h2", {}, `Rollout: ${phase}`),
    h("p", {}, named(message)),
    since > 0 && h("p.hint", {}, `for ${format.duration(Math.max(0, now - since))}`),
    warning && h("p", {}, named(`Warning: ${warning}; ${hint}`)));
}

/** Surprising effects of several resources together. */
function warningsCard({ surprises: found }) {
  if (!found.length) return null;
  return h("section.card.finding.fair", {}, h("h2", {}, found.length > 1 ? "Unexpected effects" : "Unexpected effect"), found.map((text) => h("p", {}, named(format.readable(text)))));
}

/** The findings about resources that affect this service. */
function findingsCard({ routes: ways, policies: held }, findings) {
  const concerned = new Set([...ways, ...held].map((each) => each.resource).filter(Boolean));
  const found = findings.filter((finding) => finding.level !== "Info" && concerned.has(finding.origin));
  if (!found.length) return null;
  return h("section.card.finding.fair", {}, h("h2", {}, h("a", { href: "#/findings" }, format.count(found.length, "finding"))),
    found.slice(0, 3).map((finding) => h("p", {}, named(finding.origin), ": ", named(finding.message))));
}

const urlOf = (box, settings) => `http://${box.host}:${settings.ports[0]?.number ?? 80}/`;

/** How the mesh treats the workloads of a service. Whether they work is in the table of instances. */
function workloads(box, { workloads: found }, now) {
  if (!found.length) return box.kind === "sidecar" && h("section.card", {}, h("h2", {}, "Endpoints"), h("p", {}, "This service has no endpoints. Start a workload with a sidecar, or check the service's selector."));
  return table("Endpoints", ["Workload", "Address", "Configuration", "Locality", "Identity", "Certificate expires"], found.map((each) => [
    [named(each.name), [each.trouble && `gets no requests: ${each.trouble}`, each.ejected].map((note) => note && h("div", {}, h("span.bad", {}, named(note))))],
    named(each.address),
    h(["", "SYNCED"].includes(each.status) ? "span" : "span.fair", {}, each.sidecar ? each.status : "no sidecar"),
    [each.locality, each.cluster && `cluster ${each.cluster}`].filter(Boolean).join(", "),
    each.service_account && named(`${each.namespace}/${each.service_account}`),
    each.certificate_expiry > 0 && expiry(each.certificate_expiry, now),
  ]));
}

const place = (file) => file && h("div.code.place", {}, named(file));

function routes({ routes: found }) {
  if (!found.length) return null;
  return table("Routing rules", ["Match", "Destination", "Source"], found.map((route) => [
    [route.match === "matches every request" ? "all requests" : route.match, route.at !== "sidecars" && h("div.hint", {}, "at ", named(route.at), " for ", named(route.hosts.slice(0, 5).join(", ")))],
    [
      route.instead || route.to.map((share) => h("div", {}, route.to.length > 1 && `${format.percent(share.percent / 100)} to `, named(format.readable(share.cluster)))),
      route.faults.map((fault) => h("div", {}, h("span.fair", {}, fault))),
    ],
    route.resource ? [named(route.resource), place(route.file)] : "default",
  ]));
}

function mutualTls({ mutual_tls: found }) {
  if (!found.length) return null;
  return table("Mutual TLS", ["Port", "Accepts", "Source"], found.map(({ port, mode, resource, file, local_only: localOnly }) => [
    port,
    localOnly ? "mutual TLS, and plaintext from its own machine" : { STRICT: "mutual TLS only", PERMISSIVE: "mutual TLS and plaintext", DISABLE: "plaintext only" }[mode] ?? mode,
    resource ? [named(resource), place(file)] : localOnly || "default",
  ]));
}

function policies({ policies: found, destinations }) {
  if (!found.length) return null;
  const subsets = new Map(destinations.map((rule) => [rule.resource, rule.subsets.map((each) => `${each.name}: ${format.count(each.workloads, "workload")}`).join(", ")]));
  return table("Settings and policies", ["Resource", "Applies to", "File"], found.map(({ resource, file, whom, does, everybody }) => {
    const more = does || subsets.get(resource);
    return [
      [named(resource), more && h("div.hint", {}, named(more))],
      whom[0] === "callers" ? "callers" : everybody ? "all endpoints" : named(whom.join(", ")),
      place(file),
    ];
  }));
}

export function call({ names: [source, target] }) {
  const title = `${short(source)} → ${short(target)}`;
  return page(title, (graph, now) => {
    const found = graph.calls.find((each) => each.id === callId(source, target));
    if (!found) return gone(title, "There was no traffic between these services in the last hour.");
    const [from, to] = [source, target].map((id) => graph.boxes.find((box) => box.id === id));
    const versions = new Map([...from.versions, ...to.versions].map((version) => [version.id, format.readable(version.workload)]));
    const tcp = found.protocol === "tcp";
    return [
      h("header.title", {}, h("h1", {}, serviceLink(from), " → ", serviceLink(to)), h("p", {}, found.protocol.toUpperCase().replace("GRPC", "gRPC"), ", ", protection(found))),
      h("section.card", {}, h("h2", {}, "Traffic in the last minute"), figures(found), lastHour(found.minutes, now, { tcp, events: graph.events })),
      found.parts.length > 1 && table("By version", ["Call", ...TRAFFIC], found.parts.map((part) => [
        [named(versions.get(part.source) ?? from.name), " → ", named(versions.get(part.target) ?? `${to.name} (no endpoint)`)],
        ...traffic(part),
      ])),
    ];
  }, `&routes=${encodeURIComponent(target ?? "")}`);
}
