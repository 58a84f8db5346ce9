// One service, or the calls between two: the traffic of the period, the last hour, and the configuration.

import { link, period } from "./address.js";
import { coveredText, earlierText, lastHour } from "./charts.js";
import { periodControl } from "./controls.js";
import { h, icon, named } from "./dom.js";
import * as format from "./format.js";
import { callId, services } from "./graph.js";
import { boxAddress, errorShare, expiry, figures, heading, instanceSummary, partial, prose, protection, serviceLink } from "./parts.js";
import { routeTraffic } from "./routes.js";
import { callTable, table, TRAFFIC } from "./table.js";
import { entry, hasEnded } from "./verdict.js";

const EVERY = 10;

/** The graph with the details of one service. The charts are about the calls of `caller`, or about all. */
async function loadGraph(ask, name, seconds, more) {
  const answer = await ask(`debug/graph?${new URLSearchParams({ seconds, services: 1, history: 1, routes: name, caller: "", ...more })}`);
  const { at: now, matches = [], edges = [], hour, routes: routeTable, instances: rows = [], events = [] } = answer;
  return { ...services(answer), now, matches, edges, hour, routes: routeTable, instances: rows, events };
}

const missing = (text) => h("section.card", {}, h("p", {}, text), h("a", { href: link([]) }, "Back to the map"));

/** The name of a service until the graph is there. */
const short = (id) => format.readable(id).split(".")[0].split("/").at(-1);

export const service = ([id, kind]) => ({
  title: short(id),
  every: EVERY,
  query: period,
  async load(ask, { seconds }) {
    const graph = await loadGraph(ask, id, seconds, kind === "outside" && { exact: 1 });
    const found = graph.boxes.filter((each) => graph.matches.includes(each.id));
    if (found.length !== 1) return { found, graph };
    const [box] = found;
    const [settings, findings, { rollouts = [] }] = await Promise.all([loadSettings(ask, box), ask("debug/findings"), ask("debug/rollouts")]);
    return { graph, box, settings, findings, rollouts };
  },
  draw(data, verdict) {
    const box = data?.box;
    if (!box) return [heading(named(short(id)), "", periodControl()), data && candidates(data)];
    const text = [named(format.readable(box.host) || box.namespace), box.summary && [": ", instanceSummary(box)]];
    return [heading([icon(box.kind), " ", named(box.name)], text, periodControl()), problems(box, verdict.value ?? []), serviceDetails(data)];
  },
});

/** The incident of a service, and the other lines of the mesh's health that are about it. */
function problems(box, lines) {
  const isAbout = ({ service: id, services: names = [] }) => [id, ...names].includes(box.id) || names.includes(`${box.name}.${box.namespace}`);
  const own = lines.filter((line) => isAbout(line) && (line.state !== "ok" || hasEnded(line)));
  // The link of an entry would lead to this page.
  return own.length > 0 && h("section.verdict", { "data-key": "problems", "aria-label": "Problems of this service", tabindex: "0" },
    h("ul", { "data-rows": true }, own.map((line) => entry({ ...line, service: "", services: [] }))));
}

function candidates({ found, graph }) {
  if (!found.length) return missing(`No service with this name has an instance, or had traffic in ${coveredText(graph.hour)}.`);
  return h("section.card", {}, h("p", {}, "Several services have this name:"),
    h("ul", { "data-rows": true }, found.map((box) => h("li", { "data-key": box.id }, h("a", { href: boxAddress(box) }, named(box.id))))));
}

function serviceDetails({ graph, box, settings, findings, rollouts }) {
  const { now } = graph;
  const titles = new Map(graph.boxes.map((each) => [each.id, each.title]));
  const callers = graph.calls.filter((each) => each.target === box.id);
  const callees = graph.calls.filter((each) => each.source === box.id);
  const tcp = box.protocol === "tcp";
  return [
    graph.gaps.map(partial),
    box.kind !== "unknown" && h("section.card", { "data-key": "traffic" },
      h("h2", {}, `Inbound traffic in the ${period().text}`), figures(box), lastHour(graph.hour, now, { tcp, events: graph.events })),
    rollouts.filter((each) => each.service === box.host).map((each) => rolloutCard(each, now)),
    !tcp && routeTraffic(graph.routes, box, callers),
    graph.instances.length > 0 && instances(graph.instances, now),
    box.versions.length > 1 && table({ name: "Versions", rows: box.versions, key: (version) => version.id, columns: [["Version", (version) => named(version.name)], ...TRAFFIC] }),
    settings && warningsCard(settings),
    settings && findingsCard(settings, findings),
    callers.length > 0 && callTable("Inbound calls", callers, titles),
    callees.length > 0 && callTable("Outbound calls", callees, titles),
    settings && [workloads(box, settings, now), routes(settings), mutualTls(settings), policies(settings)],
    !tcp && settings?.ports.length > 0 && h("p", {}, h("a", { href: link(["explain"], { url: urlOf(box, settings) }) }, "Explain a request to this service")),
  ];
}

