// The requests to the server, with the token of the session.

import { query } from "./dom.js";
import { end, keep, stored } from "./session.js";
import { parseExact } from "./yaml.js";

const DISCOVERY = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/** A connection that has died without a notice must not keep an old state on the page. */
const ANSWER_SECONDS_MAX = 45;

const events = new EventTarget();
/** Makes all views read again at once. */
export const refresh = () => events.dispatchEvent(new Event("changed"));

/** The session. Views are shown only while there is one. */
export const current = () => /** @type {import("./session.js").Session} */ (stored());

/**
 * Exchanges a code that works once for a session.
 * @param {string} code
 * @param {string} [namespace] That of the user's kubeconfig.
 */
export async function signIn(code, namespace) {
  const answer = await anonymous("POST", "session", { "kontiki-code": encodeURIComponent(code) }).catch((error) => {
    throw error.code === 401 ? new Error("This link was used before or is too old.") : error;
  });
  keep({ user: answer.user, token: answer.token, readingToken: answer.token, edit: false, namespace });
}

export async function signOut() {
  try {
    await send("DELETE", "/kontiki/v1/session");
  } finally {
    end();
  }
}

export async function setEdit(edit) {
  const { token } = await send("PUT", "/kontiki/v1/session", { edit });
  keep({ ...current(), token, edit });
}

/** @type {(url: string, options: RequestInit) => Promise<Response>} */
async function checked(url, options) {
  const response = await fetch(url, options).catch(() => {
    throw new Error("The server does not answer.");
  });
  if (response.ok) return response;
  const status = await response.json().catch(() => ({}));
  throw Object.assign(new Error(status.message ?? `The server answers ${response.status}.`), { code: response.status });
}

/** @param {number} seconds */
const within = (seconds) => AbortSignal.timeout(seconds * 1000);

/** @type {(method: string, path: string, parameters?: Json, options?: {signal?: AbortSignal, accept?: string, type?: string, body?: string}) => Promise<Response>} */
function request(method, path, parameters, { signal = within(ANSWER_SECONDS_MAX), accept = "*/*", type, body } = {}) {
  const token = stored()?.token;
  // The server would indent its answers for a browser.
  const url = `${path}?${query({ pretty: false, ...parameters })}`;
  const headers = { authorization: `Bearer ${token}`, accept, ...(type && { "content-type": type }) };
  return checked(url, { method, headers, body, signal }).catch((error) => {
    if (error.code === 401 && token && stored()?.token === token) end();
    throw error;
  });
}

/** @type {(method: string, path: string, headers?: Record<string, string>) => Promise<Json>} */
export const anonymous = async (method, path, headers) => (await checked(path, { method, headers })).json();
/** @type {(method: string, path: string, parameters?: Json, accept?: string) => Promise<Json>} */
export const send = async (method, path, parameters, accept) => (await request(method, path, parameters, { accept })).json();
/** @type {(path: string, parameters?: Json) => Promise<string>} */
export const text = async (path, parameters) => (await request("GET", path, parameters)).text();
/** @type {(path: string, parameters?: Json, seconds?: number) => Promise<Blob>} */
export const blob = async (path, parameters, seconds = ANSWER_SECONDS_MAX) => (await request("GET", path, parameters, { signal: within(seconds) })).blob();

/** @type {(seconds: number) => Promise<boolean>} A server without a quorum is not ready. Every user may ask. */
export const isReady = (seconds) =>
  request("GET", "/readyz", {}, { signal: within(seconds) }).then(() => true, (error) => (error.code >= 500 ? false : Promise.reject(error)));

/** Reads what this server has, which also works without a quorum. */
export const get = (path, parameters) => send("GET", path, { resourceVersion: "0", ...parameters });

/**
 * As `get`, but fails if the answer takes longer.
 * @type {(seconds: number, path: string, parameters?: Json) => Promise<Json>}
 */
export async function getWithin(seconds, path, parameters) {
  const signal = within(seconds);
  return request("GET", path, { resourceVersion: "0", ...parameters }, { signal }).then((response) => response.json()).catch((error) => {
    throw signal.aborted ? new Error(`The server has not answered within ${seconds} seconds.`) : error;
  });
}

/**
 * An object with all digits of its numbers. Unlike `get`, it reads the newest version unless the parameters say otherwise.
 * @type {(path: string, parameters?: Json) => Promise<Json>}
 */
export const exact = async (path, parameters) => parseExact(await text(path, parameters));

/**
 * Replaces an object by a text in YAML.
 * @type {(path: string, yaml: string, parameters: Json) => Promise<{object: Json, warnings: string[]}>}
 */
export async function replace(path, yaml, parameters) {
  const response = await request("PUT", path, parameters, { type: "application/yaml", body: yaml, accept: "application/json" });
  return { object: parseExact(await response.text()), warnings: warningsOf(response) };
}

/**
 * Sends a new object, a merge patch, or the options of a deletion.
 * @type {(method: "POST" | "PATCH" | "DELETE", path: string, content: Json, parameters?: Json) => Promise<{object: Json, warnings: string[]}>}
 */
export async function change(method, path, content, parameters) {
  const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
  const response = await request(method, path, { fieldManager: "kontiki-ui", ...parameters }, { type, body: JSON.stringify(content) });
  return { object: await response.json(), warnings: warningsOf(response) };
}

