// The pods of all namespaces or of one below their owners, those with a problem first. One owner opens in `workload.js`.

import * as api from "./api.js";
import { card, groups, h, link, number, quiet, SEVERITY, stateCell } from "./dom.js";
import { field, isPart, live, namespacePicker, objectLink, qualified } from "./lists.js";
import { may } from "./permissions.js";
import { pod, podState } from "./pod.js";
import { workloadState } from "./rollout.js";
import { table } from "./table.js";
import { podColumns, usageReader } from "./usage.js";
import { workload } from "./workload.js";

/** @type {[string, string][]} */
const KINDS = [
  ["Deployment", "apps/v1"], ["StatefulSet", "apps/v1"], ["DaemonSet", "apps/v1"], ["CronJob", "batch/v1"],
  ["ReplicaSet", "apps/v1"], ["Job", "batch/v1"], ["Pod", "v1"],
];
/** Number of objects that are shown below one owner. Those with a problem come first. */
const CHILDREN_MAX = 3;
const ROOTS_MAX = 15;
/** Number of objects of one kind that are read unless the user has chosen a namespace. So many pods take about 2 MB. */
const OF_KIND_MAX = 500;
const DEPTH_MAX = 4;

/** @type {View} */
export async function workloads(body, given, signal) {
  if (given.resource) return workload(body, given, signal);

  const parameters = given.pod ? { namespace: "default", ...given } : given;
  const { namespace, filter } = parameters;
  const kept = { namespace, filter };
  body.append(h("div", { class: "controls" }, h("h1", {}, "Workloads"),
    namespace && [link("overview", { namespace }, "Findings"), may("list", "pods") && link("workloads", { filter }, "All namespaces")],
    namespacePicker("workloads", kept), field("workloads", kept, "Name", { id: "filter" })));
  if (given.pod) await pod(body, parameters, signal);
  body.append(workloadList(parameters, signal));
}

/** @type {(parameters: ViewParameters, signal: AbortSignal) => HTMLElement} */
export function workloadList(parameters, signal) {
  const { namespace = "", filter } = parameters;
  const readUsage = usageReader();

  return live(signal, 5, async () => {
    const lists = await listAll(namespace);
    const objects = [...new Map(lists.flatMap(({ items }) => items).map((item) => [item.metadata.uid, item])).values()];
    // The use of many pods would take a request to every node.
    const isMeasured = !lists.some(({ kind, items, isCut }) => kind === "Pod" && (isCut || items.length > OF_KIND_MAX));
    const usage = isMeasured ? await readUsage(namespace) : new Map();
    return card(namespace ? `Namespace ${namespace}` : "All namespaces", cutNote(lists, filter), roots(withStates(objects), usage, parameters),
      !isMeasured && h("p", { class: "quiet" }, `With more than ${number(OF_KIND_MAX)} pods, only the page of a workload shows CPU and memory.`));
  });
}

/**
 * Owners come before their objects in `KINDS`, so in the reverse order each finds the states of its objects.
 * @param {Json[]} objects
 */
function withStates(objects) {
  const owned = new Map(groups(objects, ({ metadata }) => metadata.ownerReferences?.find(({ controller }) => controller)?.uid));
  for (const [kind] of KINDS.toReversed()) {
    for (const object of objects.filter((one) => one.kind === kind)) {
      const children = (owned.get(object.metadata.uid) ?? []).filter(({ state }) => state);
      object.state = kind === "Pod" ? podState(object) : workloadState(kind, object, children);
    }
  }
  return objects;
}

/**
 * The objects of each kind in a namespace, or in all. A user who may only read pods sees the pods.
 * @param {string} namespace
 */
async function listAll(namespace) {
  /** @type {(kind: [string, string], fieldSelector?: string) => Promise<{kind: string, isCut: boolean, items: Json[]}>} */
  const list = async ([kind, version], fieldSelector) => {
    const plural = `${kind.toLowerCase()}s`;
    const resource = [plural, ...version.split("/").slice(0, -1)].join(".");
    if (kind !== "Pod" && !may("list", resource, { namespace })) return { kind, isCut: false, items: [] };

    const path = api.pathOf(version, plural, namespace);
    const found = await (namespace ? api.get(path) : api.page(path, { limit: OF_KIND_MAX, fieldSelector }));
    return { kind, isCut: isPart(found), items: found.items.map((item) => ({ ...item, kind, resource })) };
  };
  const lists = await Promise.all(KINDS.map((kind) => list(kind)));
  // The pods that users look for must not depend on the place of their namespace in the alphabet.
  if (lists.at(-1)?.isCut) lists.push(await list(["Pod", "v1"], "status.phase!=Running,status.phase!=Succeeded"));
  return lists;
}

