// The last requests of every proxy, and the details of one. The audit log records who reads them.

import { ask, credential, ApiError } from "./api.js";
import { h, named, renew } from "./dom.js";
import * as format from "./format.js";
import { table, unknown, withCode } from "./parts.js";

const EVERY = 2;
const LONG = 7 * 86400;

// The filters keep their values when another view is shown.
const chosen = { proxy: "", status: "", path: "" };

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
  return record.status >= 500 || !record.status ? "bad" : record.status >= 400 ? "fair" : "";
}

const statusOf = (record) => h(`span.${stateOf(record) || "plain"}`, {},
  record.method ? String(record.status || "no response") : "connection", record.flags.length > 0 && ` ${record.flags.join(",")}`);

export function requests({ names: [id] }, { ask: refresh }) {
  return id ? requestView(id) : list(refresh);
}

/** The instructions if the right is missing, or the control plane does not support this. */
function refusal(error) {
  if (!(error instanceof ApiError)) throw error;
  if (error.status === 404 || error.status === 405) {
    return h("section.card", {}, h("h2", {}, "This control plane does not show requests"), h("p", {}, withCode("Run `meshd tap` on each host to see its proxies' requests.")));
  }
  if (!error.wantsCredential) throw error;
  return h("section.card", {},
    h("h2", {}, "Only editors can see requests"),
    h("p", {}, "Requests may contain personal data. The audit log records who reads them."),
    h("p", {}, withCode("Run `meshd operator add NAME --role editor` on the control plane host, and enter the credential that it prints:")),
    h("form.credential", { id: "editor" },
      h("label", { for: "secret" }, "Editor credential"),
      h("input", { id: "secret", name: "secret", type: "password", autocomplete: "off", required: true, placeholder: "meshdop1.…" }),
      h("button.first", {}, "Log in"),
      h("p.hint", {}, "The browser stores it until you close this tab.")),
    credential.get() && h("p.fair", {}, error.message),
  );
}

function listens(element, refresh) {
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    credential.set(new FormData(event.target).get("secret").trim());
    refresh();
  });
}

function list(refresh) {
  const body = h("div.rows");
  // The last rejected credential. It is not sent again.
  let refused = null;
  const element = h("div.page", {});
  const field = (name, label, placeholder) => [
    h("label.unseen", { for: `of-${name}` }, label),
    h("input", { id: `of-${name}`, type: "search", placeholder, value: chosen[name], autocomplete: "off", spellcheck: "false", on: { change: (event) => ((chosen[name] = event.target.value.trim()), refresh()) } }),
  ];
  const statuses = [["", "All statuses"], ["5xx", "5xx"], ["4xx", "4xx"], ["3xx", "3xx"], ["2xx", "2xx"]];
  const status = h("select", { id: "of-status", on: { change: (event) => ((chosen.status = event.target.value), refresh()) } },
    statuses.map(([value, text]) => h("option", { value, selected: value === chosen.status }, text)));
  const filters = h("div.filters", {}, field("proxy", "Service or proxy", "Service"), h("label.unseen", { for: "of-status" }, "Status"), status, field("path", "Path", "/path"));
  element.append(h("header.title", {}, h("h1", {}, "Requests"), h("p", {}, "Recent requests from all proxies, without headers or bodies.")), filters, body);
  listens(element, () => ((refused = null), refresh()));
  return {
    title: "Requests",
    element,
    every: EVERY,
    async refresh(signal) {
      if (refused === credential.get()) return;
      const asked = { proxies: chosen.proxy ? [chosen.proxy] : [], status: chosen.status, path: chosen.path, since: 60, limit: 100 };
      try {
        renew(body, rows(await ask("debug/requests", { body: asked, signal })));
        filters.hidden = false;
      } catch (error) {
        if (signal.aborted) throw error;
        renew(body, refusal(error));
        filters.hidden = true;
        refused = credential.get();
      }
    },
  };
}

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

/** As `has_gap` of `meshd why`: a hop has used mutual TLS with a proxy whose record is missing. */
function hasGap(hops) {
  const records = hops.map(({ record }) => record);
  const senders = records.filter((record) => record.upstream_mtls && record.direction !== "inbound");
  const receivers = records.filter((record) => record.mtls && record.direction !== "outbound");
  return senders.length > receivers.length || (records[0].mtls && records[0].direction === "inbound");
}

