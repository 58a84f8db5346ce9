// The published sites with their services and certificates: the list of `meshd publish`.

import { ask } from "./api.js";
import { h, named, renew } from "./dom.js";
import * as format from "./format.js";
import { expiry, table, unknownReasons, withCode } from "./parts.js";
import { levelOf } from "./verdict.js";

const HEADS = ["Site", "Service", "Certificate", "Expires", "Password", "Options"];
const MAX_LISTED_ROUTES = 10;
const NOT_REPORTED = { missing: "no connected gateway reports this certificate", hint: "start the gateway" };

export function sites() {
  const element = h("div.page", {}, h("h1", {}, "Sites"));
  return {
    title: "Sites",
    element,
    every: 15,
    async refresh(signal) {
      const { at: now, sites: found, other_routes: others } = await ask("debug/sites", { signal });
      renew(element,
        h("header.title", {}, h("h1", {}, "Sites"), found.length > 0 && h("p", {}, format.count(found.length, "site"))),
        found.length ? table("Published sites", HEADS, found.map((site) => row(site, now))) : none(),
        others.length > 0 && otherRoutes(others),
      );
    },
  };
}

const row = (site, now) => [
  [address(site), site.source === "label" && h("div.hint", {}, "from a container's label")],
  site.service ? h("a.service", { href: `#/service/${encodeURIComponent(site.service_host)}` }, named(site.service)) : "none",
  certificate(site),
  site.served?.expiry > 0 && expiry(site.served.expiry, now),
  named(site.password),
  Boolean(site.options) && site.options.split(/ (?=--)/).map((option) => h("div.code.proxy", {}, named(option))),
];

/** A browser cannot open a wildcard. */
function address({ url, host }) {
  if (host.includes("*") || !/^https?:\/\//.test(url)) return named(url);
  return h("a", { href: url, rel: "noreferrer", target: "_blank" }, named(url));
}

function certificate({ certificate: source, served }) {
  if (!source) return "none (HTTP)";
  const name = h("span.path", {}, named(source));
  if (!served) return [name, h("div.uncertain", {}, h("strong", {}, "Unknown"), unknownReasons([NOT_REPORTED]))];
  if (served.state === "ok") return name;
  const { word, style } = levelOf(served);
  return [
    name,
    h("div.path", {}, h(`span.${style}`, {}, `${word}: `), named(withCode(served.problem))),
    Boolean(served.fix) && h("div.hint.path", {}, "→ ", named(withCode(served.fix))),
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
    h("p", {}, withCode("These resources do not come from `meshd publish` or labels, so their hosts are not listed as sites.")),
    h("ul.path", {}, names.slice(0, MAX_LISTED_ROUTES).map((name) => h("li", {}, named(name))), more > 0 && h("li", {}, `and ${format.number(more)} more`)));
}
