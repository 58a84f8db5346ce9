// Previews a change of the configuration: the changed resources, and the effect on the recorded calls. Nothing is applied.

import { ask, ApiError } from "./api.js";
import { h, named, renew } from "./dom.js";
import { failed, unknown, unknownReasons, withCode } from "./parts.js";

const PASTED = "change.yaml";
const PATIENCE = 300_000;
const TIMES = [[3600, "last hour"], [24 * 3600, "last day"], [7 * 24 * 3600, "last week"]];
const EXAMPLE = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n…";
// The form keeps its values when another view is shown.
const chosen = { name: PASTED, text: "", seconds: String(TIMES[0][0]) };

export function preview(_, { signal: closed }) {
  const result = h("div.result", { "aria-live": "polite" });
  const text = h("textarea.code", {
    id: "new-text", name: "text", rows: 12, required: true, spellcheck: "false", placeholder: EXAMPLE, on: { input: () => (chosen.text = text.value) },
  }, chosen.text);
  const file = h("input", { id: "new-file", type: "file", accept: ".yaml,.yml,.json", on: { change: open } });
  const seconds = h("select", { id: "new-seconds", on: { change: () => (chosen.seconds = seconds.value) } },
    TIMES.map(([value, name]) => h("option", { value, selected: String(value) === chosen.seconds }, name)));
  const button = h("button.first", {}, "Preview");
  const field = (label, control) => h("div.field", {}, h("label", { for: control.id }, label), control);
  const form = h("form.card.changing", { on: { submit } },
    field("New or changed resources (YAML)", text), h("div.filters", {}, field("Or load a file", file), field("Test with requests from the", seconds), button));

  async function open() {
    const [given] = file.files;
    if (!given) return;
    Object.assign(chosen, { name: given.name, text: await given.text() });
    text.value = chosen.text;
  }

  async function submit(event) {
    event.preventDefault();
    const texts = [{ name: chosen.name, text: text.value }];
    button.disabled = true;
    renew(result, h("p.hint", {}, "Evaluating the recorded requests…"));
    const request = (path, body) => ask(path, { body, signal: closed, patience: PATIENCE }).catch(problem);
    const [changed, traffic] = await Promise.all([
      request("debug/apply", { texts, dry_run: true }),
      request("debug/traffic", { files: texts, seconds: Number(seconds.value) }),
    ]);
    button.disabled = false;
    if (!closed.aborted) renew(result, changed instanceof ApiError ? failed("Cannot preview this change", changed) : [changes(changed), effect(traffic)]);
  }

  return {
    title: "Preview a change",
    element: h("div.page", {},
      h("header.title", {}, h("h1", {}, "Preview a change"), h("p", {}, "See how a configuration change would affect recent requests. Nothing is applied.")), form, result),
  };
}

function problem(error) {
  if (error instanceof ApiError) return error;
  throw error;
}

function changes({ changes: found = [], findings = [] }) {
  return h("section.card", {},
    h("h2", {}, found.length ? "Changed resources" : "No resources would change"),
    h("ul.steps", {}, found.map((each) => h("li.seen", {}, h("span.what", {}, each.action), h("span.because", {}, named(each.object), each.problem && h("span.bad", {}, ` ${each.problem}`))))),
    findings.map((each) => h("p", {}, h("strong", {}, each.level), " ", named(each.origin ?? ""), ": ", withCode(each.message))),
    found.length > 0 && h("p.hint", {}, withCode("To apply the change, run `meshd apply -f FILE --wait`.")));
}

/** The text of `meshd diff --traffic`. The ID of the example leads to the recorded request. */
function effect(answer) {
  if (answer instanceof ApiError) return failed("Cannot evaluate the recorded requests", answer);
  const { text, failing = 0, silent = [], unknown: reasons = [] } = answer;
  const details = [
    text.split("\n").map((line) => h("p", {}, linked(line))),
    silent.length > 0 && h("p.fair", {}, "Some proxies of ", named(silent.join(", ")), " do not report their requests, so this preview omits them."),
  ];
  if (failing) return h("section.card.finding.bad", {}, h("h2", {}, "Some successful requests would fail"), details, unknownReasons(reasons));
  if (reasons.length) return unknown("successful requests may fail", reasons, details);
  return h("section.card.finding.good", {}, h("h2", {}, "No successful request would fail"), details);
}

function linked(line) {
  const [, before, id] = /^(.*) \[([^\]\s]+)\]$/.exec(line) ?? [null, line, ""];
  return [named(before), id && [" ", h("a", { href: `#/requests/${encodeURIComponent(id)}` }, "Example")]];
}
