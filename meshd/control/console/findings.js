// The problems of the configuration, their places, and how to fix them.

import { ask } from "./api.js";
import { h, named, renew } from "./dom.js";
import * as format from "./format.js";
import { withCode } from "./parts.js";
import { proxyProblems } from "./proxies.js";

const LEVELS = [["Error", "bad"], ["Warning", "fair"], ["Info", "note"]];

export function findings() {
  const element = h("div.page", {}, h("h1", {}, "Findings"));
  let advice = {};
  return {
    title: "Findings",
    element,
    every: 5,
    async refresh(signal) {
      const [found, nodes] = await Promise.all([ask("debug/findings", { signal }), ask("debug/nodes", { signal })]);
      const proxies = proxyProblems(nodes, Date.now() / 1000);
      if (found.some((finding) => !(finding.code in advice))) advice = await ask("debug/advice", { signal });
      renew(element,
        h("header.title", {}, h("h1", {}, "Findings"), h("p", {}, found.length || proxies.length ? counts([...proxies, ...found]) : null)),
        proxies.map(proxyCard),
        found.length ? found.map((finding, at) => card(finding, advice[finding.code], at)) : well(proxies.length),
      );
    },
  };
}

const counts = (found) => LEVELS
  .map(([level]) => [level, found.filter((finding) => finding.level === level).length])
  .filter(([, number]) => number)
  .map(([level, number]) => format.count(number, level === "Info" ? "note" : level.toLowerCase()))
  .join(", ");

const well = (others) => h("section.card", {},
  h("h2", {}, others ? "No findings in the configuration" : "No findings"),
  h("p", {}, "meshd found no problems in the current configuration."));

/** A problem of proxies, or of the certificates that they serve. */
function proxyCard({ level, title, details, fix }) {
  const [, state] = LEVELS.find(([name]) => name === level);
  return h(`section.card.finding.${state}`, { "data-key": `proxies ${title.replace(/^\S+ /, "")}` },
    h("h2", {}, h(`span.level.${state}`, {}, level), " ", title),
    details.map((each) => h("p", {}, withCode(each))),
    fix && h("p.mend", {}, h("strong", {}, "How to fix it: "), withCode(fix)),
  );
}

function card({ code, level, message, origin, reference, documentationUrl }, advice, at) {
  const [, state] = LEVELS.find(([name]) => name === level) ?? ["", "note"];
  const outside = /^https:/.test(documentationUrl);
  return h(`section.card.finding.${state}`, { "data-key": `${code} ${reference} ${at}` },
    h("h2", {}, h(`span.level.${state}`, {}, level === "Info" ? "Note" : level), " ", named(origin || advice?.name || code)),
    h("p", {}, named(message)),
    advice?.remedy && h("p.mend", {}, h("strong", {}, "How to fix it: "), withCode(advice.remedy)),
    h("p.hint", {},
      reference && [h("span.code.place", {}, named(reference)), " · "],
      outside ? h("a", { href: documentationUrl, rel: "noreferrer", target: "_blank" }, code, h("span.unseen", {}, " in Istio's documentation")) : code,
      advice && ` ${advice.name}: ${advice.meaning}`),
  );
}
