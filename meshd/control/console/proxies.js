// The problems of proxies and of the certificates that they serve, as `meshd check` reports them. Pure functions.

import { count, dateOf, readable } from "./format.js";

const MOST = 5;
const key = ({ name, namespace, service_account: account }) => JSON.stringify([name, namespace, account]);
const called = ({ name, namespace }) => (namespace ? `${name}.${namespace}` : name);

/** The reasons why proxies are not connected, by the result of `key`. */
export const absences = ({ absent = [] }) => new Map(absent.map((each) => [key(each), each.reason]));

/** Why a proxy is not connected now; "" if it is. */
export const absence = (reasons, node) => reasons.get(key(node)) ?? "";

/**
 * @param answer A NodesResponse.
 * @param now Seconds since the epoch.
 * @returns [{level, title, details, fix}], errors first.
 */
export function proxyProblems(answer, now) {
  const { nodes = [], silent = [], certificates = [], unwell: unhealthy = [] } = answer;
  const reasons = absences(answer);
  const healthProblems = new Map(unhealthy.map((each) => [key(each), each.trouble]));
  const connected = nodes.filter((node) => !absence(reasons, node));
  const away = nodes.filter((node) => absence(reasons, node));
  const of = (list, why) => list.map((node) => `${called(node)}: ${readable(why(node))}`);
  const each = (state) => certificates.filter((certificate) => certificate.state === state)
    .map(({ name, problem, fix, proxies = [] }) => `${name}: ${problem}${fix ? `; ${fix}` : ""}${name.startsWith("file ") ? "" : ` (${listed(proxies)})`}`);
  return [
    problem("Error", "silent proxy", "silent proxies", silent.map(({ node, since }) => `${called(node)}: no contact since ${dateOf(since)}`), "Restart the proxy, or remove it with `meshd forget NAME`."),
    problem("Error", "proxy is not connected", "proxies are not connected", of(away, (node) => absence(reasons, node)), "A running proxy reconnects within 30 seconds. Otherwise, check its log."),
    problem("Error", "proxy rejected its configuration", "proxies rejected their configuration", of(connected.filter((node) => node.status === "REFUSED"), (node) => node.reason), "Fix the reported error. Until then, the proxy keeps its previous configuration."),
    problem("Error", "unhealthy workload", "unhealthy workloads", of(connected.filter((node) => !node.healthy && node.namespace), (node) => healthProblems.get(key(node)) ?? "the application is not responding"), "Check the application. It gets no requests until it is healthy again."),
    problem("Error", "expired mesh certificate", "expired mesh certificates", of(connected.filter((node) => node.certificate_expiry > 0 && node.certificate_expiry <= now), (node) => `expired on ${dateOf(node.certificate_expiry)}`), "Check the proxy's log for why the renewal fails."),
    problem("Error", "missing or invalid certificate", "missing or invalid certificates", each("error")),
    problem("Warning", "certificate needs attention", "certificates need attention", each("warning")),
  ].filter((found) => found.details.length);
}

const listed = (names) => names.slice(0, MOST).join(", ") + (names.length > MOST ? ` and ${names.length - MOST} more` : "");

function problem(level, one, many, all, fix = "") {
  const details = all.slice(0, MOST);
  if (all.length > MOST) details.push(`and ${all.length - MOST} more; \`meshd proxy-status\` lists them`);
  return { level, title: count(all.length, one, many), details, fix };
}
