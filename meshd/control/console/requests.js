// The last requests of every proxy, and the details of one. The audit log records who reads them.

import * as address from "./address.js";
import { disclosure, periodControl, searchControl, selectControl } from "./controls.js";
import { h, named } from "./dom.js";
import * as format from "./format.js";
import { heading, partial, prose, unknown } from "./parts.js";
import { table } from "./table.js";

const EVERY = 2;
const LONG = 7 * 86400;
const MAX_ROWS = 100;
const STATUSES = { "": "All statuses", "5xx": "5xx", "4xx": "4xx", "3xx": "3xx", "2xx": "2xx" };
const ACCESS = { role: "editor", title: "Only editors can see requests", reason: "Requests may contain personal data. The audit log records who reads them." };

const began = ({ record }) => record.ended - record.duration_ms / 1000;

/** The records, each with its proxy. */
const flat = (answer) => answer.proxies.flatMap((proxy) => proxy.requests.map((record) => ({ proxy, record })));

/** As `_called_host` of `meshd tap`: the service in place of a local port of the caller's sidecar. */
function calledHost(proxy, { authority, listener, direction, principal, caller }) {
  if (!/^(127\.[0-9.]+|\[::1\]|localhost):[0-9]+$/.test(authority)) return authority;
  const bind = /^bind_(.+)_([0-9]+)$/.exec(listener);
  if (bind) return `${bind[1]}:${bind[2]}`.replace(/:80$/, "");
  return direction === "inbound" && (principal || caller) ? proxy.workload || proxy.name : authority;
}

/** As `request_summary` of `meshd tap`. Only clusters of services and ports have "|" in their names. */
function what(proxy, record) {
  const { method, authority, path, cluster, local } = record;
  return method ? `${method} ${calledHost(proxy, record)}${path}` : `TCP ${format.readable(authority || (cluster.includes("|") ? cluster : local))}`;
}

/** "bad" for server errors, "fair" for other errors, which may be intended. */
function stateOf(record) {
  if (!record.method) return record.failure ? "bad" : "";
  return record.status >= 500 || !record.status ? "bad" : record.status >= 400 || record.grpc_status > 0 ? "fair" : "";
}

const statusOf = (record) => h(`span.${stateOf(record) || "plain"}`, {},
  record.method ? String(record.status || "no response") : "connection", record.grpc_status > 0 && ` gRPC ${record.grpc_status}`, record.flags.length > 0 && ` ${record.flags.join(",")}`);

export const requests = ([id]) => (id ? requestPage(id) : list());

const list = () => ({
  title: "Requests",
  access: ACCESS,
  failure: "Cannot show these requests",
  every: EVERY,
  query: () => ({
    proxies: [address.get("service").trim()].filter(Boolean),
    status: address.choice("status", STATUSES),
    path: address.get("path").trim(),
    since: address.period().seconds,
    limit: MAX_ROWS,
  }),
  load: (ask, body) => ask("debug/requests?view=list", { body }),
  draw: (answer) => [
    heading("Requests", "Recent requests from all proxies, without headers or bodies."),
    h("div.filters", {},
      searchControl("service", "Service or proxy", { placeholder: "Service", waits: true }),
      selectControl("status", "Status", STATUSES),
      searchControl("path", "Path", { placeholder: "/path", waits: true }),
      periodControl()),
    answer && rows(answer),
  ],
});

/** Why the records of some proxies are missing. */
function missingRecords({ asked, silent, older, not_recording: notRecording = [] }) {
  const proxies = (number) => format.count(number, "proxy", "proxies");
  const reasons = [];
  if (silent + older) reasons.push({ missing: `${silent + older} of ${proxies(asked + older)} did not respond`, hint: "`meshd check` shows why" });
  if (notRecording.length) {
    const [{ proxy, reason }] = notRecording;
    reasons.push({ missing: `${proxies(notRecording.length)} cannot record requests, such as ${proxy} because of ${reason}`, hint: "use the access log instead" });
  }
  return reasons;
}

