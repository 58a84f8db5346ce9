// The form that replaces a page which needs a credential.

import { credential } from "./api.js";
import { h, renew } from "./dom.js";
import { sentence } from "./format.js";
import { prose } from "./parts.js";

const LOCAL_HOSTS = ["localhost", "127.0.0.1", "[::1]"];

/**
 * @param refusal The ApiError of the page.
 * @param access What the page needs, if that is more than the role "viewer": `role`, `title` and `reason`.
 * @param onLogin Is called once a credential is accepted.
 */
export function loginForm(refusal, { role = "viewer", title, reason } = {}, onLogin) {
  const where = LOCAL_HOSTS.includes(location.hostname) ? "This console" : `At ${location.host}, this console`;
  async function submit(event) {
    event.preventDefault();
    const { elements, lastElementChild: result } = event.target;
    renew(result);
    try {
      const reason = await credential.offer(elements.secret.value);
      if (reason) return renew(result, "The control plane does not accept this credential.", h("span.hint", {}, " ", prose(sentence(reason))));
    } catch (error) {
      return renew(result, prose(error.message));
    }
    elements.secret.value = "";
    onLogin();
  }
  return h("section.card.login", {},
    h("h1", {}, title ?? `${where} is only available to operators.`),
    reason && h("p", {}, reason),
    // The other hints of the control plane are for commands.
    refusal.code === "untrusted_user" && h("p", {}, prose(sentence(refusal.message)), " ", prose(sentence(refusal.mend))),
    Boolean(credential.get()) && h("p", {}, h("span.fair", {}, prose(sentence(refusal.message)))),
    !credential.get() && Boolean(credential.endReason) && h("p", { role: "alert" }, h("span.fair", {}, "You were logged out. ", prose(sentence(credential.endReason)))),
    h("form.credential", { on: { submit } },
      h("label", { for: "secret" }, role === "editor" ? "Editor credential" : "Operator credential"),
      h("input", { id: "secret", name: "secret", type: "password", autocomplete: "off", required: true, placeholder: "meshdop1.…" }),
      h("button.first", {}, "Log in"),
      h("p.refusal", { role: "alert", "data-own": true })),
    h("p.hint", {}, prose(`Create a credential with \`meshd operator add NAME --role ${role}\` on the control plane's host, with \`sudo\` if systemd runs it. The browser stores it until you log out or close this tab.`)),
    !isSecureContext && h("p.hint", {}, h("span.fair", {}, "This connection is not encrypted, so others on the network can read the credential. Use an SSH tunnel or a TLS proxy.")),
  );
}