/** The state and the traffic of each instance. */
function instances(rows, now) {
  const tcp = rows.some((row) => row.tcp);
  const wait = tcp ? "Wait " : "";
  return table({ name: "Instances", rows, key: (row) => row.name, columns: [
    ["Instance", (row) => [named(row.address || row.name), Boolean(row.address) && h("div.hint", {}, named(row.name))]],
    ["Version", (row) => named(row.version ?? "")],
    ["State", (row) => [h(row.faulty ? "span.bad" : "span", {}, row.state), row.reason && h("div.hint", {}, prose(row.reason))]],
    [tcp ? "#New connections" : "#Requests", (row) => (row.unmeasured ? format.NO_DATA : format.rate(row.rate ?? 0)), (row) => row.rate],
    ["#Errors", errorShare, (row) => row.errors],
    tcp ? ["#Open", (row) => format.number(row.open_connections ?? 0), (row) => row.open_connections] : ["#4xx", (row) => format.shareOf(row, "rejected"), (row) => row.rejected],
    [`#${wait}p50`, (row) => format.latency(row.p50_ms), (row) => [row.p50_ms, row.p99_ms]],
    [`#${wait}p99`, (row) => format.latency(row.p99_ms), (row) => [row.p99_ms, row.p50_ms]],
    ["#Restarts", (row) => (row.started || row.restarts ? format.number(row.restarts ?? 0) : format.NO_DATA), (row) => row.restarts],
    ["#Up for", (row) => (row.started ? format.duration(now - row.started) : format.NO_DATA), (row) => row.started && now - row.started],
  ] });
}

