// The verdict of the control plane about the mesh: the lines of `meshd check`.

import { ask } from "./api.js";
import { h, icon, named, renew } from "./dom.js";
import { count } from "./format.js";
import { unknownReasons, withCode } from "./parts.js";

const LEVELS = {
  error: { word: "Error", style: "bad", symbol: "failed" },
  warning: { word: "Warning", style: "fair", symbol: "warning" },
};
const ENDED = { word: "Ended", style: "note", symbol: "ended" };
const UNOBSERVED = { word: "Not observed", style: "note", symbol: "unobserved" };
const INTERCEPT = { word: "Intercept", style: "note", symbol: "unobserved" };
const UNKNOWN = { word: "Unknown", style: "uncertain", symbol: "unobserved" };
const BADGE_MAX_AGE_MS = 20_000;

const badge = document.getElementById("badge");
let loadedAt = 0;

export function levelOf(line) {
  if (isUnknown(line)) return UNKNOWN;
  if (line.state !== "ok") return LEVELS[line.state] ?? LEVELS.warning;
  if (isIntercept(line)) return INTERCEPT;
  if (!isIncident(line)) return UNOBSERVED;
  return line.unobserved ? { ...ENDED, symbol: UNOBSERVED.symbol } : ENDED;
}

export const isUnknown = (line) => line.unknown?.length > 0;
const isIncident = (line) => line.part === "incidents";
const hasEnded = (line) => isIncident(line) && line.state === "ok";
const isUnobserved = (line) => !isIncident(line) && line.state === "ok" && line.unobserved;
const isIntercept = (line) => line.part === "intercepts";
const inState = (lines, state) => lines.filter((line) => line.state === state && !isUnknown(line));

/** The IDs of the services and gateways at which an incident continues. */
export const incidentPlaces = (lines) => new Set(lines.filter((line) => isIncident(line) && !hasEnded(line)).map((line) => line.service));

/** Loads the lines that need attention: incidents, errors, unknown results, warnings, intercepts, ended incidents, and what was not observed. Also updates the badge. */
export async function loadVerdict(signal) {
  loadedAt = Date.now();
  const { lines = [] } = await ask("debug/verdict?cached=1", { signal });
  const others = lines.filter((line) => !isIncident(line));
  const incidents = lines.filter(isIncident);
  const shown = [
    ...incidents.filter((line) => !hasEnded(line)),
    ...inState(others, "error"),
    ...others.filter(isUnknown),
    ...inState(others, "warning"),
    ...others.filter(isIntercept),
    ...incidents.filter(hasEnded),
    ...others.filter(isUnobserved),
  ];
  drawBadge(shown);
  return shown;
}

/** Every view shows the number of problems beside the link to the findings. */
export async function updateBadge(signal) {
  if (Date.now() >= loadedAt + BADGE_MAX_AGE_MS) await loadVerdict(signal);
}

function drawBadge(lines) {
  const errors = inState(lines, "error").length;
  const problems = errors + inState(lines, "warning").length;
  let meaning = problems === 1 ? " warning" : " warnings";
  if (errors) meaning = ` with ${count(errors, "error")}`;
  badge.className = errors ? "badge bad" : "badge";
  renew(badge, problems > 0 && [String(problems), h("span.unseen", {}, meaning)]);
}

/** "2 errors, 1 warning"; "" if there is neither. */
export function countProblems(lines) {
  const states = ["error", "warning"].filter((state) => inState(lines, state).length);
  return states.map((state) => count(inState(lines, state).length, state)).join(", ");
}

/**
 * The lines above the map. They load on their own, so that a slow check does not delay the map.
 *
 * @param onLines Gets the lines that are shown, after each update.
 */
export function verdictPanel(onLines) {
  const element = h("section.verdict", { "aria-label": "Health of the mesh", tabindex: "0" }, h("p", {}, "Checking the mesh…"));
  let loading = false;
  async function refresh(signal) {
    if (loading) return;
    loading = true;
    let lines = [];
    try {
      lines = await loadVerdict(signal);
      renew(element, panel(lines));
    } catch (error) {
      // Old lines must not look like current ones.
      const reason = { missing: error.message, hint: "run `meshd check`" };
      renew(element, h("ul", {}, h("li.uncertain", {}, h("p.problem", {}, "Unknown: the health of the mesh"), unknownReasons([reason]))));
    } finally {
      loading = false;
    }
    if (!signal.aborted) onLines(lines);
  }
  return { element, refresh };
}

function panel(lines) {
  const problems = lines.filter((line) => line.state !== "ok" || isUnknown(line));
  const ended = lines.filter(hasEnded);
  const unobserved = lines.filter(isUnobserved);
  const intercepts = lines.filter(isIntercept);
  return [
    problems.length ? h("ul", {}, problems.map(entry)) : noProblems(lines),
    intercepts.length > 0 && folded("intercepts", "Intercepts", intercepts),
    unobserved.length > 0 && folded("unobserved", UNOBSERVED.word, unobserved),
    ended.length > 0 && folded("ended", "Ended incidents", ended),
  ];
}

/** Entries that take one line until the reader opens them. */
function folded(key, title, lines) {
  const texts = lines.map((line) => line.text).join(" · ");
  return h("details", { "data-key": key },
    h("summary", {}, h("strong", {}, title), h("span.preview", {}, " ", named(withCode(texts)))),
    h("ul", {}, lines.map(entry)));
}

function noProblems(lines) {
  const text = lines.some(hasEnded) ? " No problems now." : " No problems found.";
  if (lines.some((line) => line.unobserved)) return h("p", {}, icon(UNOBSERVED.symbol), text);
  return h("p.healthy", {}, icon("ended"), text);
}

function entry(line) {
  const { word, style, symbol } = levelOf(line);
  return h(`li.${style}`, {},
    h("p.problem", {}, h(`span.level.${style}`, {}, icon(symbol), " ", word), " ", named(withCode(line.text))),
    (line.details ?? []).map((detail) => h("p", {}, named(withCode(detail)))),
    Boolean(line.mend) && h("p.hint", {}, "→ ", withCode(line.mend)),
  );
}
