// The traffic of each route of a service or gateway.

import { period } from "./address.js";
import { h, named } from "./dom.js";
import * as format from "./format.js";
import { partial, prose } from "./parts.js";
import { table, TRAFFIC } from "./table.js";

const upperBounds = (...ranges) => ranges.map((range) => range?.[1]);
const COLUMNS = [
  ["Route", (route) => route.title?.() ?? h("span.code.path", {}, named(route.key))],
  ...TRAFFIC.slice(0, 3),
  ["#p50", (route) => format.latencyRange(route.p50_range_ms), (route) => upperBounds(route.p50_range_ms, route.p99_range_ms)],
  ["#p99", (route) => format.latencyRange(route.p99_range_ms), (route) => upperBounds(route.p99_range_ms, route.p50_range_ms)],
];
const CLOCK_HINT = "Requests are also missing if the proxy's clock is behind.";

/**
 * @param routes A RouteTable.
 * @param box The service or gateway.
 * @param callers The calls to it.
 */
export function routeTraffic({ rows = [], other, undelivered, coverage = 1, lacks_errors: lacksErrors } = {}, box, callers) {
  const title = `Routes in the ${period().text}`;
  const all = [...rows, other, undelivered].filter(Boolean);
  if (!all.length) {
    if (!["sidecar", "gateway"].includes(box.kind)) return null;
    const text = coverage < 1
      ? `No paths were reported. Only meshd's own proxy reports them, and Envoy does not. ${CLOCK_HINT}`
      : `No HTTP requests in the ${period().text}. Routes appear about 10 seconds after a request.`;
    return h("section.card", {}, h("h2", {}, title), h("p", {}, prose(text)));
  }
  const listed = [
    ...rows.map((route) => ({ ...route, key: `${route.method} ${route.host}${route.path}` })),
    other && { ...other, key: "other", title: () => "All other routes" },
    undelivered && { ...undelivered, key: "undelivered", title: () => ["Not delivered", h("div.hint", {}, "The caller's proxy refused these requests, or could not send them.")] },
  ].filter(Boolean);
  const missing = gaps(coverage, lacksErrors, callers.some((call) => call.protocol.includes("grpc")));
  return table({ name: title, rows: listed, key: (route) => route.key, columns: COLUMNS, notes: [
    missing.map(partial),
    h("p.hint", {}, prose("`*` stands for an ID. Proxies record a route's latency as a range."), box.kind === "sidecar" && " A retry that reaches the service counts as a request, as in the totals."),
  ] });
}

/** What the totals have and the rows lack. */
const gaps = (coverage, lacksErrors, grpc) => [
  coverage < 1 && `These rows cover only ${format.percent(coverage)} of the requests. A proxy records at most 300 new URLs per second, and Envoy records none. A mesh with thousands of routes keeps only the recent ones. ${CLOCK_HINT}`,
  grpc && "Routes count HTTP statuses only, so gRPC errors appear only in the totals.",
  lacksErrors && !grpc && "The totals have more errors, such as broken responses and failures that only the caller saw.",
].filter(Boolean);