/** A proxy numbers its records, each worker on its own. */
const keyOf = ({ proxy, record }) => `${proxy.name}/${record.worker}/${record.number}/${record.direction}`;

const COLUMNS = [
  ["Time", ({ record }) => h("span.code.proxy", {}, format.timeOf(record.ended)), ({ record }) => record.ended],
  ["Status", ({ record }) => statusOf(record)],
  ["Request", ({ proxy, record }) => (record.id ? h("a", { href: address.link(["requests", record.id]) }, named(what(proxy, record))) : named(what(proxy, record)))],
  ["Proxy", ({ proxy }) => h("span.proxy", {}, named(proxy.workload || proxy.name))],
  ["Direction", ({ record }) => record.direction],
  ["#Duration", ({ record }) => format.milliseconds(record.duration_ms), ({ record }) => record.duration_ms],
];

function rows(answer) {
  const found = flat(answer).sort((one, other) => other.record.ended - one.record.ended);
  const reasons = missingRecords(answer);
  const { text: period } = address.period();
  return [
    answer.more && partial(`Only the latest requests are shown: at most ${MAX_ROWS}, from the last 50 that match at each proxy. Use the filters to see others.`),
    found.length
      ? table({ name: `Requests in the ${period}`, rows: found, key: keyOf, columns: COLUMNS })
      : h("section.card", {}, h("p", {}, ["service", "status", "path"].some(address.get)
        ? `No request in the ${period} matches the filters.`
        : `No requests in the ${period}. Send one through a sidecar or gateway, and it appears here.`)),
    reasons.length > 0 && unknown("requests may be missing", reasons),
  ];
}

const requestPage = (id) => ({
  title: "Request",
  access: ACCESS,
  failure: "Cannot show this request",
  load: (ask) => ask("debug/requests?view=hops", { body: { id, since: LONG, limit: 1000 } }),
  draw(answer) {
    if (!answer) return heading("Request");
    if (answer.ids.length > 1) return several(id, answer);
    const reasons = missingRecords(answer);
    return answer.hops.length ? hopDetails(answer, reasons) : forgotten(id, reasons);
  },
});

const several = (id, { ids, more }) => [
  heading("Request"),
  h("section.card", {}, h("p", {}, "Several requests have an ID that begins with ", h("span.code", {}, named(id)), ":"),
    h("ul", { "data-rows": true }, ids.map((each) => h("li", { "data-key": each }, h("a.code", { href: address.link(["requests", each]) }, named(each))))),
    more && partial("There are more. Enter a longer part of the ID.")),
];

const forgotten = (id, reasons) => [
  heading("Request"),
  reasons.length ? unknown("no proxy that could be asked has this request", reasons) : h("section.card", {}, h("p", {}, "No proxy has a record of ", h("span.code", {}, named(id)), ". Each proxy keeps only its last few hundred requests."), h("a", { href: address.link(["requests"]) }, "Show recent requests")),
];

/** The place of a hop whose proxy has no record. */
const missingHop = (key, name) => Boolean(name) && h("li", { "data-key": key }, partial(`Missing hop: the proxy of ${name} has returned no record of this request.`));

