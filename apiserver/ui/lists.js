// What the views with lists share: the choice of a namespace, pages, links to objects, and events.

import * as api from "./api.js";
import { ago, h, link, mark, number, problem, query, quiet, show, table } from "./dom.js";

export const ROWS_MAX = 25;
/** Number of namespaces that a view reads one by one for a user who may not list a resource in all. */
const NAMESPACES_MAX = 10;

/** @type {Record<string, string>} The kinds of the resources whose objects have a page in `workload.js`. */
export const WORKLOADS = {
  "deployments.apps": "Deployment", "statefulsets.apps": "StatefulSet", "daemonsets.apps": "DaemonSet", "jobs.batch": "Job", "cronjobs.batch": "CronJob",
};

/** @param {{namespace?: string, name: string}} object */
export const qualified = ({ namespace, name }) => (namespace ? `${namespace}/${name}` : name);

/**
 * A link to the view that says most about an object.
 * @param {string} resource
 * @param {{namespace?: string, name: string}} object
 */
export function objectLink(resource, { namespace, name }, text = qualified({ namespace, name })) {
  if (resource === "pods") return link("workloads", { namespace, pod: name }, text);
  if (Object.hasOwn(WORKLOADS, resource)) return link("workloads", { resource, namespace, name }, text);
  return resource === "nodes" ? link("nodes", { name }, text) : link("objects", { resource, namespace, name }, text);
}

/**
 * A text field that opens a view with its value as the parameter `id`.
 * @param {string} view
 * @param {ViewParameters} kept
 * @param {string} label
 * @param {{id: string} & Json} attributes
 */
export function field(view, kept, label, attributes) {
  const input = h("input", { type: "text", size: 14, value: kept[attributes.id], ...attributes });
  input.onchange = () => (location.hash = `${view}?${query({ ...kept, [attributes.id]: input.value.trim() })}`);
  return h("label", {}, `${label} `, input);
}

/**
 * A field for the namespace that suggests those which the user may list.
 * @param {string} view
 * @param {ViewParameters} kept
 */
export function namespacePicker(view, kept, placeholder = "all") {
  const options = h("datalist", { id: "namespaces" });
  api.page("/api/v1/namespaces", { limit: 500 })
    .then(({ items }) => items.map(({ metadata }) => metadata.name), async () => (await permitted("pods")).names)
    .then((names) => show(options, names.map((value) => h("option", { value }))), () => {});
  return [field(view, kept, "Namespace", { id: "namespace", list: "namespaces", placeholder }), options];
}

/** @param {string} resource */
const permitted = (resource) => api.get("/kontiki/v1/namespaces", { resource });

/**
 * Where a view lists a resource of the core group: in the chosen namespace, in all, or in those that the user may list.
 * @param {string} resource
 * @param {string} [namespace]
 * @returns {Promise<Scope>}
 */
export async function scope(resource, namespace) {
  const isRefused = !namespace && await api.page(api.pathOf("v1", resource), { limit: 1, fieldSelector: "metadata.name=-" })
    .then(() => false, (error) => error.code === 403);
  if (!isRefused) return { namespaces: [namespace ?? ""], isRestricted: false, others: [] };
  const { names } = await permitted(resource);
  return { namespaces: names.slice(0, NAMESPACES_MAX), isRestricted: true, others: names.slice(NAMESPACES_MAX) };
}

/** @type {(view: string, noun: string, visible: Scope) => Child} */
export function scopeNote(view, noun, { namespaces, isRestricted, others }) {
  return isRestricted && h("p", { class: "quiet" }, `You may not list ${noun} in all namespaces. This view shows ${namespaces.join(", ")}.`,
    others.length > 0 && [" You can also open", others.slice(0, ROWS_MAX).map((namespace) => [" ", link(view, { namespace }, namespace)]),
      others.length > ROWS_MAX && " and others", "."]);
}

/**
 * An element whose content is read again and again.
 * @param {AbortSignal} signal
 * @param {number} seconds
 * @param {() => Promise<Child>} read
 */
export function live(signal, seconds, read) {
  const box = h("div", { class: "stack" }, quiet("Loading…"));
  api.repeat(signal, seconds, async () => show(box, await read()), (error) => show(box, problem(error)));
  return box;
}

/**
 * The links below a page that the server has cut. The parameter `key` holds its token.
 * @param {string} view
 * @param {ViewParameters} parameters
 * @param {Json} list
 */
export function serverPager(view, parameters, { metadata, isCut }, key = "after") {
  return h("p", { class: "controls" },
    parameters[key] && link(view, { ...parameters, [key]: "" }, "First page"),
    metadata.continue && link(view, { ...parameters, [key]: metadata.continue }, "Next page"),
    metadata.remainingItemCount > 0 && quiet(`${number(metadata.remainingItemCount)} more`),
    isCut && quiet("The server offers no further pages at present."));
}

/**
 * One page of rows that the browser has, and the links to the others. The parameter `key` holds its number.
 * @template T
 * @param {string} view
 * @param {ViewParameters} parameters
 * @param {T[]} rows
 * @returns {[T[], Child]}
 */
export function paged(view, parameters, rows, key = "page", size = ROWS_MAX) {
  const last = Math.ceil(rows.length / size);
  const page = Math.max(1, Math.min(last, parseInt(parameters[key] ?? "") || 1));
  return [rows.slice((page - 1) * size, page * size), last > 1 && h("p", { class: "controls" },
    quiet(`Page ${page} of ${number(last)}`),
    page > 1 && link(view, { ...parameters, [key]: page - 1 }, "Previous page"),
    page < last && link(view, { ...parameters, [key]: page + 1 }, "Next page"))];
}

/**
 * The time at which an event last occurred.
 * @param {Json} event
 * @returns {string}
 */
export const timeOf = (event) => event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;

/**
 * The events of an object, the newest first; null if they cannot be read.
 * @param {Json} object
 * @returns {Promise<Json[] | null>}
 */
export function eventsOf({ kind, metadata: { namespace, name, uid } }) {
  // A node agent does not put the uid of its node into events.
  const fieldSelector = kind === "Node" ? `involvedObject.kind=Node,involvedObject.name=${name}` : `involvedObject.uid=${uid}`;
  return api.get(api.pathOf("v1", "events", namespace ?? "default"), { fieldSelector })
    .then(({ items }) => items.sort((one, other) => timeOf(other).localeCompare(timeOf(one))), () => null);
}

/** @param {Json[] | null} events */
export function eventTable(events) {
  return table([
    ["Last seen", (event) => ago(timeOf(event))],
    ["Reason", (event) => mark(event.type === "Warning" ? "warn" : "quiet", event.reason)],
    ["Message", (event) => event.message, "long wide"],
  ], events?.slice(0, ROWS_MAX) ?? [], events ? "There are no recent events." : "The events cannot be read.");
}
