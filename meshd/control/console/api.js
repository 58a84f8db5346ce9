// Requests to the control plane, with the credential of the operator. Pages get their data through data.js.

const KEY = "meshd-credential";
const OWNER_KEY = "meshd-owner";
const TIMEOUT_MS = 15_000;
/** Every operator may read this, and it does not depend on the mesh. */
const CREDENTIAL_CHECK = "debug/advice";

/** A failed request: the problem, how to fix it, and the findings about resources that were sent. */
export class ApiError extends Error {
  constructor(status, { code = "", message = `The control plane responded with status ${status}.`, mend = "", findings = [] }) {
    super(message);
    Object.assign(this, { status, code, mend, findings });
  }

  /** Whether the request needs an operator's credential, or another one. */
  get wantsCredential() {
    return [401, 403, 421].includes(this.status) && !["from_a_page", "unreadable"].includes(this.code);
  }

  /** Whether the same request may succeed later. */
  get isTemporary() {
    return !this.status || this.status === 429 || this.status >= 500 || this.code === "unreadable";
  }
}

export const notResponding = () => new ApiError(0, { code: "silent", message: "The control plane is not responding.", mend: "Check that `meshd control` is running." });

// Only a credential that the control plane accepts is stored, because it refuses every request with another one.
// It is stored until this tab is closed, and is sent only to this control plane.
export const credential = {
  /** Why the control plane has stopped accepting the last one; "" if it has not. */
  endReason: "",
  get: () => sessionStorage.getItem(KEY) ?? "",
  forget(endReason = "") {
    credential.endReason = endReason;
    sessionStorage.removeItem(KEY);
  },
  /** Returns why the control plane refuses it; "" if it accepts it. */
  async offer(text) {
    // With other characters in a header, fetch() would fail before the control plane can refuse the credential.
    const offered = text.trim().replace(/[^ -~]/g, "?");
    const reason = offered ? await refusalOf(offered) : "it is empty";
    if (!reason) sessionStorage.setItem(KEY, offered);
    return reason;
  },
};

/** Keeps the secret of the link that meshd prints for its own user, and removes it from the address. Returns whether it had one. */
export function takeOwnerSecret() {
  const secret = /^#owner=([0-9a-f]+)/.exec(location.hash)?.[1];
  if (!secret) return false;
  sessionStorage.setItem(OWNER_KEY, secret);
  history.replaceState(null, "", "#/");
  return true;
}

/** Returns why the control plane refuses a credential; "" if it accepts it. */
async function refusalOf(bearer, signal) {
  try {
    await send(CREDENTIAL_CHECK, bearer, { signal });
    return "";
  } catch (error) {
    if (error.wantsCredential) return error.message;
    throw error;
  }
}

/**
 * Ask the control plane.
 *
 * @param path Without a slash before it, so that the console may lie below a path of another server.
 * @param options `body` is posted as JSON, `signal` ends the waiting, and so does `timeout`, in milliseconds.
 * @throws {ApiError} The request has failed.
 */
export async function ask(path, options) {
  const bearer = credential.get();
  try {
    return await send(path, bearer, options);
  } catch (error) {
    const reason = bearer && error.wantsCredential && (await refusalOf(bearer, options.signal));
    if (!reason) throw error;
    // The credential has expired or was removed, and the request may not need one.
    if (credential.get() === bearer) credential.forget(reason);
  }
  return send(path, credential.get(), options);
}

async function send(path, bearer, { body, signal, timeout = TIMEOUT_MS }) {
  const headers = bearer ? { authorization: `Bearer ${bearer}` } : {};
  const ownerSecret = sessionStorage.getItem(OWNER_KEY);
  if (ownerSecret) headers["x-meshd-owner-token"] = ownerSecret;
  const limits = [AbortSignal.timeout(timeout), ...(signal ? [signal] : [])];
  const options = { headers, signal: AbortSignal.any(limits), cache: "no-store" };
  if (body !== undefined) Object.assign(options, { method: "POST", body: JSON.stringify(body) });
  let response;
  let text;
  try {
    response = await fetch(new URL(path, document.baseURI), options);
    text = await response.text();
  } catch (error) {
    throw signal?.aborted ? error : notResponding();
  }
  let answer;
  try {
    answer = JSON.parse(text);
  } catch {
    // A proxy in front of the console uses these statuses if it cannot reach the control plane.
    if ([502, 503, 504].includes(response.status)) throw notResponding();
    const message = `The control plane's response is not JSON (status ${response.status}).`;
    throw new ApiError(response.status, { code: "unreadable", message, mend: "If a proxy is in front of the console, check its log." });
  }
  if (response.ok) return answer;
  throw new ApiError(response.status, answer ?? {});
}

/** Whether the control plane responds. A file of the console costs it nothing, and needs no credential. */
export async function responds() {
  const options = { method: "HEAD", cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) };
  return fetch(new URL("console/icon.svg", document.baseURI), options).then(({ status }) => status < 500, () => false);
}
