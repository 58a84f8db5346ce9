// The last requests of every proxy, and the details of one. The audit log records who reads them.

import { ask, credential, ApiError } from "./api.js";
import { h, named, renew } from "./dom.js";
import * as format from "./format.js";
import { hostOf, table, withCode } from "./parts.js";

const EVERY = 2;
const LONG = 7 * 86400;
const WAYS = { inbound: "in", outbound: "out", gateway: "gateway" };

// The filters keep their values when another view is shown.
const chosen = { proxy: "", status: "", path: "" };

const began = ({ record }) => record.ended - record.duration_ms / 1000;

/** The records, each with its proxy. */
const flat = (answer) => answer.proxies.flatMap((proxy) => proxy.requests.map((record) => ({ proxy, record })));

const what = (record) => (record.method ? `${record.method} ${record.authority}${record.path}` : `TCP ${record.authority || record.cluster || record.local}`);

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
    return h("section.card", {}, h("h2", {}, "This control plane does not show requests"), h("p", {}, withCode("Use `meshd tap` on each machine to see the requests of its proxies.")));
  }
  if (!error.wantsCredential) throw error;
  return h("section.card", {},
    h("h2", {}, "Only editors can see requests"),
    h("p", {}, "Requests may contain personal data. The audit log records who reads them."),
    h("p", {}, withCode("Run `meshd operator add NAME --role editor` on the control plane's machine, and enter the printed credential:")),
    h("form.credential", { id: "editor" },
      h("label", { for: "secret" }, "Editor's credential"),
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
  const statuses = [["", "All answers"], ["5xx", "5xx"], ["4xx", "4xx"], ["3xx", "3xx"], ["2xx", "2xx"]];
  const status = h("select", { id: "of-status", on: { change: (event) => ((chosen.status = event.target.value), refresh()) } },
    statuses.map(([value, text]) => h("option", { value, selected: value === chosen.status }, text)));
  const filters = h("div.filters", {}, field("proxy", "Service or proxy", "Service"), h("label.unseen", { for: "of-status" }, "Status"), status, field("path", "Path", "/path"));
  element.append(h("header.title", {}, h("h1", {}, "Requests"), h("p", {}, "The last requests of all proxies, without headers and bodies.")), filters, body);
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

function rows(answer) {
  const found = flat(answer).sort((one, other) => other.record.ended - one.record.ended);
  const missing = answer.silent + answer.older;
  return [
    found.length
      ? table("The last minute", ["Time", "Status", "Request", "Proxy", "Way", "#Took"], found.map(({ proxy, record }) => [
        h("span.code", {}, format.timeOf(record.ended)), statusOf(record),
        record.id ? h("a", { href: `#/requests/${encodeURIComponent(record.id)}` }, named(what(record))) : named(what(record)),
        named(proxy.workload || proxy.name), WAYS[record.direction] ?? "", format.milliseconds(record.duration_ms),
      ]))
      : h("section.card", {}, h("p", {}, "No matching request has ended in the last minute.")),
    missing > 0 && h("p.hint", {}, `${format.count(missing, "proxy", "proxies")} of ${answer.asked + answer.older} did not respond.`),
  ];
}

function requestView(id) {
  const element = h("div.page", {}, h("h1", {}, "A request"));
  const view = { title: "A request", element };
  view.refresh = async (signal) => {
    try {
      const answer = await ask("debug/requests", { body: { id, since: LONG, limit: 1000 }, signal });
      const hops = flat(answer).sort((one, other) => began(one) - began(other) || (one.record.direction === "inbound") - (other.record.direction === "inbound"));
      renew(element, hops.length ? hopDetails(hops) : forgotten(id));
    } catch (error) {
      if (signal.aborted) throw error;
      renew(element, h("h1", {}, "A request"), refusal(error));
    }
  };
  listens(element, () => view.refresh(new AbortController().signal));
  return view;
}

const forgotten = (id) => [
  h("h1", {}, "A request"),
  h("section.card", {}, h("p", {}, "No proxy has a record of ", h("span.code", {}, named(id)), ". Each proxy records only its last requests, some hundreds."), h("a", { href: "#/requests" }, "The last requests")),
];

function hopDetails(hops) {
  const first = hops[0].record;
  const deciding = hops.filter(decides);
  const whole = { begin: began(hops[0]), end: Math.max(...hops.map(({ record }) => record.ended)) };
  return [
    h("header.title", {}, h("h1", {}, named(what(first))), h("p.code", {}, named(first.id))),
    h(`section.card.finding.${stateOf(first) || (deciding.length ? "fair" : "good")}`, {},
      h("h2", {}, statusOf(first), ` after ${format.milliseconds(first.duration_ms)}`),
      deciding.map(({ proxy, record }) => h("p", {}, h("strong", {}, named(proxy.workload || proxy.name)), ": ", named(readable(record.reason || record.failure || record.detail))))),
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
      h("span.who", {}, named(proxy.workload || proxy.name), proxy.kind !== "gateway" && h("span.hint", {}, ` ${WAYS[record.direction]}`)),
      h("span.asked", {}, named(what(record))), statusOf(record), h("span.track", { "aria-hidden": "true" }, bar),
      h("span.number", {}, format.milliseconds(record.duration_ms))),
    h("ul.steps", {}, facts(record).filter(([, fact]) => fact).map(([name, fact]) => h("li.seen", {}, h("span.what", {}, name), h("span.because", {}, named(fact))))),
  );
}

const readable = (text) => text.replace(/ns\[([^\]]*)\]-policy\[([^\]]*)\]/g, "AuthorizationPolicy $1/$2");

/** The details of a hop in chronological order. */
function facts(record) {
  const caller = record.principal || record.caller;
  const rule = record.rule >= 0 ? `, rule ${record.rule}` : "";
  const sure = record.upstream_mtls ? ", by mutual TLS" : "";
  const took = record.service_time_ms >= 0 ? `; it responded in ${record.service_time_ms} ms` : "";
  return [
    ["Time", `${format.timeOf(record.ended - record.duration_ms / 1000)}, for ${format.milliseconds(record.duration_ms)}`],
    ["From", `${record.client}${caller ? ` (${caller})` : ""}${record.mtls ? ", by mutual TLS" : ""}`],
    ["Request", `${what(record)}${record.sent_path === record.path ? "" : `, sent on as ${record.sent_path}`}`],
    ["Response by", record.answered_by && `${record.answered_by}, instead of an endpoint`],
    ["Rule", record.document && `${record.document}${rule}`],
    ["Goes to", record.cluster && hostOf(record.cluster)],
    ...record.tries.map((tried, at) => [`Attempt ${at + 1}`, `${tried.host || "no host"}: ${tried.outcome}, after ${format.milliseconds(tried.duration_ms)}`]),
    ["Host", record.host && `${record.host}${sure}${took}`],
    ["Failure", record.failure],
    ["Response", [record.status || "none", ...record.flags].join(" ")],
    ["Because", readable(record.reason)],
  ];
}
