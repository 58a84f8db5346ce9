// Loads the data of all pages, and knows its age.

import { ask, ApiError, notResponding, responds } from "./api.js";

// The sum of these two is the longest time in which a control plane can hang unnoticed.
const PROBE_EVERY_MS = 1500;
const PROBE_LATE_MS = 2500;
/** Data is old once its update is this late. */
const UPDATE_LATE_MS = 4000;
/** The data of the previous query stays for this long, so that the page does not flicker. */
const REPLACE_MS = 400;
const RETRY_SECONDS = 5;

const sources = new Set();
let paused = false;
/** Whether the control plane has not answered the latest probe. */
let isDown = false;

export const isPaused = () => paused;
const isActive = () => !paused && !document.hidden;

/** Data that is loaded for a query, and kept up to date. */
export class Source {
  /** The latest data; null if there is none for the query. It stays when an update fails. */
  value = null;
  /** When it arrived, in milliseconds since the epoch. */
  loadedAt = 0;
  /** Why the latest attempt has failed; null if it has not. */
  error = null;
  isLoading = false;
  #key;
  #valueKey;
  #attempt = new AbortController();
  #timer = 0;

  /**
   * @param load Gets a function like `ask` and the query, and returns the data.
   * @param every Seconds between updates; 0 for none.
   * @param onChange Is told whether the same query had data before.
   */
  constructor({ load, every = 0 }, onChange) {
    Object.assign(this, { load, every, onChange });
    sources.add(this);
  }

  get isOld() {
    if (!this.value) return false;
    return Boolean(this.error) || (this.every > 0 && (paused || Date.now() > this.loadedAt + this.every * 1000 + UPDATE_LATE_MS));
  }

  /** Loads the data of a query, unless that is the present one. */
  select(query = null) {
    if (JSON.stringify(query) === this.#key) return;
    const previous = this.error ? null : this.value;
    this.reset(query);
    this.value = previous;
    if (previous) this.#timer = setTimeout(() => this.#settle(null, null), REPLACE_MS);
  }

  /** Forgets the data, and loads it again. */
  reset(query = null) {
    this.query = query;
    this.#key = JSON.stringify(query);
    this.value = null;
    this.error = isDown ? notResponding() : null;
    this.#start();
  }

  update() {
    // Each refused request is an entry in the control plane's log.
    if (!this.isLoading && !this.error?.wantsCredential) this.#start();
  }

  fail(error) {
    if (this.error?.wantsCredential || this.error?.message === error.message) return;
    this.#settle(this.#valueKey === this.#key ? this.value : null, error);
  }

  /** The control plane responds again. A slow request may have outlasted the outage. */
  recover() {
    if (this.isLoading && !this.value && this.error?.code === "silent") this.#settle(null, null);
  }

  close() {
    this.#stop();
    this.isLoading = false;
    sources.delete(this);
  }

  /** Continues after `close`, with the data that it had. */
  reopen() {
    sources.add(this);
  }

  #stop() {
    this.#attempt.abort();
    clearTimeout(this.#timer);
  }

  async #start() {
    this.#stop();
    this.#attempt = new AbortController();
    const { signal } = this.#attempt;
    this.isLoading = true;
    let [value, error] = [null, null];
    try {
      value = await this.load((path, options) => ask(path, { ...options, signal }), this.query);
    } catch (caught) {
      error = caught;
    }
    if (signal.aborted) return;
    if (error && !(error instanceof ApiError)) console.error(error);
    this.isLoading = false;
    if (!error) this.loadedAt = Date.now();
    else if (this.#valueKey === this.#key && !error.wantsCredential) value = this.value;
    clearTimeout(this.#timer);
    const wait = this.every || (error?.isTemporary ? RETRY_SECONDS : 0);
    if (wait) this.#timer = setTimeout(() => isActive() && this.update(), wait * 1000);
    this.#settle(value, error);
  }

  #settle(value, error) {
    const isUpdate = Boolean(this.value) && this.#valueKey === this.#key;
    Object.assign(this, { value, error });
    this.#valueKey = this.#key;
    this.onChange(isUpdate);
  }
}

/** Updates the data that changes, or whose last update has failed. */
function catchUp() {
  for (const source of sources) if (isActive() && (source.every || source.error?.isTemporary)) source.update();
}

export function pause(wanted) {
  if (wanted === paused) return;
  paused = wanted;
  catchUp();
}

/** Watches the control plane between the updates, which may be rare or slow. `onTick` is called as the data gets older. */
export function watch(onTick) {
  function lost() {
    isDown = true;
    for (const source of sources) source.fail(notResponding());
  }
  function found() {
    isDown = false;
    for (const source of sources) source.recover();
    catchUp();
  }
  async function probe() {
    if (isActive()) {
      // The wait has two parts, so that a browser that was busy first handles a response that has arrived.
      let late = setTimeout(() => (late = setTimeout(lost, PROBE_LATE_MS / 5)), (PROBE_LATE_MS * 4) / 5);
      const isUp = await responds();
      clearTimeout(late);
      if (!isUp) lost();
      else if (isDown) found();
    }
    setTimeout(probe, PROBE_EVERY_MS);
  }
  setTimeout(probe, PROBE_EVERY_MS);
  setInterval(onTick, 1000);
  document.addEventListener("visibilitychange", () => (catchUp(), onTick()));
}
