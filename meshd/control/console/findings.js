// The problems of the mesh and of its configuration, their places, and how to fix them.

import { h, named } from "./dom.js";
import * as format from "./format.js";
import { heading, prose, unknown } from "./parts.js";
import { countProblems, headlineOf, isSummary, isUnknown, levelOf, lineKey, placesOf, subjectLink, verdictFailure } from "./verdict.js";

const LEVELS = [["Error", "bad"], ["Warning", "fair"], ["Info", "note"]];

const rank = (finding) => LEVELS.findIndex(([level]) => level === finding.level);

/** "#/findings/SUBJECT" leads to the incident of a service, to the first finding of a resource, or to "configuration". */
export function findings([subject]) {
  let advice = {};
  return {
    title: "Findings",
    every: 5,
    target: subject && `[data-subjects~="${encodeURIComponent(subject)}"]`,
    async load(ask) {
      const found = await ask("debug/findings");
      if (found.some((finding) => !(finding.code in advice))) advice = await ask("debug/advice");
      return found.sort((one, other) => rank(one) - rank(other));
    },
    draw(found, verdict) {
      const lines = (verdict.value ?? []).filter((line) => !isSummary(line));
      const isKnown = verdict.value && !verdict.error && !lines.some(isUnknown);
      return [
        heading("Findings", countProblems(verdict.value ?? [])),
        found && verdict.error && unknown("the health of the mesh", verdictFailure(verdict)),
        found && lines.length > 0 && h("div.rows", { "data-key": "lines", "data-rows": true }, lines.map(lineCard)),
        found?.length > 0 && [
          h("header.title", { "data-key": "configuration", "data-subjects": "configuration", tabindex: "-1" }, h("h2", {}, "Configuration"), h("p", {}, counts(found))),
          h("div.rows", { "data-key": "findings", "data-rows": true }, found.map((finding) => card(finding, advice[finding.code]))),
        ],
        found?.length === 0 && isKnown && well(lines.length),
      ];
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
function lineCard(line) {
  if (isUnknown(line)) return unknown("the health of the mesh", line.unknown, (line.details ?? []).map((detail) => h("p.hint", {}, prose(detail))));
  const { word, style } = levelOf(line);
  return h(`section.card.finding.${style}`, { "data-key": lineKey(line), "data-subjects": placesOf(line).map(encodeURIComponent).join(" "), tabindex: "-1" },
    h("h2", { "data-headline": headlineOf(line) }, h(`span.level.${style}`, {}, word), " ", prose(line.text), subjectLink(line)),
    (line.details ?? []).map((detail) => h("p", {}, prose(detail))),
    Boolean(line.mend) && h("p.mend", {}, h("strong", {}, "How to fix it: "), prose(line.mend)),
  );
}

function card({ code, level, message, origin, reference, documentationUrl }, advice) {
  const [, state] = LEVELS.find(([name]) => name === level) ?? ["", "note"];
  const outside = /^https:/.test(documentationUrl);
  return h(`section.card.finding.${state}`, { "data-key": `${code} ${origin} ${reference}`, "data-subjects": encodeURIComponent(origin), tabindex: "-1" },
    h("h2", {}, h(`span.level.${state}`, {}, level === "Info" ? "Note" : level), " ", named(origin || advice?.name || code)),
    h("p", {}, prose(message)),
    advice?.remedy && h("p.mend", {}, h("strong", {}, "How to fix it: "), prose(advice.remedy)),
    h("p.hint", {},
      reference && [h("span.code.place", {}, named(reference)), " · "],
      outside ? h("a", { href: documentationUrl, rel: "noreferrer", target: "_blank" }, code, h("span.unseen", {}, " in Istio's documentation")) : code,
      advice && [" ", prose(`${advice.name}: ${advice.meaning}`)]),
  );
}
