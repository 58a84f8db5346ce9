// Tables, with a key for each row and their sort order in the address.

import * as address from "./address.js";
import { change } from "./controls.js";
import { h, named } from "./dom.js";
import * as format from "./format.js";
import { callAddress, errorShare, loadOf, protection, refusedShare } from "./parts.js";

const collator = new Intl.Collator("en", { numeric: true });

const slug = (text) => text.toLowerCase().replaceAll(" ", "-");

/**
 * A table. On a phone, each row is a block in which the cells have the names of their columns.
 *
 * @param name What it is a table of. Its first word names it in the address.
 * @param rows Values, in their default order.
 * @param key Returns what identifies a row while its figures change.
 * @param columns Each is [head, cell, number]. A head that begins with "#" is aligned for numbers. `cell` returns the
 *   content for a row. `number` returns what it is sorted by, which is otherwise its text. In a list of numbers,
 *   the later ones break ties.
 * @param notes Paragraphs below the rows.
 */
export function table({ name, rows, key, columns: given, notes = [], sortable = true }) {
  const parameter = `sort.${slug(name.split(" ")[0])}`;
  const columns = given.map(([head, cell, number]) => {
    const label = head.replace("#", "");
    const direction = sortable && { [slug(label)]: "ascending", [`-${slug(label)}`]: "descending" }[address.get(parameter)];
    return { label, cell, number, style: head.startsWith("#") ? ".number" : "", direction: typeof direction === "string" && direction };
  });
  const head = (column) => h(`th${column.style}`, { "data-key": column.label, scope: "col", "aria-sort": column.direction },
    sortable ? h("button", { type: "button", on: { click: () => sortBy(parameter, column) } }, column.label) : column.label);
  const cells = (row) => columns.map(({ label, cell, style }, at) => (at ? h(`td${style}`, { "data-label": label }, cell(row)) : h("th", { scope: "row" }, cell(row))));
  return h("div.scrolled", { "data-key": parameter, tabindex: "0", role: "region", "aria-label": name },
    h("table", {},
      h("caption", {}, name),
      h(sortable ? "thead.sortable" : "thead", {}, h("tr", {}, columns.map(head))),
      h("tbody", { "data-rows": true }, sorted(rows, columns).map((row) => h("tr", { "data-key": key(row) }, cells(row))))),
    notes,
  );
}

/** A click sorts by the column, a second one reverses that, and a third one returns to the default. The largest number comes first. */
function sortBy(parameter, { label, number }) {
  const orders = number ? [`-${slug(label)}`, slug(label)] : [slug(label), `-${slug(label)}`];
  change({ [parameter]: orders[orders.indexOf(address.get(parameter)) + 1] ?? "" });
}

/** A missing number counts as zero. */
const compareNumbers = (one, other) => one.map((value, at) => (value || 0) - (other[at] || 0)).find(Boolean) ?? 0;

function sorted(rows, columns) {
  const column = columns.find((each) => each.direction);
  if (!column) return rows;
  const { cell, number, direction } = column;
  const values = new Map(rows.map((row) => [row, number ? [number(row)].flat() : h("td", {}, cell(row)).textContent]));
  const compare = number ? compareNumbers : collator.compare;
  const sign = direction === "ascending" ? 1 : -1;
  return [...rows].sort((one, other) => sign * compare(values.get(one), values.get(other)));
}

/** A TCP connection has no latency, but a wait for its response. */
function latencyColumn(percentile, tieBreaker) {
  const waits = (row) => row.protocol === "tcp" && row[`wait_${percentile}_ms`] > 0;
  const duration = (row, name) => row[waits(row) ? `wait_${name}_ms` : `${name}_ms`];
  const cell = (row) => `${waits(row) ? "wait " : ""}${format.latency(duration(row, percentile))}`;
  return [`#${percentile}`, cell, (row) => [duration(row, percentile), duration(row, tieBreaker)]];
}

/** The columns of a service, version or call. */
export const TRAFFIC = [
  ["#Requests", loadOf, (row) => row.rate || row.calls],
  ["#Errors", errorShare, (row) => row.errors],
  ["#Refused", refusedShare, (row) => row.refused],
  latencyColumn("p50", "p99"),
  latencyColumn("p99", "p50"),
];

/** @param names The names of services by their IDs. */
export const callTable = (name, rows, names) => table({ name, rows, key: (call) => call.id, columns: [
  ["Call", (call) => h("a", { href: callAddress(call) }, named(names.get(call.source)), " → ", named(names.get(call.target)))],
  ...TRAFFIC,
  ["Encryption", protection],
] });
