// Formats numbers and times.

// Created once, because a map of a hundred services has a thousand numbers.
const formats = [0, 1].map((most) => new Intl.NumberFormat("en", { maximumFractionDigits: most }));
const digits = (value, most) => formats[most].format(value);

/** A rate per second, or per minute if it is very low. */
export function rate(value) {
  if (value >= 0.1) return `${digits(value, value < 10 ? 1 : 0)}/s`;
  return value > 0 ? `${digits(value * 60, 1)}/min` : "0/s";
}

/** The same for screen readers. */
export function spokenRate(value, what = "requests") {
  if (value >= 0.1) return `${digits(value, value < 10 ? 1 : 0)} ${what} a second`;
  return value > 0 ? `${digits(value * 60, 1)} ${what} a minute` : `no ${what}`;
}

export function milliseconds(value) {
  if (value >= 10_000) return `${digits(value / 1000, 0)} s`;
  if (value >= 1000) return `${digits(value / 1000, 1)} s`;
  return `${digits(value, value < 10 ? 1 : 0)} ms`;
}

/** A percentage. A small value is never shown as zero. */
export function percent(share) {
  if (share > 0 && share < 0.001) return "<0.1%";
  if (share < 1 && share > 0.999) return ">99.9%";
  return `${digits(share * 100, share < 0.1 ? 1 : 0)}%`;
}

export const NO_DATA = "no data";

/** A share of the requests of a service or call, such as its "errors". */
export const shareOf = (measured, key) => (measured.rate ? percent(measured[key] ?? 0) : NO_DATA);

/** A measured duration, which is 0 only if there is no data. */
export const latency = (value) => (value ? milliseconds(value) : NO_DATA);

export function bytes(value) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit++;
  }
  return `${digits(value, value < 10 && unit ? 1 : 0)} ${units[unit]}`;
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

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

/** Seconds since the epoch, as a time of today. */
export const timeOf = (seconds) => clock.format(new Date(seconds * 1000));

/** The same with its day. */
export const dateOf = (seconds) => day.format(new Date(seconds * 1000));
