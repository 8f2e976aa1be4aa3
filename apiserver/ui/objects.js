// The objects of any resource, with the columns that kubectl shows, and the manifest of one object.

import * as api from "./api.js";
import { card, h, link, query } from "./dom.js";
import { editor } from "./editor.js";
import { eventsOf, eventTable, field, isPart, live, namespacePicker, objectLink, qualified, serverPager } from "./lists.js";
import { manifestLines } from "./manifest.js";
import { may } from "./permissions.js";
import { isSorted, ROWS_MAX, table } from "./table.js";

const TABLE = "application/json;as=Table;g=meta.k8s.io;v=v1,application/json";
/** The server cannot sort, so the page reads this many objects of a sorted table. */
const SORTED_MAX = 2000;

/** @type {View} */
export async function objects(body, parameters, signal) {
  const { resource = "pods", namespace, name, labels } = parameters;
  const chosen = await api.find(resource);
  if (name && parameters.edit) return editor(body, chosen, { resource, namespace, name });
  if (name) return body.append(live(signal, 10, () => manifest(chosen, { resource, namespace, name })));
  const kept = { resource, namespace, labels };
  /** @param {Resource} one */
  const isOffered = (one) => one.resource === resource || may("list", one.resource, { namespace: one.namespaced ? namespace : "" });
  const all = (await api.resources()).filter(isOffered).sort((one, other) => one.resource.localeCompare(other.resource));
  const kinds = h("select", { id: "resource" }, all.map((one) => h("option", { selected: one.resource === resource }, one.resource)));
  kinds.onchange = () => (location.hash = `objects?${query({ ...kept, resource: kinds.value })}`);
  body.append(
    h("div", { class: "controls" }, h("h1", {}, "Objects"), h("label", {}, "Resource ", kinds),
      chosen.namespaced && namespacePicker("objects", kept), field("objects", kept, "Labels", { id: "labels", placeholder: "app=web" })),
    live(signal, 5, async () => h("section", {}, await objectTable("objects", parameters, chosen, { labelSelector: labels }))));
}

/**
 * One page of objects.
 * @param {string} view
 * @param {ViewParameters} parameters
 * @param {Resource} resource
 * @param {ViewParameters} selectors
 */
export async function objectTable(view, parameters, { resource, groupVersion, plural, namespaced }, selectors) {
  const path = api.pathOf(groupVersion, plural, namespaced ? parameters.namespace : "");
  const isWhole = isSorted(resource);
  const after = isWhole ? undefined : parameters.after;
  const list = await api.page(path, { ...selectors, limit: isWhole ? SORTED_MAX : ROWS_MAX, continue: after }, TABLE);
  // An aggregated server need not offer tables.
  const rows = list.rows ?? list.items?.map((object) => ({ object })) ?? [];
  /** @type {Column[]} */
  const columns = [["Name", ({ object }) => objectLink(resource, object.metadata), "long"]];
  for (const [at, { name, priority, format }] of (list.columnDefinitions ?? []).entries()) {
    const text = ({ cells }) => String(cells[at] ?? "");
    if (!priority && format !== "name") columns.push([name, text, rows.some((row) => text(row).length > 24) ? "long titled" : "titled"]);
  }
  const options = { id: resource, isPart: isPart(list, after), paging: { view, parameters } };
  return [table(columns, rows, `No ${plural} were found.`, options), !isWhole && serverPager(view, parameters, list)];
}

/**
 * @param {Resource} resource
 * @param {ObjectName} target
 */
async function manifest({ groupVersion, plural, kind, isEditable }, target) {
  const { resource, namespace, name } = target;
  const head = h("div", { class: "controls" }, h("h1", {}, `${kind} ${qualified(target)}`),
    link("objects", { resource, namespace }, `All ${plural}`), link("timeline", target, "History"));
  const object = await api.exact(api.pathOf(groupVersion, plural, namespace, name), { resourceVersion: "0" })
    .catch((error) => (error.code === 404 ? null : Promise.reject(error)));
  if (!object) return [head, h("p", {}, "This object does not exist. If it was deleted, its history can bring it back.")];
  if (isEditable && may("update", resource, target)) head.append(link("objects", { ...target, edit: true }, "Edit manifest"));
  const text = h("pre", { class: "wrap tall", tabindex: 0 }, manifestLines(object).join("\n"));
  return [head, card("Manifest", text), card("Events", eventTable(await eventsOf(object)))];
}