function hopDetails({ hops, more }, silent) {
  const hasGap = hops.some((hop) => hop.missing_before || hop.missing_after);
  const missing = hasGap ? silent : [];
  const first = hops[0].record;
  const reasons = hops.filter(decides).map(({ proxy, record }) => [proxy.workload || proxy.name, record.reason || record.failure || record.detail]);
  // Retries often fail for the same reason.
  const deciding = [...new Map(reasons.map((each) => [each.join(), each])).values()];
  const whole = { begin: Math.min(...hops.map(began)), end: Math.max(...hops.map(({ record }) => record.ended)) };
  return [
    heading(named(what(hops[0].proxy, first)), h("span.code", {}, named(first.id))),
    h(`section.card.finding.${stateOf(first) || (deciding.length ? "fair" : missing.length ? "uncertain" : "good")}`, {},
      h("h2", {}, statusOf(first), ` after ${format.milliseconds(first.duration_ms)}`),
      deciding.map(([proxy, reason]) => h("p", {}, h("strong", {}, named(proxy)), ": ", prose(format.readable(reason))))),
    missing.length > 0 && unknown("a part of the request's path is missing", missing),
    more && partial("This request has more hops than the proxies can return."),
    h("p.hint", {}, "The hops are in the order of the calls: each one follows its caller."),
    h("ol.card.hops", { "data-rows": true }, hops.map((hop, at) => [
      missingHop(`before ${keyOf(hop)}`, hop.missing_before),
      h("li", { "data-key": keyOf(hop) }, hopOf(hop, at + 1, whole)),
      missingHop(`after ${keyOf(hop)}`, hop.missing_after),
    ])),
  ];
}

const decides = ({ record }) => Boolean(record.reason || record.failure || record.answered_by);

/** One hop with a bar for its time. The proxy that decided the result is already shown above. */
function hopOf(hop, number, { begin, end }) {
  const { proxy, record } = hop;
  const share = (seconds) => `${(100 * Math.min(1, Math.max(0, seconds / (end - begin || 1)))).toFixed(2)}%`;
  const bar = h(`span.bar.${stateOf(record) || "plain"}`, {
    style: { "margin-inline-start": share(began(hop) - begin), width: share(record.duration_ms / 1000) },
  });
  return disclosure(keyOf(hop), decides(hop),
    h("summary", {},
      h("span.who", {}, `${number}. `, named(proxy.workload || proxy.name), proxy.kind !== "gateway" && h("span.hint", {}, ` ${record.direction}`)),
      h("span.asked", {}, named(what(proxy, record))), statusOf(record), h("span.track", { "aria-hidden": "true" }, bar),
      h("span.number", {}, format.milliseconds(record.duration_ms))),
    h("ul.steps", {}, facts(hop).filter(([, fact]) => fact).map(([name, fact]) => h("li.seen", {}, h("span.what", {}, name), h("span.because", {}, ["Reason", "Failure"].includes(name) ? prose(fact) : named(fact))))),
  );
}

/** The details of a hop in chronological order. */
function facts({ proxy, record }) {
  const caller = record.principal || record.caller;
  const rule = record.rule >= 0 ? `, rule ${record.rule}` : "";
  const sure = record.upstream_mtls ? ", mutual TLS" : "";
  const took = record.service_time_ms >= 0 ? `; it responded in ${record.service_time_ms} ms` : "";
  return [
    ["Time", `${format.timeOf(record.ended - record.duration_ms / 1000)}, for ${format.milliseconds(record.duration_ms)}`],
    ["From", `${record.client}${caller ? ` (${caller})` : ""}${record.mtls ? ", mutual TLS" : ""}`],
    ["Request", `${what(proxy, record)}${record.sent_path === record.path ? "" : `, forwarded as ${record.sent_path}`}`],
    ["Host", record.method && calledHost(proxy, record) !== record.authority && record.authority],
    ["Filter", record.answered_by && `${record.answered_by} responded instead of the service`],
    ["Route", record.document && `${record.document}${rule}`],
    ["Destination", format.readable(record.cluster)],
    ...record.tries.map((tried, at) => [`Attempt ${at + 1}`, `${tried.host || "no endpoint"}: ${format.readable(tried.outcome)}, after ${format.milliseconds(tried.duration_ms)}`]),
    ["Endpoint", record.host && `${record.host}${sure}${took}`],
    ["Failure", format.readable(record.failure)],
    ["Response", [record.method && (record.status || "none"), ...record.flags].join(" ").trim()],
    ["Reason", format.readable(record.reason)],
  ];
}
