// Previews a change of the configuration: the changed resources, and the effect on the recorded calls. Nothing is applied.

import * as address from "./address.js";
import { change as redraw, field, isEditing, requestForm } from "./controls.js";
import { Source } from "./data.js";
import { h, named } from "./dom.js";
import { count, withCommand } from "./format.js";
import { failed, findingLine, heading, partial, prose, resultTime, unknown, unknownReasons } from "./parts.js";

const PASTED = "change.yaml";
const TIMEOUT_MS = 300_000;
const PERIODS = {
  "1h": { seconds: 3600, text: "last hour" },
  "1d": { seconds: 24 * 3600, text: "last day" },
  "7d": { seconds: 7 * 24 * 3600, text: "last week" },
};
const EXAMPLE = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n…";

const recorded = () => address.choice("recorded", PERIODS);

async function save({ name, value, files }) {
  if (name === "recorded") address.set({ recorded: value });
  else if (!files) saveTypedText(value);
  else if (files.length) address.draft.set({ file: files[0].name, yaml: await files[0].text() });
}

/** The text is no longer that of a file, so results must not point to the file's lines. */
function saveTypedText(yaml) {
  address.draft.set({ file: "", yaml });
  document.getElementById("new-file").value = "";
}

function change() {
  const text = address.draft.get("yaml");
  if (!text || isEditing()) return null;
  return { files: [{ name: address.draft.get("file") || PASTED, text }], seconds: PERIODS[recorded()].seconds };
}

async function load(ask, body) {
  if (!body) return null;
  const changed = await ask("debug/apply", { body: { texts: body.files, dry_run: true }, timeout: TIMEOUT_MS });
  const result = { changed, at: Date.now() };
  try {
    return { ...result, traffic: await ask("debug/traffic", { body, timeout: TIMEOUT_MS }) };
  } catch (error) {
    if (!error.status || error.wantsCredential) throw error;
    return { ...result, error };
  }
}

/** The version of the configuration, asked for after the result from the time `at` has arrived. */
const VERSION = { every: 5, load: async (ask, at) => at && { at, version: (await ask("debug/history")).version } };

/** A preview can take minutes, so it is marked and not repeated. */
function outdated(result, { value, error }) {
  if (value?.at === result.at && value.version !== result.changed.version) return partial("The configuration has changed since this result. Click Preview for a new one.");
  return Boolean(error) && !error.isTemporary && partial(`Cannot tell whether the configuration has changed since this result: ${error.message}`);
}

export function preview() {
  const current = new Source(VERSION, () => redraw({}));
  return {
    title: "Preview a change",
    failure: "Cannot preview this change",
    query: change,
    load,
    draw: (result) => [
      heading("Preview a change", "See how a configuration change would affect recent requests. Nothing is applied."),
      form(),
      change() && result && resultTime(result.at),
      h("div.result", { "aria-live": "polite" }, change() && result && [
        outdated(result, current),
        changes(result.changed),
        result.error ? failed("Cannot evaluate the recorded traffic", result.error) : effect(result.traffic),
      ]),
    ],
    drawn: (result) => current.select(result?.at),
    close: () => current.close(),
  };
}

const form = () => requestForm({ style: "changing", saveControl: save },
  field("New or changed resources (YAML)",
    h("textarea.code", { id: "new-text", name: "yaml", rows: 12, required: true, spellcheck: "false", placeholder: EXAMPLE }, address.draft.get("yaml"))),
  h("div.filters", {},
    field("Or load a file", h("input", { id: "new-file", type: "file", accept: ".yaml,.yml,.json" })),
    field("Test with requests from the", h("select", { id: "new-period", name: "recorded" },
      Object.entries(PERIODS).map(([value, { text }]) => h("option", { value, selected: value === recorded() }, text)))),
    h("button.first", {}, "Preview")));

function changes({ changes: all = [], findings = [] }) {
  const listed = all.filter((each) => each.action !== "unchanged" || each.problem);
  const isChanged = all.some((each) => each.action !== "unchanged");
  return h("section.card", {},
    h("h2", {}, isChanged ? "Changed resources" : "No resources would change"),
    h("ul.steps", {}, listed.map((each) => h("li.seen", {}, h("span.what", {}, each.action), h("span.because", {}, named(each.object), each.problem && h("span.bad", {}, " ", prose(each.problem)))))),
    isChanged && listed.length < all.length && h("p.hint", {}, `${count(all.length - listed.length, "other resource")} would stay the same.`),
    findings.map(findingLine),
    isChanged && h("p.hint", {}, prose("To apply the change, run `meshd apply -f FILE --wait`.")));
}

/** The text of `meshd diff --traffic`. The ID of the example leads to the recorded request. */
function effect({ text, data, failing = 0, silent = [], unknown: found = [] }) {
  const reasons = found.map(({ missing, hint }) => ({ missing, hint: withCommand(hint, "meshd apply") }));
  const { differences = [] } = JSON.parse(data || "{}");
  const details = [
    text.split("\n").map((line) => h("p", {}, linked(line, differences))),
    silent.length > 0 && partial(`Some proxies of ${silent.join(", ")} do not report their requests, so this preview omits them.`),
  ];
  if (failing) return h("section.card.finding.bad", {}, h("h2", {}, "Some successful requests would fail"), details, unknownReasons(reasons));
  if (reasons.length) return unknown("successful requests may fail", reasons, details);
  return h("section.card.finding.good", {}, h("h2", {}, "No successful request would fail"), details);
}

/** The link names the kind of call, because other proxies may keep other calls with the same ID for longer. */
function linked(line, differences) {
  const [, before, id] = /^(.*) \[([^\]\s]+)\]$/.exec(line) ?? [null, line, ""];
  if (!id) return prose(before);
  const calls = differences.filter(({ example }) => example === id);
  const call = calls.find(({ path }) => before.split(/,? /).includes(path)) ?? calls[0];
  const hop = call?.path.startsWith("/") ? `${call.method} ${call.path}` : "";
  return [prose(before), " ", h("a", { href: address.link(["requests", id], { hop }) }, "Example")];
}
