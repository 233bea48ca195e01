// Calls to the JSON API, and the token that they carry. URLs are relative, so an Ingress may add a prefix.

import { redraw } from "./dom.js";

const TOKEN = "holdfast-token";
const READ_TIMEOUT_MS = 20_000;
const CHANGE_TIMEOUT_MS = 70_000;

/** Set while the server refuses this browser: `{ wantsLink, why }`. */
export let refusal = null;

const storedToken = () => sessionStorage.getItem(TOKEN) ?? localStorage.getItem(TOKEN);

async function call(url, { body, token = storedToken(), timeout = READ_TIMEOUT_MS } = {}) {
  const response = await fetch(url, {
    method: body ? "POST" : "GET",
    headers: { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(timeout),
  }).catch((error) => {
    if (error.name === "TimeoutError") throw new Error(`no answer within ${timeout / 1000} seconds`);
    throw new Error(`cannot reach ${location.host}; check that the console's server is still running`);
  });
  const answer = await response.json().catch(() => null);
  if (response.ok && answer) return answer;
  const why = answer?.error ?? `the server sent an unreadable answer with status ${response.status}`;
  // A late answer to an earlier token must not undo a sign-in.
  if (response.status === 401 && [token, null].includes(storedToken())) {
    const wantsLink = response.headers.get("www-authenticate")?.includes('realm="link"');
    refusal = { wantsLink, why: token && why };
  }
  // A server of release 0.2 sends no code.
  const code = answer && "code" in answer ? answer.code : null;
  throw Object.assign(new Error(why), { code, status: response.status });
}

/** Reads a document, or all pages of a list. */
export async function read(route, body) {
  const url = new URL(`api/v1/${route}`, location.href);
  let page = await call(url, { body });
  if (!("items" in page)) return page;
  const items = page.items;
  while (page.next) {
    url.searchParams.set("after", page.next);
    page = await call(url);
    items.push(...page.items);
  }
  return items;
}

export const change = (route, body) => call(`api/v1/${route}`, { body, timeout: CHANGE_TIMEOUT_MS });

/** Redeems the code of a link. All tabs share the token, which is worthless once `holdfast console` has ended. */
export async function signInWithCode(code) {
  try {
    localStorage.setItem(TOKEN, (await call("sign-in", { body: {}, token: code })).token);
    refusal = null;
  } catch {
    // `call` has recorded the refusal, unless this browser has a token already.
  }
}

/** Uses a Kubernetes token in this tab. The next call shows whether it is valid. */
export function signInWithToken(token) {
  sessionStorage.setItem(TOKEN, token);
  refusal = null;
  redraw();
}

export function signOut() {
  sessionStorage.removeItem(TOKEN);
  localStorage.removeItem(TOKEN);
  location.reload();
}
