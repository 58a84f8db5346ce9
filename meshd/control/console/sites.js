// The published sites with their services and certificates: the list of `meshd publish`.

import { h, named } from "./dom.js";
import * as format from "./format.js";
import { expiry, heading, prose, serviceAddress, unknownReasons } from "./parts.js";
import { table } from "./table.js";
import { levelOf } from "./verdict.js";

const MAX_LISTED_ROUTES = 10;
const NOT_REPORTED = { missing: "no connected gateway reports this certificate", hint: "start the gateway" };

export const sites = () => ({
  title: "Sites",
  every: 15,
  load: (ask) => ask("debug/sites"),
  draw: (data) => [
    heading("Sites", data?.sites.length > 0 && format.count(data.sites.length, "site")),
    data && (data.sites.length ? siteTable(data.sites, data.at) : none()),
    data?.other_routes.length > 0 && otherRoutes(data.other_routes),
  ],
});

const siteTable = (rows, now) => table({ name: "Published sites", rows, key: (site) => site.url, columns: [
  ["Site", (site) => [address(site), site.source === "label" && h("div.hint", {}, "from a container's label"), site.problems.map(problem)]],
  ["Service", (site) => (site.service_host ? h("a.service", { href: serviceAddress(site.service_host) }, named(site.service)) : named(site.service || "none"))],
  ["Certificate", certificate],
  ["Expires", (site) => site.served?.expiry > 0 && expiry(site.served.expiry, now), (site) => site.served?.expiry],
  ["Password", password],
  ["Options", (site) => Boolean(site.options) && site.options.split(/ (?=--)/).map((option) => h("div.code.proxy", {}, prose(option)))],
] });

/** A browser cannot open a wildcard. */
function address({ url, host }) {
  if (host.includes("*") || !/^https?:\/\//.test(url)) return named(url);
  return h("a", { href: url, rel: "noreferrer", target: "_blank" }, named(url));
}

/** The control plane sends the protected paths, with spaces between them. */
function password({ password: paths, path }) {
  if (!paths) return "none";
  return paths === path ? "required" : ["required for ", named(paths.replaceAll(" ", ", "))];
}

function certificate({ certificate: source, served }) {
  if (!source) return "none (HTTP)";
  const name = h("span.path", {}, named(source));
  if (!served) return [name, h("div.uncertain", {}, h("strong", {}, "Unknown"), unknownReasons([NOT_REPORTED]))];
  if (served.state === "ok") return name;
  return [name, problem(served)];
}

function problem(found) {
  const { word, style } = levelOf(found);
  return [
    h("div.path", {}, h(`span.${style}`, {}, `${word}: `), prose(found.problem)),
    Boolean(found.fix) && h("div.hint.path", {}, "→ ", prose(found.fix)),
  ];
}

const none = () => h("section.card", {},
  h("h2", {}, "No site is published"),
  h("p", {}, "Publish a service at a host, and its site appears here:"),
  h("pre", { tabindex: "0" }, "meshd publish SERVICE HOST"));

function otherRoutes(names) {
  const more = names.length - MAX_LISTED_ROUTES;
  return h("section.card", {},
    h("h2", {}, "Other routes of gateways"),
    h("p", {}, prose("These resources do not come from `meshd publish` or labels, so their hosts are not listed as sites.")),
    h("ul.path", {}, names.slice(0, MAX_LISTED_ROUTES).map((name) => h("li", {}, named(name))), more > 0 && h("li", {}, `and ${format.number(more)} more`)));
}
