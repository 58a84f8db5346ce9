// The frame: opens the page of the address, draws it when its state or data changes, and shows the age of the data.

import * as address from "./address.js";
import { credential, takeOwnerSecret } from "./api.js";
import { isPaused, pause, Source, watch } from "./data.js";
import { h, isFullyVisible, removeSpace, renew, renewInPlace } from "./dom.js";
import { number, sentence, timeOf } from "./format.js";
import { loginForm } from "./login.js";
import { PAGES } from "./pages.js";
import { failed, prose } from "./parts.js";
import { badge, VERDICT } from "./verdict.js";

const [content, brand, headline, banner, state, pauseButton, logoutButton] = ["content", "brand", "headline", "banner", "state", "pause", "logout"].map((id) => document.getElementById(id));

/** The first page of each tab, with the parameters that it had when the reader left it. */
const tabs = new Map();
for (const [name, { tab }] of PAGES) if (!tabs.has(tab)) tabs.set(tab, { name, parameters: {} });

// Every page has the verdict, at least as the number beside "Findings".
const verdict = new Source(VERDICT, drawVerdict);
let drawnVerdict = "";
let place;
let page;
let source;
/** How many of the two sources had data when the scroll position was last restored. */
let restoredWith = 0;
/** The pages that the reader has left while they were paused, by the state of their entry in the history. */
const pausedPages = new Map();
/** That state of the present page; null unless it is paused. */
let pauseKey = null;

function leave() {
  source?.close();
  // The elements are kept too, because a held list has rows that its data no longer has.
  if (pauseKey && source.value) pausedPages.set(pauseKey, { page, source, elements: [...content.childNodes] });
  else page?.close?.();
  pauseKey = null;
}

function returnToPaused() {
  pauseKey = history.state;
  const kept = pausedPages.get(pauseKey);
  pausedPages.delete(pauseKey);
  ({ page, source } = kept);
  document.title = `${page.title} - meshd`;
  pause(true);
  source.reopen();
  removeSpace(content);
  content.replaceChildren(...kept.elements);
  content.focus({ preventScroll: true });
  scrollTo(0, 0);
  address.restoreScroll();
  restoredWith = 2;
  drawTabs();
  drawAge();
}

function open() {
  const isFirst = !page;
  leave();
  place = address.read();
  if (!PAGES.has(place.name)) place.name = "";
  if (place.names.filter(Boolean).length < PAGES.get(place.name).neededNames) place = { name: "table", names: [] };
  if (pausedPages.has(history.state)) return returnToPaused();
  page = PAGES.get(place.name).open(place.names);
  document.title = `${page.title} - meshd`;
  source = new Source(page, draw);
  source.reset(page.query?.());
  pause(false);
  restoredWith = 0;
  content.replaceChildren();
  scrollTo(0, 0);
  // After a click on a link, the focus moves to the beginning of the new page.
  if (!isFirst) content.focus({ preventScroll: true });
  draw();
}

const refusal = () => [source.error, verdict.error].find((error) => error?.wantsCredential);

/** @param isUpdate Whether only the data has changed, without an action of the reader. */
function draw(isUpdate = false) {
  const data = refusal() ? null : source.value;
  const element = refusal()
    ? h("div.page", { "data-key": "login" }, loginForm(refusal(), page.access, reloadAll))
    : h(`div.${page.layout ?? "page"}`, {}, page.draw(data, verdict), withoutData());
  const finish = () => page.drawn?.(data, verdict, isUpdate);
  if (isUpdate && !refusal()) {
    renewInPlace(content, element, finish);
  } else {
    removeSpace(content);
    renew(content, element);
    finish();
  }
  const loaded = data ? 1 + Boolean(verdict.value) : 0;
  if (loaded > restoredWith) {
    showTarget();
    address.restoreScroll();
  }
  restoredWith = loaded;
  drawTabs();
  drawAge();
}

/** A scroll position in the address is restored afterwards, because it is the reader's choice. */
function showTarget() {
  const target = page.target && content.querySelector(page.target);
  if (!target) return;
  target.focus({ preventScroll: true });
  if (!isFullyVisible(target)) target.scrollIntoView();
}

