// The verdict of the control plane about the mesh: the lines of `meshd check`.

import { link } from "./address.js";
import { disclosure } from "./controls.js";
import { h, icon } from "./dom.js";
import { count, timeOf } from "./format.js";
import { prose, serviceAddress, unknownReasons } from "./parts.js";

const MAX_SUBJECT_LINKS = 10;
const LEVELS = {
  error: { word: "Error", style: "bad", symbol: "failed" },
  warning: { word: "Warning", style: "fair", symbol: "warning" },
};
const ENDED = { word: "Ended", style: "note", symbol: "ended" };
const UNOBSERVED = { word: "Not observed", style: "note", symbol: "unobserved" };
const INTERCEPT = { word: "Intercept", style: "note", symbol: "unobserved" };
const UNKNOWN = { word: "Unknown", style: "uncertain", symbol: "unobserved" };

export function levelOf(line) {
  if (isUnknown(line)) return UNKNOWN;
  if (line.state !== "ok") return LEVELS[line.state] ?? LEVELS.warning;
  if (isIntercept(line)) return INTERCEPT;
  if (!isIncident(line)) return UNOBSERVED;
  return line.unobserved ? { ...ENDED, symbol: UNOBSERVED.symbol } : ENDED;
}

export const isUnknown = (line) => line.unknown?.length > 0;
const isIncident = (line) => line.part === "incidents";
export const hasEnded = (line) => isIncident(line) && line.state === "ok";
const isUnobserved = (line) => !isIncident(line) && line.state === "ok" && line.unobserved;
const isIntercept = (line) => line.part === "intercepts" && line.state === "ok";
const inState = (lines, state) => lines.filter((line) => line.state === state && !isUnknown(line));

/** Whether a line only sums up the findings about the configuration. */
export const isSummary = (line) => line.check === "configuration" && !isUnknown(line);
const continues = (line) => isIncident(line) && !hasEnded(line);

/** The IDs of the services and gateways of an incident's line. One line may stand for several incidents. */
export const placesOf = (line) => (isIncident(line) ? [line.service, ...(line.services ?? [])].filter(Boolean) : []);

/** Those at which an incident continues. */
export const incidentPlaces = (lines) => new Set(lines.filter(continues).flatMap(placesOf));

/** The text that main.js keeps in view; null for a line without one. */
export const headlineOf = (line) => (continues(line) ? line.text : null);

/** The lines that need attention: errors, unknown results, warnings, intercepts, ended incidents, and what was not observed. */
export const VERDICT = {
  every: 5,
  async load(ask) {
    const answer = await ask("debug/verdict?cached=1");
    const counts = { error: answer.configuration_errors ?? 0, warning: answer.configuration_warnings ?? 0 };
    const lines = (answer.lines ?? []).map((line) => (isSummary(line) ? { ...line, counts } : line));
    // Incidents come first among the lines of their level.
    const ordered = [...lines.filter(isIncident), ...lines.filter((line) => !isIncident(line))];
    const groups = [inState(ordered, "error"), ordered.filter(isUnknown), inState(ordered, "warning"), ...[isIntercept, hasEnded, isUnobserved].map((test) => ordered.filter(test))];
    return [...new Set(groups.flat())];
  },
};

/** Identifies a line while its figures change. */
export const lineKey = (line) => `${line.part} ${line.check ?? ""} ${line.service ?? ""} ${hasEnded(line)}`;

/** The number of errors or of warnings. A summary counts as its findings. */
function problemCount(lines, state) {
  const own = inState(lines, state).filter((line) => !isSummary(line));
  return own.length + (lines.find(isSummary)?.counts[state] ?? 0);
}

/** The number of problems, beside the link to the findings. */
export function badge(lines) {
  const errors = problemCount(lines, "error");
  const problems = errors + problemCount(lines, "warning");
  let meaning = problems === 1 ? " warning" : " warnings";
  if (errors) meaning = ` with ${count(errors, "error")}`;
  return problems > 0 && h(errors ? "span.badge.bad" : "span.badge", {}, String(problems), h("span.unseen", {}, meaning));
}

