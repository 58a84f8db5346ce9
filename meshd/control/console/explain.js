// Explains what would happen to a request at each proxy, without sending it.

import * as address from "./address.js";
import { field, isEditing, requestForm } from "./controls.js";
import { h, named } from "./dom.js";
import { percent, readable, sentence, withCommand } from "./format.js";
import { heading, partial, prose, resultTime, unknown } from "./parts.js";
import { table } from "./table.js";

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
const VERDICTS = {
  allow: "The request is allowed", deny: "The request is denied", "no-route": "No route matches", "no-listener": "No listener matches",
  "no-healthy-upstream": "No endpoint is healthy", redirect: "The request is redirected", "direct-response": "The proxy sends a direct response", reset: "The connection is closed",
};
/** Captures the scheme, the host with its port, and the path. Credentials, path parameters, query and fragment may be secret. */
const URL_PARTS = /^(\w+:\/\/)?(?:[^/?#]*@)?((?:[\w.*-]+|\[[\w:.]+\])(?::\d+)?)(\/[^;?#]*)?(?:[;?#].*)?$/s;
const MISSING = "A part of the request is missing: a link contains no headers, and no credentials or query of the URL. Add that part, or click Explain to continue without it.";

/** Nothing of a malformed URL is shared, because its secret parts are unknown. */
const sharedPart = (url) => URL_PARTS.exec(url)?.slice(1).join("") ?? "";

// The parameter "draft" names the complete URL and the headers, which stay in this tab.
const draft = () => address.draft.get(`explain.${address.get("draft")}`);
const isIncomplete = () => Boolean(address.get("draft")) && !draft();
const entered = () => draft() || { url: address.get("url"), headers: "" };
const headers = () => entered().headers.split("\n").filter((each) => each.trim());
const method = () => METHODS.find((each) => each === address.get("method")) ?? METHODS[0];

/** The key of the draft that is being edited. A submitted one never changes, because links may name it. */
let editedKey = null;

function saveDraft(changes) {
  const changed = { ...entered(), ...changes };
  if (address.get("draft") !== editedKey) editedKey = address.newKey();
  address.draft.set({ [`explain.${editedKey}`]: changed });
  address.set({ draft: editedKey });
}

function saveControl({ name, value, checked }) {
  if (name === "url" || name === "headers") saveDraft({ [name]: value });
  else address.set({ [name]: name === "verbose" ? (checked ? "1" : "") : value });
}

/** The URL enters the address only now, because a password that is half typed can look like a port. */
function onSubmit() {
  const url = entered().url.trim();
  if (sharedPart(url) === url && !headers().length) address.set({ draft: "" });
  else if (!draft()) saveDraft({});
  address.set({ url: sharedPart(url) });
  editedKey = null;
}

function question() {
  const [url, from] = [entered().url.trim(), address.get("from").trim()];
  if (!url || isEditing() || isIncomplete()) return null;
  const call = { method: method(), url, headers: headers(), ...(from && { from }) };
  return { calls: [call], rows: { verbose: Boolean(address.get("verbose")) }, steps: false };
}

export function explain() {
  let callers = null;
  return {
    title: "Explain",
    failure: "Cannot explain this request",
    every: 5,
    query: question,
    async load(ask, body) {
      callers ??= (await ask("debug/nodes")).nodes?.filter((node) => node.namespace).map((node) => `${node.namespace}/${node.service_account}`) ?? [];
      try {
        return body && { answers: await ask("debug/explain", { body }), at: Date.now() };
      } catch (error) {
        if (error.status === 400) error.message = advice(error.message);
        throw error;
      }
    },
    draw: (result) => [
      heading("Explain a request", "See how the mesh would handle a request, and which configuration decides. Nothing is sent."),
      isIncomplete() && partial(MISSING),
      form(),
      h("datalist", { id: "callers" }, [...new Set(callers)].sort().map((each) => h("option", { value: each }))),
      question() && result && resultTime(result.at),
      h("div.result", { "aria-live": "polite" }, question() && result?.answers.map(explanationView)),
    ],
  };
}

function form() {
  const input = (name, attributes) => h("input", { id: `asked-${name}`, name, value: address.get(name), autocomplete: "off", spellcheck: "false", ...attributes });
  return requestForm({ style: "asking", saveControl, onSubmit },
    field("Method", h("select", { id: "asked-method", name: "method" }, METHODS.map((each) => h("option", { selected: each === method() }, each)))),
    field("URL", input("url", { value: entered().url, required: true, placeholder: "http://reviews:9080/reviews/0", inputmode: "url" })),
    field("From", input("from", { list: "callers", placeholder: "workload or gateway" })),
    field("Headers, one per line", h("textarea", { id: "asked-headers", name: "headers", rows: 2, placeholder: "end-user: jason", spellcheck: "false" }, entered().headers)),
    h("div.field", {}, h("label.check", {}, h("input", { type: "checkbox", name: "verbose", checked: Boolean(address.get("verbose")) }), "Show all evaluated rules"), h("button.first", {}, "Explain")),
  );
}

/** Advice for this page, which has a field in place of `--from`. */
const advice = (text) => withCommand(readable(text).replace(/(?<!`[^`]*)--from( NAMESPACE\/ACCOUNT)?/g, '"From"'), "meshd explain");

function explanationView({ served, explanation, rows }) {
  const { verdict, status, decided_by: decider, unknown: reasons } = explanation;
  const outcome = h("p", {}, prose(sentence(advice(rows.outcome))));
  // A response that the configuration intends is still an error for the caller.
  const aborts = [explanation, ...(explanation.next ?? [])].some((hop) => hop.fault?.abort?.percent > 0);
  const outcomes = rows.outcomes ?? [];
  const share = outcomes.filter((row) => row.result === outcomes[0].result).reduce((sum, row) => sum + row.percent, 0);
  const part = !served && share > 0 && ` in ${percent(share / 100)} of the cases`;
  const state = !served || status >= 500 ? "bad" : aborts || status >= 400 ? "fair" : "good";
  const title = served && aborts ? "A fault is injected" : (VERDICTS[verdict] ?? verdict);
  return [
    reasons.length
      ? unknown("meshd cannot tell whether the request is served", reasons.map(({ missing, hint }) => ({ missing, hint: advice(hint) })), outcome)
      : h(`section.card.finding.${state}`, {}, h("h2", {}, title, status > 0 && ` (${status})`, part), outcome, !served && h("p.hint", {}, "Decided by the ", named(decider), ".")),
    outcomes.length > 0 && outcomeTable(outcomes),
    h("ol.way", {}, rows.hops.map((hop, at) => h("li.card", {},
      h("h2", {}, `${at + 1}. `, named(hop.proxy)),
      hop.notes.map((note) => h("p.hint", {}, prose(advice(note)))),
      h("ul.steps", {}, hop.lines.map(line))))),
  ];
}

const outcomeTable = (rows) => table({
  name: "Outcomes", rows, sortable: false, key: (row) => `${row.result} ${row.text}`,
  columns: [
    ["Result", (row) => h(`span.${outcomeState(row)}`, {}, row.result)],
    ["#Share", (row) => percent(row.percent / 100)],
    ["Where", (row) => prose(readable(row.text))],
  ],
  notes: [h("p.hint", {}, "The steps below lead to the first outcome.")],
});

function outcomeState({ result, served }) {
  if (!served) return "bad";
  return result === "allow" ? "good" : "fair";
}

const MARKS = { ">": ["chosen", "decides"], "-": ["passed", "does not match"], "?": ["seen", "not checked"], "": ["seen"] };

function line({ label, text, file, mark }) {
  const [state, meaning] = MARKS[mark];
  return h(`li.${state}`, {},
    h("span.what", {}, label.replace(/^[a-z](?![A-Z])/, (letter) => letter.toUpperCase()), meaning && h("span.unseen", {}, ` (${meaning})`)),
    h("span.because", {}, prose(readable(text))),
    file && h("span.code.place", {}, named(file)));
}
