// The first page: the health of the mesh, and the mesh as a map or a table.

import * as address from "./address.js";
import { periodControl, searchControl, selectControl } from "./controls.js";
import { h, icon, named } from "./dom.js";
import * as format from "./format.js";
import { filtered, health, services, withIncidents } from "./graph.js";
import { ServiceMap } from "./map.js";
import { incidentLink, instanceSummary, partial, serviceLink } from "./parts.js";
import { callTable, table, TRAFFIC } from "./table.js";
import { incidentPlaces, verdictPanel } from "./verdict.js";

const DATA = {
  every: 5,
  query: address.period,
  load: async (ask, { seconds }) => services(await ask(`debug/graph?seconds=${seconds}&services=1`)),
};

const select = (graph, verdict) => graph && filtered(withIncidents(graph, incidentPlaces(verdict.value ?? [])), address.get("filter"), address.get("namespace"));

/** The address of the map or the table, with the same filters. */
const viewLink = (...parts) => address.link(parts, { filter: address.get("filter"), namespace: address.get("namespace") });

export function mapPage() {
  const map = new ServiceMap();
  const zoom = (way, text, label) => h("button", { type: "button", "aria-label": label, on: { click: () => map.step(way) } }, text);
  return {
    ...DATA,
    title: "Map",
    layout: "whole",
    draw(graph, verdict) {
      const shown = select(graph, verdict);
      return [
        h("h1.unseen", {}, "Map of services"),
        verdictPanel(verdict),
        tools("Map", graph, shown, h("div.zoom", { role: "group", "aria-label": "Zoom" }, zoom(-1, "−", "Zoom out"), zoom(0, "Fit", "Fit to window"), zoom(1, "+", "Zoom in"))),
        graph && (shown.boxes.length ? [h("div.stage", { id: "stage", "data-own": true }), legend()] : empty(graph)),
      ];
    },
    drawn(graph, verdict, inPlace) {
      const stage = document.getElementById("stage");
      if (!stage) return;
      if (!map.element.isConnected) stage.append(map.element);
      map.draw(select(graph, verdict), inPlace);
    },
    close: () => map.close(),
  };
}

/** "#/table/calls" and "#/table/services" lead to one of the tables. */
export const tablePage = ([wanted]) => ({
  ...DATA,
  title: "Services",
  layout: "wide",
  target: wanted && `[data-key="sort.${CSS.escape(wanted)}"]`,
  draw(graph, verdict) {
    const shown = select(graph, verdict);
    return [
      h("h1.unseen", {}, "Services and calls"),
      verdictPanel(verdict),
      tools("Table", graph, shown),
      graph && (shown.boxes.length ? h("div.tables", {}, tables(shown)) : empty(graph)),
    ];
  },
});

function tools(view, graph, shown, more) {
  const namespaces = [address.get("namespace"), ...(graph?.boxes ?? []).map((box) => box.namespace)].filter(Boolean).sort();
  return [
    h("div.tools", {},
      h("div.choice", { role: "group", "aria-label": "View" },
        h("a", { href: viewLink(), "aria-current": view === "Map" && "true" }, "Map"), h("a", { href: viewLink("table"), "aria-current": view === "Table" && "true" }, "Table")),
      searchControl("filter", "Filter by name"),
      selectControl("namespace", "Namespace", new Map([["", "All namespaces"], ...namespaces.map((each) => [each, each])])),
      periodControl(),
      h("p.summary", {}, graph && sums(graph, shown)),
      more),
    graph?.gaps.map(partial),
  ];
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

const isDown = (row) => row.problem?.level === "error";

function sums(graph, shown) {
  const bad = shown.calls.filter((call) => health(call.errors) === "bad").length;
  const down = shown.boxes.filter(isDown).length;
  return [
    boxCounts(graph, shown),
    graph.silent > 0 && `, ${format.count(graph.silent, "proxy", "proxies")} without traffic`,
    down > 0 && [", ", h("a.bad", { href: viewLink("table", "services") }, `${format.number(down)} without a working instance`)],
    bad > 0 && [", ", h("a.bad", { href: viewLink("table", "calls") }, format.count(bad, "failing call"))],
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
  const names = new Map(boxes.map((box) => [box.id, box.title]));
  // Rates change all the time, so they do not decide the order.
  const worst = (one, other) => isDown(other) - isDown(one) || other.errors - one.errors || other.refused - one.refused || one.id.localeCompare(other.id);
  return [
    table({ name: "Services", rows: [...boxes].sort(worst), key: (box) => box.id, columns: [
      ["Service", (box) => [serviceLink(box, box.name), box.incident && [" ", incidentLink(box)]]],
      ["Namespace", (box) => named(box.namespace)],
      ["Versions", (box) => box.versions.filter((each) => each.version).map((each, at) => [at ? ", " : "", named(each.version)])],
      ["Instances", instanceSummary],
      ...TRAFFIC,
    ] }),
    calls.length
      ? callTable("Calls", [...calls].sort(worst), names)
      : h("section.card", {}, h("h2", {}, "Calls"), h("p", {}, "No traffic in this period. Select a longer one, or check that your applications send requests through their sidecars.")),
  ];
}