/** "2 errors, 1 warning"; "" if there is neither. */
export function countProblems(lines) {
  const states = ["error", "warning"].filter((state) => problemCount(lines, state));
  return states.map((state) => count(problemCount(lines, state), state)).join(", ");
}

/** Why the health is unknown, if the Source of the verdict has failed. */
export function verdictFailure({ error, value, loadedAt }) {
  const age = value?.length ? ` The entries below are from ${timeOf(loadedAt / 1000)}` : "";
  return [{ missing: `${error.message}${age}`.replace(/\.$/, ""), hint: "run `meshd check`" }];
}

/** The lines above the map. They have their own Source, so that a slow check does not delay the map. */
export function verdictPanel(verdict) {
  const { value: lines, error } = verdict;
  return h("section.verdict", { "aria-label": "Health of the mesh", tabindex: "0", "data-scroll": "health" },
    error && h("ul.failure", {}, h("li.uncertain", {}, h("p.problem", {}, "Unknown: the health of the mesh"), unknownReasons(verdictFailure(verdict)))),
    lines ? panel(lines, Boolean(error)) : !error && h("p", {}, "Checking the mesh…"));
}

function panel(lines, isOld) {
  const problems = lines.filter((line) => line.state !== "ok" || isUnknown(line));
  const ended = lines.filter(hasEnded);
  const unobserved = lines.filter(isUnobserved);
  const intercepts = lines.filter(isIntercept);
  return [
    problems.length ? h("ul", { "data-rows": true }, problems.map(entry)) : !isOld && noProblems(lines),
    intercepts.length > 0 && folded("intercepts", "Intercepts", intercepts),
    unobserved.length > 0 && folded("unobserved", UNOBSERVED.word, unobserved),
    ended.length > 0 && folded("ended", "Ended incidents", ended),
  ];
}

/** Entries that take one line until the reader opens them. */
function folded(key, title, lines) {
  const texts = lines.map((line) => line.text).join(" · ");
  return disclosure(key, false,
    h("summary", {}, h("strong", {}, title), h("span.preview", {}, " ", prose(texts))),
    h("ul", { "data-rows": true }, lines.map(entry)));
}

function noProblems(lines) {
  const text = lines.some(hasEnded) ? " No problems now." : " No problems found.";
  if (lines.some((line) => line.unobserved)) return h("p", {}, icon(UNOBSERVED.symbol), text);
  return h("p.healthy", {}, icon("ended"), text);
}

/** The links from a line to the pages of its services, or to its findings. */
export function subjectLink(line) {
  const details = (href, subject) => [" ", h("a.subject", { href }, "Details", h("span.unseen", {}, ` of ${subject}`))];
  if (isSummary(line)) return details(link(["findings", "configuration"]), "the configuration");
  const names = line.service ? [line.service] : (line.services ?? []);
  if (names.length === 1) return details(serviceAddress(names[0]), names[0]);
  return names.slice(0, MAX_SUBJECT_LINKS).map((name) => [" ", h("a.subject", { href: serviceAddress(name) }, name.replace(/\.svc\..*/, ""))]);
}

export function entry(line) {
  const { word, style, symbol } = levelOf(line);
  return h(`li.${style}`, { "data-key": lineKey(line) },
    h("p.problem", { "data-headline": headlineOf(line) }, h(`span.level.${style}`, {}, icon(symbol), " ", word), " ", prose(line.text), subjectLink(line)),
    (line.details ?? []).map((detail) => h("p", {}, prose(detail))),
    // The hint of a summary names a command, and its link leads to the same findings.
    Boolean(line.mend) && !isSummary(line) && h("p.hint", {}, "→ ", prose(line.mend)),
  );
}
