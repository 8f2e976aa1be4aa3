// The session and the requests. The token is in the storage of this tab and not in a cookie, so no other site can send it.

import { query } from "./dom.js";

/** Receives "ended" when the server no longer accepts the session. */
export const events = new EventTarget();

let session = JSON.parse(sessionStorage.getItem("session"));
export const current = () => session;

function keep(next) {
  session = next;
  sessionStorage.setItem("session", JSON.stringify(next));
}

/** Exchanges the code from `kontiki ui` for a session. Returns the reason of a failure, or "". */
export async function signIn(code) {
  const response = await fetch("session", { method: "POST", headers: { "kontiki-code": encodeURIComponent(code) } });
  const answer = await response.json();
  if (!response.ok) return response.status === 401 ? "This link was used before or is too old." : answer.message;
  keep({ ...answer, edit: false });
  return "";
}

export async function signOut() {
  try {
    await send("DELETE", "/kontiki/v1/session");
  } finally {
    keep(null);
    events.dispatchEvent(new Event("ended"));
  }
}

export async function setEdit(edit) {
  keep({ ...session, ...(await send("PUT", "/kontiki/v1/session", { edit })) });
}

async function request(method, path, parameters = {}, signal) {
  const headers = { authorization: `Bearer ${session?.token}` };
  const response = await fetch(`${path}?${query(parameters)}`, { method, headers, signal }).catch(() => {
    throw new Error("The server does not answer.");
  });
  if (response.ok) return response;
  if (response.status === 401 && session) {
    keep(null);
    events.dispatchEvent(new Event("ended"));
  }
  const status = await response.json().catch(() => ({}));
  throw Object.assign(new Error(status.message ?? `The server answers ${response.status}.`), { code: response.status });
}

export const send = async (method, path, parameters) => (await request(method, path, parameters)).json();
export const text = async (path, parameters) => (await request("GET", path, parameters)).text();

/** Reads what this server has, which also works without a quorum. */
export const get = (path, parameters) => send("GET", path, { resourceVersion: "0", ...parameters });

/** Calls `receive` with each of the Server-Sent Events of one response. `EventSource` cannot send the token. */
export async function stream(path, signal, receive) {
  const reader = (await request("GET", path, { watch: true }, signal)).body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const parts = (rest + chunk.value).split("\n\n");
    rest = parts.pop();
    for (const part of parts) receive(JSON.parse(part.slice("data: ".length)));
  }
}

/** Calls `step` until the signal ends, with a pause between the calls, and not while the tab is hidden. */
export async function repeat(signal, seconds, step, fail) {
  while (!signal.aborted) {
    if (!document.hidden) await step().catch((error) => signal.aborted || fail(error));
    await new Promise((wake) => setTimeout(wake, document.hidden ? 500 : seconds * 1000));
  }
}

/** The path of an object or a list in a group version, such as "apps/v1". */
export function pathOf(groupVersion, plural, namespace, name) {
  const parts = [...(namespace ? ["namespaces", namespace] : []), plural, ...(name ? [name] : [])];
  return `/${groupVersion === "v1" ? "api" : "apis"}/${groupVersion}/${parts.map(encodeURIComponent).join("/")}`;
}

/** The path of an object of a resource such as "deployments.apps". */
export async function locate({ resource, namespace, name }) {
  const [plural, ...group] = resource.split(".");
  if (!group.length) return pathOf("v1", plural, namespace, name);
  const { preferredVersion, versions } = await send("GET", `/apis/${encodeURIComponent(group.join("."))}`);
  for (const { groupVersion } of [preferredVersion, ...versions]) {
    const { resources } = await send("GET", `/apis/${groupVersion}`);
    if (resources.some((found) => found.name === plural)) return pathOf(groupVersion, plural, namespace, name);
  }
  throw new Error(`The server no longer has the resource ${resource}.`);
}