/**
 * Returns the report of a revert or an undelete. Its warnings include those of admission, which come as headers.
 * @type {(path: string, parameters: Json) => Promise<Json>}
 */
export async function bringBack(path, parameters) {
  const response = await request("POST", path, { fieldManager: "kontiki-ui", ...parameters });
  const report = await response.json();
  return { ...report, warnings: [...new Set([...(report.warnings ?? []), ...warningsOf(response)])] };
}

/** @param {Response} response */
function warningsOf({ headers }) {
  // A browser reads a header as Latin-1.
  const header = new TextDecoder().decode(Uint8Array.from(headers.get("warning") ?? "", (character) => character.charCodeAt(0)));
  return [...header.matchAll(/299 \S+ "((?:[^"\\]|\\.)*)"/g)].map(([, quoted]) => quoted.replace(/\\(.)/g, "$1"));
}

/** An object, or null if it does not exist. */
export const optional = (path) => get(path).catch((error) => (error.code === 404 ? null : Promise.reject(error)));

/**
 * One page of a list or a table. Without a quorum the server sends everything, and `isCut` says that the rest was dropped.
 * @type {(path: string, parameters: {limit: number} & Json, accept?: string) => Promise<Json>}
 */
export async function page(path, parameters, accept) {
  const list = await send("GET", path, parameters, accept).catch((error) => {
    if (error.code === 410) throw new Error("This page of the list has expired. Go back to the first one.");
    if (error.code !== 503 || parameters.continue) throw error;
    return send("GET", path, { ...parameters, resourceVersion: "0" }, accept);
  });
  return { ...list, isCut: (list.rows ?? list.items ?? []).splice(parameters.limit).length > 0 };
}

/** @param {Uint8Array} bytes */
export const base64url = (bytes) => btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");

/** A WebSocket cannot have headers, so the token is one of its subprotocols. */
export function socket(target, protocol) {
  const token = base64url(new TextEncoder().encode(current().token));
  return new WebSocket(location.origin.replace("http", "ws") + target, [protocol, `base64url.bearer.authorization.k8s.io.${token}`]);
}

/** Calls `receive` with each of the Server-Sent Events of one response. `EventSource` cannot send the token. */
export async function stream(path, signal, receive) {
  const { body } = await request("GET", path, { watch: true }, { signal });
  if (!body) return;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const parts = (rest + chunk.value).split("\n\n");
    rest = parts.pop() ?? "";
    for (const part of parts) receive(JSON.parse(part.slice("data: ".length)));
  }
}

/**
 * Calls `step` until the signal ends, and not while the tab is hidden. The pause grows with the time of a step, up to
 * `secondsMax`, so that an open page does not keep a large cluster busy.
 * @param {AbortSignal} signal
 * @param {number} seconds
 * @param {() => Promise<unknown>} step
 * @param {(error: RequestError) => void} fail
 */
export async function repeat(signal, seconds, step, fail, secondsMax = 10 * seconds) {
  while (!signal.aborted) {
    const began = performance.now();
    const round = new AbortController();
    const changed = new Promise((wake) => events.addEventListener("changed", wake, { signal: round.signal }));
    if (!document.hidden) await step().catch((error) => signal.aborted || fail(error));
    const pause = Math.max(seconds * 1000, Math.min(10 * (performance.now() - began), secondsMax * 1000));
    await Promise.race([changed, new Promise((wake) => setTimeout(wake, document.hidden ? 500 : pause))]);
    round.abort();
  }
}

/** The path of an object or a list in a group version, such as "apps/v1". */
export function pathOf(groupVersion, plural, namespace, name) {
  const parts = [...(namespace ? ["namespaces", namespace] : []), plural, ...(name ? [name] : [])];
  return `/${groupVersion === "v1" ? "api" : "apis"}/${groupVersion}/${parts.map(encodeURIComponent).join("/")}`;
}

/** @type {{time: number, all: Resource[]}} */
let discovered = { time: 0, all: [] };

/** The resources that can be listed, each in its preferred version. */
export async function resources(secondsMax = 30) {
  if (Date.now() - discovered.time < secondsMax * 1000) return discovered.all;
  const roots = await Promise.all(["/api", "/apis"].map((root) => send("GET", root, {}, DISCOVERY)));
  /** @type {Map<string, Resource>} */
  const all = new Map();
  for (const { metadata: { name: group }, versions = [] } of roots.flatMap(({ items }) => items)) {
    for (const { version, resources } of versions.toReversed()) {
      for (const { resource: plural, responseKind, scope, verbs } of resources ?? []) {
        const [resource, groupVersion] = group ? [`${plural}.${group}`, `${group}/${version}`] : [plural, version];
        if (!verbs?.includes("list")) continue;
        const [namespaced, isEditable] = [scope === "Namespaced", verbs.includes("update")];
        all.set(resource, { resource, plural, groupVersion, kind: responseKind.kind, namespaced, isEditable });
      }
    }
  }
  discovered = { time: Date.now(), all: [...all.values()] };
  return discovered.all;
}

/** @param {string} name Such as "deployments.apps". */
export async function find(name) {
  const isNamed = ({ resource }) => resource === name;
  const found = (await resources()).find(isNamed) ?? (await resources(0)).find(isNamed);
  if (!found) throw Object.assign(new Error(`The server has no resource ${name}.`), { code: 404 });
  return found;
}
