// The state of the view. All of it is in the address: "#/table?period=1h&filter=shop&sort.services=-p99&scroll=400".

/** The periods of figures, by their names in the address. */
export const PERIODS = {
  "1m": { seconds: 60, text: "last minute" },
  "10m": { seconds: 600, text: "last 10 minutes" },
  "1h": { seconds: 3600, text: "last hour" },
};
const DRAFTS = "meshd-drafts";

let path = "";
let query = new URLSearchParams();
let written = "";
let drafts = JSON.parse(sessionStorage.getItem(DRAFTS) ?? "{}");

/** Reads the browser's address: "#/call/a/b" is the page "call" with two names. */
export function read() {
  written = location.hash;
  const [, before, after] = /^#?\/?([^?]*)\??(.*)$/s.exec(written);
  path = before;
  query = new URLSearchParams(after);
  const [name, ...names] = path.split("/").map(decoded);
  return { name, names };
}

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

export const get = (name) => query.get(name) ?? "";

const all = () => Object.fromEntries(query);

/** One of the keys of `options`. The first is the default. */
export const choice = (name, options) => (Object.hasOwn(options, get(name)) ? get(name) : Object.keys(options)[0]);

export const period = () => PERIODS[choice("period", PERIODS)];

/** Changes parameters without a new entry in the history. "" removes one. */
export function set(changes) {
  // The browser is already at another address, whose event has not arrived yet.
  if (location.hash !== written) return;
  if (Object.entries(changes).every(([name, value]) => get(name) === value)) return;
  query = withoutEmpty({ ...all(), ...changes });
  try {
    history.replaceState(history.state, "", format(path, query));
  } catch {
    // Safari limits the rate of changes. The next one includes this one.
  }
  written = location.hash;
}

const withoutEmpty = (parameters) => new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
const format = (target, parameters) => `#/${target}${String(parameters) && "?"}${parameters}`;

/** The address of a page, with the present period: `link(["service", id])`. */
export const link = (parts, parameters = {}) =>
  format(parts.map(encodeURIComponent).join("/"), withoutEmpty({ ...parameters, period: get("period") }));

/** A name for something that stays in this tab. It says nothing about the content. */
export const newKey = () => Math.random().toString(36).slice(2);

/** Text that may contain secrets. It stays in this tab, because addresses are shared and stored in the browser's history. */
export const draft = {
  get: (name) => drafts[name] ?? "",
  set(changes) {
    drafts = { ...drafts, ...changes };
    try {
      sessionStorage.setItem(DRAFTS, JSON.stringify(drafts));
    } catch {
      // The text is too large for the storage, so it lasts only until a reload.
      sessionStorage.removeItem(DRAFTS);
    }
  },
  forget() {
    drafts = {};
    sessionStorage.removeItem(DRAFTS);
  },
};

// The page scrolls, and so does each element with `data-scroll`, which names its parameter.
const scrollers = () => [["scroll", document.scrollingElement], ...[...document.querySelectorAll("[data-scroll]")].map((each) => [each.dataset.scroll, each])];
const positionOf = ({ scrollTop, scrollLeft }) => [scrollTop, scrollLeft].map(Math.round).join("x").replace(/^0x0$|x0$/, "");
const restored = new WeakMap();

export function saveScroll() {
  // A page that is still too short must not overwrite the position that it could not reach.
  const moved = scrollers().filter(([, element]) => positionOf(element) !== restored.get(element));
  for (const [, element] of moved) restored.delete(element);
  set(Object.fromEntries(moved.map(([name, element]) => [name, positionOf(element)])));
}

export function restoreScroll() {
  for (const [name, element] of scrollers()) {
    const [top = 0, left = 0] = get(name).split("x").map(Number);
    if (get(name)) element.scrollTo(left, top);
    ignoreScroll(element);
  }
}

/** Keeps the present position of an element out of the address, because the reader has not chosen it. */
export const ignoreScroll = (element) => restored.set(element, positionOf(element));

/** The parameters, except for scroll positions. */
export const choices = () => ({ ...all(), ...Object.fromEntries(scrollers().map(([name]) => [name, ""])) });
