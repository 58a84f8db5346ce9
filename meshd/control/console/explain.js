// Explains what would happen to a request at each proxy, without sending it.

import * as address from "./address.js";
import { field, isEditing, requestForm } from "./controls.js";
import { h, named } from "./dom.js";
import { readable, sentence, withCommand } from "./format.js";
import { heading, prose, unknown } from "./parts.js";

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
const VERDICTS = {
  allow: "The request is allowed", deny: "The request is denied", "no-route": "No route matches", "no-listener": "No listener matches",
  "no-healthy-upstream": "No endpoint is healthy", redirect: "The request is redirected", "direct-response": "The proxy sends a direct response", reset: "The connection is closed",
};
/** These headers stay out of the address. */
const SECRET_HEADER = /^[^:]*(auth|cookie|token|secret|password|key|jwt|session|signature|credential)/i;

const linesOf = (text) => text.split("\n").filter((each) => each.trim());
const headers = () => [...linesOf(address.get("headers")), ...linesOf(address.draft.get("headers"))];
const method = () => METHODS.find((each) => each === address.get("method")) ?? METHODS[0];

function save({ name, value, checked }) {
  if (name !== "headers") return address.set({ [name]: name === "verbose" ? (checked ? "1" : "") : value });
  const those = (isSecret) => linesOf(value).filter((each) => SECRET_HEADER.test(each) === isSecret).join("\n");
  address.set({ headers: those(false) });
  address.draft.set({ headers: those(true) });
}

function question() {
  const [url, from] = [address.get("url").trim(), address.get("from").trim()];
  if (!url || isEditing()) return null;
  const call = { method: method(), url, headers: headers(), ...(from && { from }) };
  return { calls: [call], rows: { verbose: Boolean(address.get("verbose")) }, steps: false };
}

export function explain() {
  let callers = null;
  return {
    title: "Explain",
    failure: "Cannot explain this request",
    query: question,
    async load(ask, body) {
      callers ??= (await ask("debug/nodes")).nodes?.filter((node) => node.namespace).map((node) => `${node.namespace}/${node.service_account}`) ?? [];
      try {
        return body && (await ask("debug/explain", { body }));
      } catch (error) {
        if (error.status === 400) error.message = advice(error.message);
        throw error;
      }
    },
    draw: (answers) => [
      heading("Explain a request", "See how the mesh would handle a request, and which configuration decides. Nothing is sent."),
      form(),
      h("datalist", { id: "callers" }, [...new Set(callers)].sort().map((each) => h("option", { value: each }))),
      h("div.result", { "aria-live": "polite" }, question() && answers?.map(explanationView)),
    ],
  };
}

function form() {
  const input = (name, attributes) => h("input", { id: `asked-${name}`, name, value: address.get(name), autocomplete: "off", spellcheck: "false", ...attributes });
  return requestForm("asking", save,
    field("Method", h("select", { id: "asked-method", name: "method" }, METHODS.map((each) => h("option", { selected: each === method() }, each)))),
    field("URL", input("url", { required: true, placeholder: "http://reviews:9080/reviews/0", inputmode: "url" })),
    field("From", input("from", { list: "callers", placeholder: "workload or gateway" })),
    field("Headers, one per line", h("textarea", { id: "asked-headers", name: "headers", rows: 2, placeholder: "end-user: jason", spellcheck: "false" }, headers().join("\n"))),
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
  const state = !served || status >= 500 ? "bad" : aborts || status >= 400 ? "fair" : "good";
  const title = served && aborts ? "A fault is injected" : (VERDICTS[verdict] ?? verdict);
  return [
    reasons.length
      ? unknown("meshd cannot tell whether the request is served", reasons.map(({ missing, hint }) => ({ missing, hint: advice(hint) })), outcome)
      : h(`section.card.finding.${state}`, {}, h("h2", {}, title, status > 0 && ` (${status})`), outcome, !served && h("p.hint", {}, "Decided by the ", named(decider), ".")),
    h("ol.way", {}, rows.hops.map((hop, at) => h("li.card", {},
      h("h2", {}, `${at + 1}. `, named(hop.proxy)),
      hop.notes.map((note) => h("p.hint", {}, prose(advice(note)))),
      h("ul.steps", {}, hop.lines.map(line))))),
  ];
}

const MARKS = { ">": ["chosen", "decides"], "-": ["passed", "does not match"], "?": ["seen", "not checked"], "": ["seen"] };

function line({ label, text, file, mark }) {
  const [state, meaning] = MARKS[mark];
  return h(`li.${state}`, {},
    h("span.what", {}, label.replace(/^[a-z](?![A-Z])/, (letter) => letter.toUpperCase()), meaning && h("span.unseen", {}, ` (${meaning})`)),
    h("span.because", {}, prose(readable(text))),
    file && h("span.code.place", {}, named(file)));
}