/** Its configuration; null if there is none, for example for a host outside the mesh. */
async function loadSettings(ask, box) {
  if (!["sidecar", "gateway"].includes(box.kind)) return null;
  const host = box.kind === "gateway" ? box.versions[0].workload : box.host;
  try {
    return await ask(`debug/service?host=${encodeURIComponent(host)}&namespace=${encodeURIComponent(box.namespace)}`);
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

/** The state of its Rollout, with the reason for the last verdict. */
function rolloutCard({ phase, message, since, warning, hint }, now) {
  return h(warning || phase === "failed" ? "section.card.finding.fair" : "section.card", { "data-key": "rollout" },
    h("h2", {}, `Rollout: ${phase}`),
    h("p", {}, prose(message)),
    since > 0 && h("p.hint", {}, `for ${format.duration(Math.max(0, now - since))}`),
    warning && h("p", {}, prose(`Warning: ${warning}; ${hint}`)));
}

/** Surprising effects of several resources together. */
function warningsCard({ surprises: found }) {
  if (!found.length) return null;
  return h("section.card.finding.fair", { "data-key": "effects" }, h("h2", {}, found.length > 1 ? "Unexpected effects" : "Unexpected effect"), found.map((text) => h("p", {}, prose(format.readable(text)))));
}

/** The findings about resources that affect this service. */
function findingsCard({ routes: ways, policies: held }, findings) {
  const concerned = new Set([...ways, ...held].map((each) => each.resource).filter(Boolean));
  const found = findings.filter((finding) => finding.level !== "Info" && concerned.has(finding.origin));
  if (!found.length) return null;
  return h("section.card.finding.fair", { "data-key": "findings" }, h("h2", {}, h("a", { href: link(["findings", found[0].origin]) }, format.count(found.length, "finding"))),
    found.slice(0, 3).map((finding) => h("p", {}, h("a", { href: link(["findings", finding.origin]) }, named(finding.origin)), ": ", prose(finding.message))));
}

const urlOf = (box, settings) => `http://${box.host}:${settings.ports[0]?.number ?? 80}/`;

/** How the mesh treats the workloads of a service. Whether they work is in the table of instances. */
function workloads(box, { workloads: rows }, now) {
  if (!rows.length) return box.kind === "sidecar" && h("section.card", {}, h("h2", {}, "Endpoints"), h("p", {}, "This service has no endpoints. Start a workload with a sidecar, or check the service's selector."));
  const notes = (row) => [row.trouble && `gets no requests: ${row.trouble}`, row.ejected].filter(Boolean);
  return table({ name: "Endpoints", rows, key: (row) => `${row.name} ${row.address}`, columns: [
    ["Workload", (row) => [named(row.name), notes(row).map((text) => h("div", {}, h("span.bad", {}, prose(text))))]],
    ["Address", (row) => named(row.address)],
    ["Configuration", (row) => h(["", "SYNCED"].includes(row.status) ? "span" : "span.fair", {}, row.sidecar ? row.status : "no sidecar")],
    ["Locality", (row) => [row.locality, row.cluster && `cluster ${row.cluster}`].filter(Boolean).join(", ")],
    ["Identity", (row) => row.service_account && named(`${row.namespace}/${row.service_account}`)],
    ["Certificate expires", (row) => row.certificate_expiry > 0 && expiry(row.certificate_expiry, now), (row) => row.certificate_expiry],
  ] });
}

const place = (file) => file && h("div.code.place", {}, named(file));

const sourceOf = ({ resource, file }, otherwise) => (resource ? [named(resource), place(file)] : otherwise);

function routes({ routes: rows }) {
  if (!rows.length) return null;
  // The first rule that matches decides, so another order would mislead.
  return table({ name: "Routing rules", rows, key: (route) => `${route.at} ${route.resource} ${route.match}`, sortable: false, columns: [
    ["Match", (route) => [
      route.match === "matches every request" ? "all requests" : route.match,
      route.at !== "sidecars" && h("div.hint", {}, "at ", named(route.at), " for ", named(route.hosts.slice(0, 5).join(", ")), route.hosts.length > 5 && ` and ${route.hosts.length - 5} more`),
    ]],
    ["Destination", (route) => [
      route.instead || route.to.map((share) => h("div", {}, route.to.length > 1 && `${format.percent(share.percent / 100)} to `, named(format.readable(share.cluster)))),
      route.faults.map((fault) => h("div", {}, h("span.fair", {}, fault))),
    ]],
    ["Source", (route) => sourceOf(route, "default")],
  ] });
}

const MODES = { STRICT: "mutual TLS only", PERMISSIVE: "mutual TLS and plaintext", DISABLE: "plaintext only" };

function mutualTls({ mutual_tls: rows }) {
  if (!rows.length) return null;
  return table({ name: "Mutual TLS", rows, key: (row) => `${row.port} ${row.mode} ${row.resource} ${row.local_only}`, columns: [
    ["Port", (row) => row.port],
    ["Accepts", (row) => (row.local_only ? "mutual TLS, and plaintext from its own machine" : (MODES[row.mode] ?? row.mode))],
    ["Source", (row) => sourceOf(row, row.local_only ? prose(row.local_only) : "default")],
    ["Workloads", ({ workloads: names = [] }) => (names.length ? [named(names.slice(0, 5).join(", ")), names.length > 5 && ` and ${names.length - 5} more`] : "all")],
  ] });
}

function policies({ policies: rows, destinations }) {
  if (!rows.length) return null;
  const subsets = new Map(destinations.map((rule) => [rule.resource, rule.subsets.map((each) => `${each.name}: ${format.count(each.workloads, "workload")}`).join(", ")]));
  const effect = (row) => row.does || subsets.get(row.resource);
  return table({ name: "Settings and policies", rows, key: (row) => row.resource, columns: [
    ["Resource", (row) => [named(row.resource), effect(row) && h("div.hint", {}, prose(effect(row)))]],
    ["Applies to", ({ whom, everybody }) => (whom[0] === "callers" ? "callers" : everybody ? "all endpoints" : named(whom.join(", ")))],
    ["File", (row) => place(row.file)],
  ] });
}

export function call([source, target]) {
  const title = `${short(source)} → ${short(target)}`;
  return {
    title,
    every: EVERY,
    query: period,
    load: (ask, { seconds }) => loadGraph(ask, target, seconds, { caller: source }),
    draw(graph) {
      const found = graph?.calls.find((each) => each.id === callId(source, target));
      if (!found) return [heading(named(title), "", periodControl()), graph && missing(`There was no traffic between these services in ${coveredText(graph.hour)}.${earlierText(graph.hour)}`)];
      const [from, to] = [source, target].map((id) => graph.boxes.find((box) => box.id === id));
      const versions = new Map([...from.versions, ...to.versions].map((version) => [version.id, format.readable(version.workload)]));
      const ends = (part) => [named(versions.get(part.source) ?? from.name), " → ", named(versions.get(part.target) ?? `${to.name} (no endpoint)`)];
      const parts = graph.edges.filter((edge) => edge.source === from.id || from.versions.some((version) => version.id === edge.source));
      return [
        heading([serviceLink(from), " → ", serviceLink(to)], [found.protocol.toUpperCase().replace("GRPC", "gRPC"), ", ", protection(found)], periodControl()),
        graph.gaps.map(partial),
        h("section.card", {}, h("h2", {}, `Traffic in the ${period().text}`), figures(found), lastHour(graph.hour, graph.now, { tcp: found.protocol === "tcp", events: graph.events })),
        parts.length > 1 && table({ name: "By version", rows: parts, key: (part) => `${part.source} ${part.target} ${part.protocol}`, columns: [["Call", ends], ...TRAFFIC] }),
      ];
    },
  };
}