/** The verdict rarely changes, and a large mesh takes long to draw. */
function drawVerdict() {
  const latest = JSON.stringify([verdict.value, verdict.error?.message]);
  if (latest === drawnVerdict) return drawAge();
  drawnVerdict = latest;
  draw(true);
}

function withoutData() {
  const { value, error, isLoading } = source;
  if (error && !error.isTemporary && !value) return failed(page.failure ?? "Cannot show this page", error);
  if (error && !value) return h("p.waiting", {}, "This page loads as soon as the control plane responds.");
  return !value && isLoading && h("p.waiting", {}, "Loading…");
}

function drawTabs() {
  const current = PAGES.get(place.name).tab;
  if (!place.names.length) tabs.get(current).parameters = address.choices();
  brand.href = address.link([]);
  renew(document.querySelector("nav"), [...tabs].map(([tab, { name, parameters }]) =>
    h("a", { href: address.link([name], parameters), "aria-current": tab === current && "page" }, tab, name === "findings" && badge(verdict.value ?? []))));
}

function drawAge() {
  const { value, error, isOld, loadedAt } = source;
  const isShown = !refusal();
  const time = timeOf(loadedAt / 1000);
  const problem = error && (value || error.isTemporary) ? [sentence(error.message), error.mend].join(" ") : "";
  const cause = problem || (isOld && (isPaused() ? "Updates are paused." : "The control plane has not sent new data yet."));
  document.body.classList.toggle("old", isShown && isOld);
  document.body.classList.toggle("old-verdict", verdict.isOld);
  renew(banner, isShown && Boolean(cause) && h("p.banner", {}, isOld && h("strong", {}, `Old data, from ${time}. `), prose(cause)));
  const isLive = isShown && Boolean(page.every);
  const word = isPaused() ? "Paused" : error?.status === 0 ? "No connection" : error || isOld ? "Not updating" : value ? `Live, ${time}` : "";
  renew(state, isLive && word);
  pauseButton.hidden = !isLive;
  pauseButton.setAttribute("aria-pressed", isPaused());
  logoutButton.hidden = !credential.get();
  drawHeadline();
}

/** Repeats the headline of an incident that the page has, but that is out of view. */
function drawHeadline() {
  const [first, ...others] = [...content.querySelectorAll("[data-headline]:not(.gone *)")].filter((each) => !isFullyVisible(each));
  renew(headline, first && [others.length > 0 && `${number(others.length + 1)} incidents are out of view. `, first.dataset.headline.replaceAll("`", "")]);
}

/** Nothing that was loaded with another credential stays. */
function reloadAll() {
  drawnVerdict = "";
  pauseKey = null;
  for (const kept of pausedPages.values()) kept.page.close?.();
  pausedPages.clear();
  verdict.reset();
  open();
}

function saveScroll() {
  if (restoredWith) address.saveScroll();
}

addEventListener("hashchange", () => (takeOwnerSecret() ? reloadAll() : open()));
addEventListener("statechange", ({ detail }) => {
  if (detail.reload) source.reset(page.query());
  else source.select(page.query?.());
  draw();
});
// A click may leave the page before the scrolling has ended.
for (const type of ["scrollend", "click"]) addEventListener(type, saveScroll, { capture: true });
addEventListener("scroll", drawHeadline, { capture: true });
pauseButton.addEventListener("click", () => {
  pause(!isPaused());
  pauseKey = isPaused() ? address.newKey() : null;
  history.replaceState(pauseKey, "");
  drawAge();
});
logoutButton.addEventListener("click", () => {
  credential.forget();
  address.draft.forget();
  reloadAll();
});
document.getElementById("skip").addEventListener("click", (event) => {
  event.preventDefault();
  content.focus();
});

// The browser would restore the position before the data is there.
history.scrollRestoration = "manual";
takeOwnerSecret();
verdict.reset();
open();
watch(drawAge);
