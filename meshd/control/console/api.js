// Requests to the control plane, with the credential of the operator.

const KEY = "meshd-credential";
const TIMEOUT_MS = 15_000;

/** A failed request: the problem, and how to fix it. */
export class ApiError extends Error {
  constructor(status, code, message, mend = "") {
    super(message);
    Object.assign(this, { status, code, mend });
  }

  /** Whether the request needs an operator's credential, or another one. */
  get wantsCredential() {
    return [401, 403, 421].includes(this.status) && this.code !== "from_a_page";
  }
}

// The credential is stored until this tab is closed, and is sent only to this control plane.
export const credential = {
  get: () => sessionStorage.getItem(KEY) ?? "",
  // With other characters in a header, fetch() would fail before the control plane can ask for another credential.
  set: (text) => sessionStorage.setItem(KEY, text.replace(/[^ -~]/g, "?")),
  forget: () => sessionStorage.removeItem(KEY),
};

/**
 * Ask the control plane.
 *
 * @param path Without a slash before it, so that the console may lie below a path of another server.
 * @param body Posted as JSON; undefined is a GET.
 * @param signal Ends the waiting.
 * @throws {ApiError} The request has failed.
 */
export async function ask(path, { body, signal, patience = TIMEOUT_MS } = {}) {
  const headers = credential.get() ? { authorization: `Bearer ${credential.get()}` } : {};
  const limits = [AbortSignal.timeout(patience), ...(signal ? [signal] : [])];
  const options = { headers, signal: AbortSignal.any(limits), cache: "no-store" };
  if (body !== undefined) Object.assign(options, { method: "POST", body: JSON.stringify(body) });
  let response;
  let text;
  try {
    response = await fetch(new URL(path, document.baseURI), options);
    text = await response.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new ApiError(0, "silent", "The control plane is not responding.", "Check that `meshd control` is running.");
  }
  let answer;
  try {
    answer = JSON.parse(text);
  } catch {
    throw new ApiError(response.status, "unreadable", `The control plane's response is not JSON (status ${response.status}).`, "If a proxy is in front of the console, check its log.");
  }
  if (response.ok) return answer;
  throw new ApiError(response.status, answer.code ?? "", answer.message ?? `The control plane responded with status ${response.status}.`, answer.mend);
}
