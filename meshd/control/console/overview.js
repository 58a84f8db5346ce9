// The first page: the health of the mesh, and the mesh as a map or a table.

import { ask } from "./api.js";
import { h, icon, named, renew } from "./dom.js";
import * as format from "./format.js";
import { filtered, health, services, withIncidents } from "./graph.js";
import { ServiceMap } from "./map.js";
import { callTable, errorShare, instanceSummary, refusedShare, serviceCell, table } from "./parts.js";
import { incidentPlaces, verdictPanel } from "./verdict.js";

const TIMES = [[60, "last minute"], [600, "last 10 minutes"], [3600, "last hour"]];

// The filters keep their values when another view is shown.
const chosen = { text: "", namespace: "", seconds: 60 };

export function overview({ name }, { ask: refresh }) {
  const asTable = name === "table";
  const map = asTable ? null : new ServiceMap();
  const field = h("input", { type: "search", id: "filter", placeholder: "Filter by name", value: chosen.text, autocomplete: "off", spellcheck: "false" });
  const namespaces = h("select", { id: "namespace" }, h("option", { value: "" }, "All namespaces"));
  const times = h("select", { id: "seconds" }, TIMES.map(([value, text]) => h("option", { value, selected: value === chosen.seconds }, text)));
  const summary = h("p.summary");
  const body = h("div", { class: asTable ? "tables" : "stage" }, map?.element);
  let graph = null;
  let places = new Set();
  const verdict = verdictPanel((lines) => {
    places = incidentPlaces(lines);
    draw();
  });

  function draw() {
    if (!graph) return;
    const all = [...new Set(graph.boxes.map((box) => box.namespace))].filter(Boolean).sort();
    renew(namespaces, h("option", { value: "" }, "All namespaces"), all.map((each) => h("option", { value: each }, each)));
    namespaces.value = all.includes(chosen.namespace) ? chosen.namespace : "";
    const shown = filtered(withIncidents(graph, places), chosen.text, namespaces.value);
    renew(summary, sums(graph, shown));
    if (!shown.boxes.length) {
      body.replaceChildren(empty(graph));
    } else if (map) {
      if (!map.element.isConnected) body.replaceChildren(map.element);
      map.draw(shown);
    } else {
      renew(body, tables(shown));
    }
  }

  const zoom = (way, text, label) => h("button", { type: "button", "aria-label": label, on: { click: () => map.placed && map.step(way) } }, text);
  field.addEventListener("input", () => ((chosen.text = field.value), draw()));
  namespaces.addEventListener("change", () => ((chosen.namespace = namespaces.value), draw()));
  times.addEventListener("change", () => ((chosen.seconds = Number(times.value)), refresh()));
  const element = h("section", { class: asTable ? null : "whole" },
    h("h1.unseen", {}, asTable ? "Services and calls" : "Map of services"),
    verdict.element,
    h("div.tools", {},
      h("div.choice", { role: "group", "aria-label": "View" },
        h("a", { href: "#/", "aria-current": !asTable && "true" }, "Map"), h("a", { href: "#/table", "aria-current": asTable && "true" }, "Table")),
      h("label.unseen", { for: "filter" }, "Filter by name"), field,
      h("label.unseen", { for: "namespace" }, "Namespace"), namespaces,
      h("label.unseen", { for: "seconds" }, "Period"), times,
      summary,
      map && h("div.zoom", { role: "group", "aria-label": "Zoom" }, zoom(-1, "−", "Zoom out"), zoom(0, "Fit", "Fit to window"), zoom(1, "+", "Zoom in")),
    ),
    body,
    map && legend(),
  );
  return {
    title: asTable ? "Services" : "Map",
    element,
    every: 5,
    close: () => map?.close(),
    async refresh(signal) {
      verdict.refresh(signal);
      graph = services(await ask(`debug/graph?seconds=${chosen.seconds}`, { signal }));
      draw();
    },
  };
}

const legend = () => h("p.legend", {},
  h("span", {}, "Lines show requests per second and p50 latency, or open connections"),
  h("span", {}, icon("locked"), " mutual TLS"), h("span", {}, icon("encrypted"), " TLS"), h("span", {}, icon("mixed"), " partly encrypted"), h("span", {}, icon("open"), " no mutual TLS"),
  h("span.bad", {}, icon("failed"), " errors"),
  h("span.fair", {}, icon("refused"), " refused (401, 403, 429)"),
);

const NOUNS = { sidecar: "service", gateway: "gateway", outside: "outside host" };

/** "2 of 4 services, 1 gateway". */
function boxCounts(graph, shown) {
  const texts = [];
  for (const [kind, noun] of Object.entries(NOUNS)) {
    const [all, some] = [graph, shown].map(({ boxes }) => boxes.filter((box) => box.kind === kind).length);
    if (!some && kind !== "sidecar") continue;
    texts.push(`${some < all ? `${some} of ` : ""}${format.count(all, noun)}`);
  }
  return texts.join(", ");
}

function sums(graph, shown) {
  const bad = shown.calls.filter((call) => health(call.errors) === "bad").length;
  const down = shown.boxes.filter((box) => box.problem?.level === "error").length;
  return [
    boxCounts(graph, shown),
    graph.silent > 0 && `, ${format.count(graph.silent, "proxy", "proxies")} without traffic`,
    graph.leftOut > 0 && `, ${format.count(graph.leftOut, "call")} omitted`,
    down > 0 && [", ", h("a.bad", { href: "#/table" }, `${format.number(down)} without a working instance`)],
    bad > 0 && [", ", h("a.bad", { href: "#/table" }, format.count(bad, "failing call"))],
  ];
}

function empty(graph) {
  if (graph.boxes.length) return h("div.empty", {}, h("p", {}, "No service matches the filter. Try another name or namespace."));
  return h("div.empty", {},
    h("h2", {}, "No services yet"),
    h("p", {}, "Start a sidecar next to your application, and its service appears here:"),
    h("pre", {}, "meshd sidecar --upstream :8080 --service reviews"),
  );
}

function tables({ boxes, calls }) {
  const names = new Map(boxes.map((box) => [box.id, box.name]));
  const worst = (one, other) => other.errors - one.errors || other.refused - one.refused || other.rate - one.rate;
  return [
    table("Services", ["Service", "Namespace", "Versions", "Instances", "#Requests", "#Errors", "#Refused", "#p50", "#p99"], [...boxes].sort(worst).map((box) => [
      serviceCell(box), named(box.namespace), box.versions.filter((each) => each.version).map((each, at) => [at ? ", " : "", named(each.version)]),
      instanceSummary(box), format.load(box), errorShare(box), refusedShare(box), format.latency(box.p50_ms), format.latency(box.p99_ms),
    ])),
    calls.length
      ? callTable("Calls", [...calls].sort(worst), names)
      : h("section.card", {}, h("h2", {}, "Calls"), h("p", {}, "No traffic in this period. Select a longer one, or check that your applications send requests through their sidecars.")),
  ];
}
