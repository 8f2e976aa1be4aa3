// What the views with lists share: the choice of a namespace, pages, links to objects, and events.

import * as api from "./api.js";
import { ago, h, link, mark, number, problem, query, quiet } from "./dom.js";
import { isRefused, may, ownNamespaces } from "./permissions.js";
import { show } from "./show.js";
import { ROWS_MAX, table } from "./table.js";

/** @type {Record<string, string>} The kinds of the resources whose objects have a page in `workload.js`. */
export const WORKLOADS = {
  "deployments.apps": "Deployment", "statefulsets.apps": "StatefulSet", "daemonsets.apps": "DaemonSet", "jobs.batch": "Job", "cronjobs.batch": "CronJob",
};

/** @param {{namespace?: string, name: string}} object */
export const qualified = ({ namespace, name }) => (namespace ? `${namespace}/${name}` : name);

/**
 * A link to the view that says most about an object, or only its text for a user who may not read it.
 * @param {string} resource
 * @param {{namespace?: string, name: string}} object
 */
export function objectLink(resource, { namespace, name }, text = qualified({ namespace, name })) {
  if (isRefused(resource, { namespace, name })) return text;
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
export function namespacePicker(view, kept) {
  const options = h("datalist", { id: "namespaces" });
  const all = async () => (await api.page("/api/v1/namespaces", { limit: 500 })).items.map(({ metadata }) => metadata.name);
  // The field works without suggestions.
  (may("list", "namespaces") ? all() : ownNamespaces()).then((names) => show(options, names.map((value) => h("option", { value }))), () => {});
  return [field(view, kept, "Namespace", { id: "namespace", list: "namespaces", placeholder: may("list", "pods") && "all" }), options];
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

/** @type {(list: Json, after?: string) => boolean} Whether a list from the server lacks objects. `after` is the token of its request. */
export const isPart = ({ metadata, isCut }, after) => isCut || !!metadata?.continue || !!after;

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
export async function eventsOf({ kind, metadata: { namespace, name, uid } }) {
  if (!may("list", "events", { namespace })) return null;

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
