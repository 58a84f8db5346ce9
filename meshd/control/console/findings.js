// The problems of the mesh and of its configuration, their places, and how to fix them.

import { ask } from "./api.js";
import { h, named, renew } from "./dom.js";
import * as format from "./format.js";
import { unknown, withCode } from "./parts.js";
import { countProblems, isUnknown, levelOf, loadVerdict } from "./verdict.js";

const LEVELS = [["Error", "bad"], ["Warning", "fair"], ["Info", "note"]];

/** "#/findings/SERVICE" leads to the first entry about that service. */
export function findings({ names: [service] }) {
  const element = h("div.page", {}, h("h1", {}, "Findings"));
  let advice = {};
  let wanted = service;
  return {
    title: "Findings",
    element,
    every: 5,
    async refresh(signal) {
      const [found, lines] = await Promise.all([ask("debug/findings", { signal }), loadVerdict(signal)]);
      if (found.some((finding) => !(finding.code in advice))) advice = await ask("debug/advice", { signal });
      renew(element,
        h("header.title", {}, h("h1", {}, "Findings"), h("p", {}, countProblems(lines))),
        lines.map(lineCard),
        found.length > 0 && h("header.title", { "data-key": "configuration" }, h("h2", {}, "Configuration"), h("p", {}, counts(found))),
        found.length ? found.map((finding, at) => card(finding, advice[finding.code], at)) : !lines.some(isUnknown) && well(lines.length),
      );
      if (wanted) element.querySelector(`[data-service="${CSS.escape(wanted)}"]`)?.focus();
      wanted = "";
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

/** A line of the verdict. */
function lineCard(line, at) {
  if (isUnknown(line)) return unknown("the health of the mesh", line.unknown, (line.details ?? []).map((detail) => h("p.hint", {}, named(withCode(detail)))));
  const { word, style } = levelOf(line);
  return h(`section.card.finding.${style}`, { "data-key": `line ${at}`, "data-service": line.service, tabindex: "-1" },
    h("h2", {}, h(`span.level.${style}`, {}, word), " ", named(withCode(line.text))),
    (line.details ?? []).map((detail) => h("p", {}, named(withCode(detail)))),
    Boolean(line.mend) && h("p.mend", {}, h("strong", {}, "How to fix it: "), withCode(line.mend)),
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
