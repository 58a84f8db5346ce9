// The frame of the page: the present view, its update interval, and the errors of the whole page.

import { ask, credential, ApiError } from "./api.js";
import { h, renew } from "./dom.js";
import { timeOf } from "./format.js";
import { overview } from "./overview.js";
import { withCode } from "./parts.js";
import { updateBadge } from "./verdict.js";

// Only the map is loaded immediately. Other views are loaded when they are opened.
const VIEWS = {
  "": () => overview,
  table: () => overview,
  service: async () => (await import("./service.js")).service,
  call: async () => (await import("./service.js")).call,
  sites: async () => (await import("./sites.js")).sites,
  findings: async () => (await import("./findings.js")).findings,
  explain: async () => (await import("./explain.js")).explain,
  preview: async () => (await import("./preview.js")).preview,
  requests: async () => (await import("./requests.js")).requests,
};

const content = document.getElementById("content");
const banner = document.getElementById("banner");
const state = document.getElementById("state");
const pause = document.getElementById("pause");

let view = null;
let turn = new AbortController();
let timer = 0;
let paused = false;

/** Parses the URL: "#/call/a/b?q=c" is the view "call" with two names. */
function place() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const [name, ...names] = path.split("/").map(decoded);
  return { name, names, query: new URLSearchParams(query) };
}

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

async function show() {
  if (location.hash === "#content") return;
  const here = place();
  const open = VIEWS[here.name] ?? VIEWS[""];
  const first = view === null;
  turn.abort();
  turn = new AbortController();
  const { signal } = turn;
  const made = (await open())(here, { signal, ask: refresh });
  if (signal.aborted) return;
  view?.close?.();
  view = made;
  document.title = `${made.title} - meshd`;
  const group = { table: "map", "": "map", service: "map", call: "map" }[here.name] ?? here.name;
  for (const link of document.querySelectorAll("nav a")) {
    link.toggleAttribute("aria-current", false);
    if (link.dataset.view === group) link.setAttribute("aria-current", "page");
  }
  pause.hidden = !made.every;
  state.hidden = !made.every;
  showError(null);
  content.replaceChildren(made.element);
  made.shown?.();
  // After a click on a link, the focus moves to the beginning of the new view.
  if (!first) content.focus({ preventScroll: true });
  scrollTo(0, 0);
  await refresh();
}

async function refresh() {
  clearTimeout(timer);
  const { signal } = turn;
  const made = view;
  if (!made.refresh) return;
  try {
    await made.refresh(signal);
    if (signal.aborted) return;
    showError(null);
    updateBadge(signal).catch(() => {}); // Where it matters, the view says so.
    state.textContent = paused ? "Paused" : `Live, ${timeOf(Date.now() / 1000)}`;
  } catch (error) {
    if (signal.aborted) return;
    if (!(error instanceof ApiError)) console.error(error);
    showError(error);
    state.textContent = error.status ? "Not updating" : "No connection";
  }
  later();
}

function later() {
  clearTimeout(timer);
  if (view?.every && !paused && !document.hidden) timer = setTimeout(refresh, view.every * 1000);
}

/** The error message for the whole page; null if there is no error. */
function showError(error) {
  if (!error) return renew(banner);
  const wants = error instanceof ApiError && error.wantsCredential;
  // The control plane explains problems with a credential or a user.
  const asks = wants && !credential.get() && error.code !== "untrusted_user";
  const who = ["localhost", "127.0.0.1", "[::1]"].includes(location.hostname) ? "This console" : `At ${location.host}, this console`;
  renew(
    banner,
    h("div.banner", {},
      h("p", {}, h("strong", {}, asks ? `${who} is only available to operators.` : error.message), " ", !asks && withCode(error.mend ?? "")),
      wants && credentialForm(),
    ),
  );
}

function credentialForm() {
  const open = !isSecureContext;
  return h("form", { id: "credential" },
    h("label", { for: "secret" }, "Operator credential"),
    h("input", { id: "secret", name: "secret", type: "password", autocomplete: "off", required: true, placeholder: "meshdop1.…" }),
    h("button.first", {}, "Log in"),
    h("p.hint", {}, withCode("Create a credential with `meshd operator add NAME --role viewer` on the control plane's host, with `sudo` if systemd runs it. The browser stores it until you close this tab.")),
    open && h("p.hint.warning", {}, "This connection is not encrypted, so others on the network can read the credential. Use an SSH tunnel or a TLS proxy."),
  );
}

banner.addEventListener("submit", (event) => {
  event.preventDefault();
  credential.set(new FormData(event.target).get("secret").trim());
  refresh();
});

pause.addEventListener("click", () => {
  paused = !paused;
  pause.setAttribute("aria-pressed", paused);
  clearTimeout(timer);
  if (paused) state.textContent = "Paused";
  else refresh();
});

document.getElementById("skip").addEventListener("click", (event) => {
  event.preventDefault();
  content.focus();
});
document.addEventListener("visibilitychange", () => (document.hidden ? clearTimeout(timer) : view && !paused && refresh()));
addEventListener("hashchange", show);
show();