function rows(answer) {
  const found = flat(answer).sort((one, other) => other.record.ended - one.record.ended);
  const reasons = missingRecords(answer);
  return [
    found.length
      ? table("Last minute", ["Time", "Status", "Request", "Proxy", "Direction", "#Duration"], found.map(({ proxy, record }) => [
        h("span.code", {}, format.timeOf(record.ended)), statusOf(record),
        record.id ? h("a", { href: `#/requests/${encodeURIComponent(record.id)}` }, named(what(proxy, record))) : named(what(proxy, record)),
        h("span.proxy", {}, named(proxy.workload || proxy.name)), record.direction, format.milliseconds(record.duration_ms),
      ]))
      : h("section.card", {}, h("p", {}, Object.values(chosen).some(Boolean)
        ? "No request in the last minute matches the filters."
        : "No requests in the last minute. Send one through a sidecar or gateway, and it appears here.")),
    reasons.length > 0 && unknown("requests may be missing", reasons),
  ];
}

function requestView(id) {
  const element = h("div.page", {}, h("h1", {}, "Request"));
  const view = { title: "Request", element };
  view.refresh = async (signal) => {
    try {
      const answer = await ask("debug/requests", { body: { id, since: LONG, limit: 1000 }, signal });
      const hops = flat(answer).sort((one, other) => began(one) - began(other) || (one.record.direction === "inbound") - (other.record.direction === "inbound"));
      const reasons = missingRecords(answer);
      renew(element, hops.length ? hopDetails(hops, hasGap(hops) ? reasons : []) : forgotten(id, reasons));
    } catch (error) {
      if (signal.aborted) throw error;
      renew(element, h("h1", {}, "Request"), refusal(error));
    }
  };
  listens(element, () => view.refresh(new AbortController().signal));
  return view;
}

const forgotten = (id, reasons) => [
  h("h1", {}, "Request"),
  reasons.length ? unknown("no proxy that could be asked has this request", reasons) : h("section.card", {}, h("p", {}, "No proxy has a record of ", h("span.code", {}, named(id)), ". Each proxy keeps only its last few hundred requests."), h("a", { href: "#/requests" }, "Show recent requests")),
];

function hopDetails(hops, missing) {
  const first = hops[0].record;
  const reasons = hops.filter(decides).map(({ proxy, record }) => [proxy.workload || proxy.name, record.reason || record.failure || record.detail]);
  // Retries often fail for the same reason.
  const deciding = [...new Map(reasons.map((each) => [each.join(), each])).values()];
  const whole = { begin: began(hops[0]), end: Math.max(...hops.map(({ record }) => record.ended)) };
  return [
    h("header.title", {}, h("h1", {}, named(what(hops[0].proxy, first))), h("p.code", {}, named(first.id))),
    h(`section.card.finding.${stateOf(first) || (deciding.length ? "fair" : missing.length ? "uncertain" : "good")}`, {},
      h("h2", {}, statusOf(first), ` after ${format.milliseconds(first.duration_ms)}`),
      deciding.map(([proxy, reason]) => h("p", {}, h("strong", {}, named(proxy)), ": ", named(format.readable(reason))))),
    missing.length > 0 && unknown("a part of the request's path is missing", missing),
    h("ol.card.hops", {}, hops.map((hop) => h("li", {}, hopOf(hop, whole)))),
  ];
}

const decides = ({ record }) => Boolean(record.reason || record.failure || record.answered_by);

/** One hop with a bar for its time. The proxy that decided the result is already shown above. */
function hopOf(hop, { begin, end }) {
  const { proxy, record } = hop;
  const share = (seconds) => `${(100 * Math.min(1, Math.max(0, seconds / (end - begin || 1)))).toFixed(2)}%`;
  const bar = h(`span.bar.${stateOf(record) || "plain"}`, {
    style: { "margin-inline-start": share(began(hop) - begin), width: share(record.duration_ms / 1000) },
  });
  return h("details", { open: decides(hop) },
    h("summary", {},
      h("span.who", {}, named(proxy.workload || proxy.name), proxy.kind !== "gateway" && h("span.hint", {}, ` ${record.direction}`)),
      h("span.asked", {}, named(what(proxy, record))), statusOf(record), h("span.track", { "aria-hidden": "true" }, bar),
      h("span.number", {}, format.milliseconds(record.duration_ms))),
    h("ul.steps", {}, facts(hop).filter(([, fact]) => fact).map(([name, fact]) => h("li.seen", {}, h("span.what", {}, name), h("span.because", {}, named(fact))))),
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
