// All pages, by the first part of their address. They are loaded at the start, so that each opens during an outage too.
//
// An address with fewer than `neededNames` other parts opens the table. `open` gets these parts, and returns the page:
//
//   title                  for the browser's tab
//   query()                optional: what its data depends on, from the address
//   load(ask, query)       returns its data
//   every                  optional: the seconds between updates
//   draw(data, verdict)    returns its content; `data` is null while there is none, and `verdict` is a Source
//   drawn(data, verdict, inPlace), close()   optional, for what `draw` cannot do
//   target                 optional: selects the element that its address names, which gets the focus
//   failure                optional: the heading of an error
//   access                 optional: the role that it needs (login.js)
//   layout                 optional: the class of its element
//
// A page keeps no state and sends no request on its own.

import { explain } from "./explain.js";
import { findings } from "./findings.js";
import { mapPage, tablePage } from "./overview.js";
import { preview } from "./preview.js";
import { requests } from "./requests.js";
import { call, service } from "./service.js";
import { sites } from "./sites.js";

export const PAGES = new Map([
  ["", { tab: "Map", open: mapPage }],
  ["table", { tab: "Map", open: tablePage }],
  ["service", { tab: "Map", open: service, neededNames: 1 }],
  ["call", { tab: "Map", open: call, neededNames: 2 }],
  ["sites", { tab: "Sites", open: sites }],
  ["findings", { tab: "Findings", open: findings }],
  ["explain", { tab: "Explain", open: explain }],
  ["requests", { tab: "Requests", open: requests }],
  ["preview", { tab: "Preview", open: preview }],
]);
