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
const STATUSES = { "": "All statuses", "5xx": "5xx or no response", "4xx": "4xx", "3xx": "3xx", "2xx": "2xx" };
/** The facts of a hop that the proxy has worded. A hop with one of them is open at first. */
const EXPLANATIONS = ["filter", "failure", "flags", "reason"];
const ACCESS = { role: "editor", title: "Only editors can see requests", reason: "Requests may contain personal data. The audit log records who reads them." };

/** Only problems have a colour. */
const styleOf = ({ level }) => (level === "good" ? "plain" : level);

const flagTexts = ({ flags }) => Object.entries(flags).map(([flag, meaning]) => `${flag}: ${meaning}`);

const statusOf = (row) => h(`span.${styleOf(row)}`, { title: flagTexts(row).join("; ") || null }, [row.status, Object.keys(row.flags).join(",")].join(" ").trim());

/** Every path begins with a slash, so the reader may omit it. */
const pathPrefix = () => address.get("path").trim().replace(/^(?=[^/*])/, "/");

export const requests = ([id]) => (id ? requestPage(id) : list());

const list = () => ({
  title: "Requests",
  access: ACCESS,
  failure: "Cannot show these requests",
  every: EVERY,
  query: () => ({
    proxies: [address.get("service").trim()].filter(Boolean),
    status: address.choice("status", STATUSES),
    path: pathPrefix(),
    since: address.period().seconds,
    limit: MAX_ROWS,
  }),
  load: (ask, body) => ask("debug/requests?view=list", { body }),
  draw: (answer) => [
    heading("Requests", "Recent requests from all proxies, without headers or bodies."),
    h("div.filters", {},
      searchControl("service", "Service or proxy", { placeholder: "Service", waits: true }),
      selectControl("status", "Status", STATUSES),
      searchControl("path", "Path", { placeholder: "Path begins with…", waits: true }),
      periodControl()),
    answer && listOf(answer),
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

/** The proxies that lack the first part of the period: those that had no space for it, and those that started later. */
function incompletePeriod({ incomplete }) {
  const note = (hasDropped, text) => {
    const found = incomplete.filter(({ gap }) => gap.has_dropped === hasDropped).sort((one, other) => other.gap.until - one.gap.until);
    if (!found.length) return null;
    const [{ proxy, gap }] = found;
    const others = found.length > 1 ? ` The same applies to ${format.count(found.length - 1, "other proxy", "other proxies")}.` : "";
    return partial(`This period is incomplete: ${proxy} ${text} ${format.timeOf(gap.until)}.${others} The access logs have older requests.`);
  };
  return note(true, "had no space for some requests from before") ?? note(false, "has no records from before its start at");
}

const COLUMNS = [
  ["Time", (row) => h("span.code.proxy", {}, format.timeOf(row.ended)), (row) => row.ended],
  ["Status", statusOf],
  ["Request", (row) => (row.id ? h("a", { href: address.link(["requests", row.id], { hop: row.key }) }, named(row.request)) : named(row.request))],
  ["Proxy", (row) => h("span.proxy", {}, named(row.proxy))],
  ["Direction", (row) => row.direction],
  ["#Duration", (row) => format.milliseconds(row.duration_ms), (row) => row.duration_ms],
];

function listOf(answer) {
  const { rows, more } = answer;
  const reasons = missingRecords(answer);
  const flags = [...new Set(rows.flatMap(flagTexts))].sort();
  return [
    more && partial(`Only the latest requests are shown: at most ${MAX_ROWS}, from the last 50 that match at each proxy. Use the filters to see others.`),
    incompletePeriod(answer),
    flags.length > 0 && h("p.hint", { "data-key": "flags" }, `${flags.length > 1 ? "Flags" : "Flag"} ${flags.join("; ")}.`),
    rows.length
      ? table({ name: `Requests in the ${address.period().text}`, rows, key: (row) => row.key, columns: COLUMNS })
      : h("section.card", {}, h("p", {}, noRequests(answer))),
    reasons.length > 0 && unknown("requests may be missing", reasons),
  ];
}

function noRequests({ incomplete }) {
  const { text: period } = address.period();
  const recorded = incomplete.length ? "recorded " : "";
  if (!["service", "status", "path"].some(address.get)) return `No ${recorded}requests in the ${period}. Send one through a sidecar or gateway, and it appears here.`;
  return [`No ${recorded}request in the ${period} matches the filters.`, Boolean(pathPrefix()) && [" Its path must begin with ", h("span.code", {}, named(pathPrefix())), "."]];
}

/** With the parameter `hop`, the page shows only the request of that row, whose whole ID is in the address. */
const requestPage = (id, hop = address.get("hop")) => ({
  title: "Request",
  access: ACCESS,
  failure: "Cannot show this request",
  load: (ask) => ask(`debug/requests?${new URLSearchParams({ view: "hops", hop })}`, { body: { id, exact: Boolean(hop), since: LONG, limit: 1000 } }),
  draw(answer) {
    if (!answer) return heading("Request");
    if (answer.ids.length > 1) return several(id, answer);
    const reasons = missingRecords(answer);
    return [
      answer.hops.length ? hopDetails(answer, reasons, answer.chosen) : forgotten(id, answer, reasons),
      answer.others > 0 && h("p.hint", { "data-key": "others" }, "Other requests have the same ID. ", h("a", { href: address.link(["requests", id]) }, "Show all hops with this ID")),
    ];
  },
});

const several = (id, { ids, more }) => [
  heading("Request"),
  h("section.card", {}, h("p", {}, "Several requests have an ID that begins with ", h("span.code", {}, named(id)), ":"),
    h("ul", { "data-rows": true }, ids.map((each) => h("li", { "data-key": each }, h("a.code", { href: address.link(["requests", each]) }, named(each))))),
    more && partial("There are more. Enter a longer part of the ID.")),
];

function forgotten(id, { more, others }, reasons) {
  if (reasons.length) return [heading("Request"), unknown("no proxy that could be asked has this request", reasons)];
  const text = more
    ? ["Too many newer requests have an ID like ", h("span.code", {}, named(id)), ". Each proxy returns only the last 50."]
    : [`No proxy has a record of ${others ? "this request with the ID " : ""}`, h("span.code", {}, named(id)), ". Each proxy keeps only its last few hundred requests."];
  return [heading("Request"), h("section.card", {}, h("p", {}, text), h("a", { href: address.link(["requests"]) }, "Show recent requests"))];
}

/** The place of a hop whose proxy has no record. */
const missingHop = (key, name) => Boolean(name) && h("li", { "data-key": key }, partial(`Missing hop: the proxy of ${name} has returned no record of this request.`));

const explained = (text) => prose(format.readable(text));

/** @param chosen The key of the hop whose row has led here. */
function hopDetails({ summary, hops, more }, silent, chosen) {
  const hasGap = hops.some((hop) => hop.missing_before || hop.missing_after);
  const isNew = (details) => Boolean(details) && !summary.decisions.some((text) => text.endsWith(details));
  const whole = { begin: Math.min(...hops.map((hop) => hop.started)), end: Math.max(...hops.map((hop) => hop.ended)) };
  return [
    heading(named(hops[0].request), h("span.code", {}, named(hops[0].id))),
    h(`section.card.finding.${summary.level}`, {},
      h("h2", {}, format.sentence(summary.result)),
      summary.conclusions.map(({ headline, details }) => h("p", {}, explained(headline), isNew(details) && [" ", explained(format.sentence(details))])),
      summary.decisions.map((text) => h("p", {}, explained(text)))),
    hasGap && silent.length > 0 && unknown("a part of the request's path is missing", silent),
    more && partial("This request has more hops than the proxies can return."),
    h("p.hint", {}, "The hops are in the order of the calls: each one follows its caller."),
    h("ol.card.hops", { "data-rows": true }, hops.map((hop, at) => [
      missingHop(`before ${hop.key}`, hop.missing_before),
      h("li", { "data-key": hop.key, "aria-current": hop.key === chosen && "true" }, hopOf(hop, at + 1, whole, hop.key === chosen)),
      missingHop(`after ${hop.key}`, hop.missing_after),
    ])),
  ];
}

/** One hop with a bar for its time. */
function hopOf(hop, number, { begin, end }, isChosen) {
  const share = (seconds) => `${(100 * Math.min(1, Math.max(0, seconds / (end - begin || 1)))).toFixed(2)}%`;
  const bar = h(`span.bar.${styleOf(hop)}`, {
    style: { "margin-inline-start": share(hop.started - begin), width: share(hop.duration_ms / 1000) },
  });
  const facts = [["time", `${format.timeOf(hop.started)}, for ${format.milliseconds(hop.duration_ms)}`], ...hop.facts];
  return disclosure(hop.key, isChosen || hop.facts.some(([name]) => EXPLANATIONS.includes(name)),
    h("summary", {},
      h("span.who", {}, `${number}. `, named(hop.proxy), hop.direction !== "gateway" && h("span.hint", {}, ` ${hop.direction}`)),
      h("span.asked", {}, named(hop.request)), statusOf(hop), h("span.track", { "aria-hidden": "true" }, bar),
      h("span.number", {}, format.milliseconds(hop.duration_ms))),
    h("ul.steps", {}, facts.map(([name, fact]) => h("li.seen", {},
      h("span.what", {}, name[0].toUpperCase() + name.slice(1)),
      h("span.because", {}, EXPLANATIONS.includes(name) ? explained(fact) : named(fact))))),
  );
}