/** @type {(lists: {kind: string, isCut: boolean}[], filter?: string) => Child} */
function cutNote(lists, filter) {
  const kinds = new Set(lists.filter(({ isCut }) => isCut).map(({ kind }) => `${kind}s`));
  return kinds.size > 0 && h("p", { class: "warn" },
    `This list is incomplete: it has only the first ${number(OF_KIND_MAX)} ${[...kinds].join(", ")}`,
    kinds.has("Pods") && `, and up to ${number(OF_KIND_MAX)} pods that are pending or have failed`, ". Choose a namespace to see all of its workloads",
    filter && [", or ", link("search", { text: filter }, "search the whole cluster")], ".");
}

/** @type {(all: Json[], usage: import("./usage.js").Usage, parameters: ViewParameters) => Child} */
function roots(all, usage, parameters) {
  const objects = all.filter(({ metadata }) => metadata.name.includes(parameters.filter ?? ""));
  const known = new Set(objects.map((object) => object.metadata.uid));
  /** @param {Json} object */
  const owner = ({ metadata }) => metadata.ownerReferences?.find(({ uid }) => known.has(uid))?.uid;
  const owned = new Map(groups(objects, owner));
  /** @type {(object: Json, depth: number) => number} A failing pod moves its owners to the front. */
  const worst = ({ state, metadata }, depth) => (depth < DEPTH_MAX ? owned.get(metadata.uid) ?? [] : [])
    .reduce((rank, child) => Math.min(rank, worst(child, depth + 1)), SEVERITY[state.tone]);
  const ranks = new Map(objects.map((object) => [object, worst(object, 1)]));

  /** @type {(uid?: string) => Json[]} */
  const below = (uid) => {
    const isPast = ({ kind, spec, metadata }) => metadata.ownerReferences && kind === "ReplicaSet" && !spec.replicas && !owned.has(metadata.uid);
    const children = (owned.get(uid) ?? []).filter((child) => !isPast(child));
    // Between rollouts, the ReplicaSet only repeats its Deployment.
    const isOnly = uid && children.length === 1 && children[0].kind === "ReplicaSet";
    const shown = isOnly ? owned.get(children[0].metadata.uid) ?? [] : children;
    return shown.toSorted((one, other) => Number(ranks.get(one)) - Number(ranks.get(other)));
  };

  /** @type {(object: Json, depth: number) => Json[]} */
  const podsOf = (object, depth) => {
    if (object.kind === "Pod") return [object];
    return (depth < DEPTH_MAX ? owned.get(object.metadata.uid) ?? [] : []).flatMap((child) => podsOf(child, depth + 1));
  };

  /** @type {(object: Json, depth: number) => Json[]} Owners can form a circle, which the parameter `owner` could enter. */
  const rows = (object, depth) => {
    const own = depth < DEPTH_MAX ? below(object.metadata.uid) : [];
    return [{ ...object, depth, hidden: own.length - CHILDREN_MAX }, ...own.slice(0, CHILDREN_MAX).flatMap((child) => rows(child, depth + 1))];
  };

  /** @param {Json} row */
  const state = ({ state, metadata, hidden }) => stateCell(state,
    hidden > 0 && [" ", link("workloads", { namespace: metadata.namespace, owner: metadata.uid }, `show all ${number(hidden + CHILDREN_MAX)}`)]);

  const paging = { view: "workloads", parameters, size: ROOTS_MAX };
  return table([
    ["Name", (row) => name(row, !parameters.namespace && row.depth === 1), "long name", ({ metadata }) => qualified(metadata)],
    ["State", state, "long plain"],
    ...podColumns(usage, (row) => podsOf(row, 1)),
  ], below(parameters.owner), "No workloads were found.", { paging, expand: (object) => rows(object, 1) });
}

/** @type {(row: Json, hasNamespace: boolean) => Child} */
function name({ kind, resource, metadata, depth }, hasNamespace) {
  return h("div", { class: `depth-${depth}` }, quiet(`${kind} `), objectLink(resource, metadata, hasNamespace ? qualified(metadata) : metadata.name));
}
