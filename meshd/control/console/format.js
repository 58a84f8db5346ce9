// Formats numbers and times.

// Created once, because a map of a hundred services has a thousand numbers.
const formats = [0, 1].map((most) => new Intl.NumberFormat("en", { maximumFractionDigits: most }));
const digits = (value, most) => formats[most].format(value);

/** The same for a measured value, which is shown as zero only if it is zero. */
const amount = (value, most) => (value > 0 && digits(value, most) === "0" ? `<${10 ** -most}` : digits(value, most));

/** A rate per second, or per minute if it is very low. */
export function rate(value) {
  if (value >= 0.1) return `${digits(value, value < 10 ? 1 : 0)}/s`;
  return value > 0 ? `${amount(value * 60, 1)}/min` : "0/s";
}

/** The same for screen readers. */
export function spokenRate(value, what = "requests") {
  if (value >= 0.1) return `${counted(digits(value, value < 10 ? 1 : 0), what)} per second`;
  return value > 0 ? `${counted(amount(value * 60, 1), what)} per minute` : `no ${what}`;
}

/** The clients of a database keep their connections open, so the rate of new ones says little about it. */
const isPooled = ({ rate: perSecond, open_connections: open }) => open > perSecond;

/** How busy a service or call is: its rate, or its open connections. */
export function load(measured) {
  if (isPooled(measured)) return `${openConnections(measured)} open`;
  // A connection that began before the window and has ended in it has only bytes.
  if (!measured.rate && measured.bytes_rate > 0) return `${bytes(measured.bytes_rate)}/s`;
  return rate(measured.rate);
}

/** The same for screen readers. */
export function spokenLoad(measured) {
  if (isPooled(measured)) return counted(openConnections(measured), "open connections");
  if (!measured.rate && measured.bytes_rate > 0) return `${bytes(measured.bytes_rate)} per second`;
  return spokenRate(measured.rate, measured.protocol === "tcp" ? "connections" : "requests");
}

/** The control plane sends the mean of the period, which can be below one. */
export const openConnections = (measured) => number(Math.max(1, measured.open_connections));

const counted = (text, many) => `${text} ${text === "1" ? many.slice(0, -1) : many}`;

export function milliseconds(value) {
  if (value >= 10_000) return `${digits(value / 1000, 0)} s`;
  if (value >= 1000) return `${digits(value / 1000, 1)} s`;
  return `${amount(value, value < 10 ? 1 : 0)} ms`;
}

/** A percentage. It is 0% only for none, and 100% only for all. */
export function percent(share) {
  if (share > 0 && share < 0.001) return "<0.1%";
  if (share < 1 && share > 0.999) return ">99.9%";
  return `${digits(share * 100, share < 0.1 || share > 0.99 ? 1 : 0)}%`;
}

export const NO_DATA = "no data";

/** A share of the requests of a service or call, such as its "errors". */
export const shareOf = (measured, key) => (measured.rate ? percent(measured[key] ?? 0) : NO_DATA);

/** A measured duration, which is 0 only if there is no data. */
export const latency = (value) => (value ? milliseconds(value) : NO_DATA);

/** The two bounds of a duration, in milliseconds: "16–32 ms". */
export function latencyRange([low, high] = []) {
  if (!high) return NO_DATA;
  if (!low) return `<${milliseconds(high)}`;
  return high < 1000 ? `${low}–${high} ms` : `${digits(low / 1000, low < 1000 ? 1 : 0)}–${digits(high / 1000, 0)} s`;
}

const CLUSTER = /\b(?:outbound|inbound(?:-vip)?)\|(\d+)\|([\w./-]*)\|((?:[\w*.-]*\w)?)/g;
const SERVER_NAME = /\boutbound_\.(\d+)_\.([a-z0-9.-]*)_\.([\w*.-]*\w)/gi;
const INBOUND_HOST = /\binbound\|http\|(\d+)/g;
const POLICY = /ns\[([^\]]*)\]-policy\[([^\]]*)\]/g;
const SPECIAL = /\b(?:BlackHole|Passthrough|InboundPassthrough)Cluster\b/g;
const SPECIALS = { BlackHoleCluster: "no destination", PassthroughCluster: "the original destination", InboundPassthroughCluster: "the application's original port" };

const destination = (_, port, subset, host) => (host ? `${host} port ${port}${subset ? `, subset ${subset}` : ""}` : `the application${port === "80" ? "" : ` at port ${port}`}`);

/** A text with Istio's names of clusters, server names and policies as `meshd tap` prints them (`cluster_text` in names.py). */
export const readable = (text) =>
  text.replace(CLUSTER, destination).replace(SERVER_NAME, destination).replace(INBOUND_HOST, "inbound port $1")
    .replace(SPECIAL, (name) => SPECIALS[name]).replace(POLICY, "AuthorizationPolicy $1/$2");

export function bytes(value) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit++;
  }
  return `${amount(value, value < 10 && unit ? 1 : 0)} ${units[unit]}`;
}

export const number = (value) => digits(value, 0);

export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

/** A duration: "3 h". */
export function duration(seconds) {
  for (const [unit, size] of [["d", 86400], ["h", 3600], ["min", 60]]) {
    if (seconds >= 2 * size) return `${Math.floor(seconds / size)} ${unit}`;
  }
  return `${Math.max(0, Math.round(seconds))} s`;
}

// The control plane's texts have times in UTC, so all others have too.
const clock = new Intl.DateTimeFormat("en-GB", { timeZone: "UTC", hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { timeZone: "UTC", day: "numeric", month: "short", year: "numeric", hour: "2-digit", minute: "2-digit" });

/** Seconds since the epoch, as a time of today. */
export const timeOf = (seconds) => `${clock.format(new Date(seconds * 1000))} UTC`;

/** The same with its date. */
export const dateOf = (seconds) => `${day.format(new Date(seconds * 1000))} UTC`;

/** A message of the control plane as a sentence. */
export const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.?!]$/.test(text) ? "" : "."}`;

/** The control plane's advice names flags of the command that usually asks. This adds the command, which the reader has not run. */
export const withCommand = (text, command) =>
  text.replace(/`[^`]*`|(?<=^|\s)--(?!envoy)[a-z][a-z-]+(?: (?:[A-Z][A-Z=/]+|\d[\d.]*\d))?/g, (found) => (found.startsWith("`") ? found : `\`${command} ${found}\``));
