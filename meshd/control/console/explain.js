// Explains what would happen to a request at each proxy, without sending it.

import { ask, ApiError } from "./api.js";
import { h, named, renew } from "./dom.js";
import { readable } from "./format.js";
import { failed, unknown, withCode } from "./parts.js";

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
const VERDICTS = {
  allow: "The request is allowed", deny: "The request is denied", "no-route": "No route matches", "no-listener": "No listener matches",
  "no-healthy-upstream": "No endpoint is healthy", redirect: "The request is redirected", "direct-response": "The proxy sends a direct response", reset: "The connection is closed",
};
// The form keeps its values when another view is shown.
const asked = { method: "GET", url: "", from: "", headers: "", verbose: null };

export function explain({ query }, { signal: closed }) {
  if (query.has("url")) asked.url = query.get("url");
  const callers = h("datalist", { id: "callers" });
  const result = h("div.result", { "aria-live": "polite" });
  const field = (name, label, control) => h("div.field", {}, h("label", { for: `asked-${name}` }, label), control);
  const input = (name, attributes) => h("input", { id: `asked-${name}`, name, value: asked[name], autocomplete: "off", spellcheck: "false", ...attributes });
  const form = h("form.card.asking", { on: { submit } },
    field("method", "Method", h("select", { id: "asked-method", name: "method" }, METHODS.map((each) => h("option", { selected: each === asked.method }, each)))),
    field("url", "URL", input("url", { required: true, placeholder: "http://reviews:9080/reviews/0", inputmode: "url" })),
    field("from", "From", input("from", { list: "callers", placeholder: "workload or gateway" })),
    field("headers", "Headers, one per line", h("textarea", { id: "asked-headers", name: "headers", rows: 2, placeholder: "end-user: jason", spellcheck: "false" }, asked.headers)),
    h("div.field", {}, h("label.check", {}, h("input", { type: "checkbox", name: "verbose", checked: asked.verbose !== null }), "Show all evaluated rules"), h("button.first", {}, "Explain")),
  );

  async function submit(event) {
    event?.preventDefault();
    Object.assign(asked, { verbose: null }, Object.fromEntries(new FormData(form)));
    try {
      const body = { calls: [question()], rows: { verbose: asked.verbose !== null }, steps: false };
      const [answer] = await ask("debug/explain", { body, signal: closed });
      renew(result, explanationView(answer));
    } catch (error) {
      if (closed.aborted) return;
      if (!(error instanceof ApiError)) throw error;
      renew(result, failed("Cannot explain this request", error));
    }
  }

  function question() {
    const { method, url, headers } = asked;
    const from = asked.from.trim();
    const call = { method, url: url.trim(), headers: headers.split("\n").filter((line) => line.trim()) };
    return from ? { ...call, from } : call;
  }

  return {
    title: "Explain",
    element: h("div.page", {},
      h("header.title", {}, h("h1", {}, "Explain a request"), h("p", {}, "See how the mesh would handle a request, and which configuration decides. Nothing is sent.")), form, callers, result),
    async refresh(signal) {
      const { nodes } = await ask("debug/nodes", { signal });
      const known = nodes.filter((node) => node.namespace).map((node) => `${node.namespace}/${node.service_account}`);
      renew(callers, [...new Set(known)].sort().map((each) => h("option", { value: each })));
      if (query.has("url") && !result.childNodes.length) await submit();
    },
  };
}

function explanationView({ served, explanation: { verdict, status, decided_by: decider, unknown: reasons }, rows }) {
  const outcome = h("p", {}, withCode(sentence(readable(rows.outcome))));
  return [
    reasons.length ? unknown("meshd cannot tell whether the request is served", reasons, outcome) : h(`section.card.finding.${served ? "good" : "bad"}`, {},
      h("h2", {}, VERDICTS[verdict] ?? verdict, status > 0 && ` (${status})`),
      outcome,
      !served && h("p.hint", {}, "Decided by the ", named(decider), ".")),
    h("ol.way", {}, rows.hops.map((hop, at) => h("li.card", {},
      h("h2", {}, `${at + 1}. `, named(hop.proxy)),
      hop.notes.map((note) => h("p.hint", {}, withCode(note.replace("--from NAMESPACE/ACCOUNT", '"From"')))),
      h("ul.steps", {}, hop.lines.map(line))))),
  ];
}

const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;

const MARKS = { ">": ["chosen", "decides"], "-": ["passed", "does not match"], "?": ["seen", "not checked"], "": ["seen"] };

function line({ label, text, file, mark }) {
  const [state, meaning] = MARKS[mark];
  return h(`li.${state}`, {},
    h("span.what", {}, label.replace(/^[a-z](?![A-Z])/, (letter) => letter.toUpperCase()), meaning && h("span.unseen", {}, ` (${meaning})`)),
    h("span.because", {}, named(readable(text))),
    file && h("span.code.place", {}, named(file)));
}
