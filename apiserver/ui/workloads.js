// The pods of all namespaces or of one below their owners, those with a problem first.

import * as api from "./api.js";
import { card, groups, h, link, mark, number, quiet } from "./dom.js";
import { field, live, namespacePicker, objectLink, paged, qualified, scope, scopeNote } from "./lists.js";
import { pod, podState } from "./pod.js";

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
const ORDER = { bad: 0, warn: 1, good: 2, quiet: 3 };

/** @type {View} */
export async function workloads(body, given, signal) {
  const parameters = given.pod ? { namespace: "default", ...given } : given;
  const { namespace, filter } = parameters;
  const kept = { namespace, filter };
  body.append(h("div", { class: "controls" }, h("h1", {}, "Workloads"), namespace && link("workloads", { filter }, "All namespaces"),
    namespacePicker("workloads", kept), field("workloads", kept, "Name", { id: "filter" })));
  if (given.pod) await pod(body, parameters, signal);
  const visible = await scope("pods", namespace);
  if (!visible.namespaces.length) {
    return body.append(h("section", {}, "No namespace was found in which you may list pods. Enter a namespace, or ask for the role view in one."));
  }
  const single = visible.namespaces.length === 1 && visible.namespaces[0];
  body.append(live(signal, 5, async () => {
    const lists = (await Promise.all(visible.namespaces.map((one) => listAll(one, !!namespace)))).flat();
    const objects = [...new Map(lists.flatMap(({ items }) => items).map((item) => [item.metadata.uid, item])).values()];
    return card(single ? `Namespace ${single}` : visible.isRestricted ? "Your namespaces" : "All namespaces",
      scopeNote("workloads", "pods", visible), cutNote(lists, filter), roots(objects, parameters, !single));
  }));
}

/**
 * The objects of each kind in a namespace, or in all. A user who may only read pods sees the pods.
 * @param {string} namespace
 * @param {boolean} isWhole
 */
async function listAll(namespace, isWhole) {
  /** @type {(kind: [string, string], fieldSelector?: string) => Promise<{kind: string, isCut: boolean, items: Json[]}>} */
  const list = async ([kind, version], fieldSelector) => {
    const plural = `${kind.toLowerCase()}s`;
    const path = api.pathOf(version, plural, namespace);
    const { items, metadata, isCut } = await (isWhole ? api.get(path) : api.page(path, { limit: OF_KIND_MAX, fieldSelector })).catch((error) => {
      if (error.code === 403 && kind !== "Pod") return /** @type {Json} */ ({ items: [] });
      throw error;
    });
    const resource = [plural, ...version.split("/").slice(0, -1)].join(".");
    const stated = items.map((item) => ({ ...item, kind, resource, state: kind === "Pod" ? podState(item) : ownerState(kind, item) }));
    return { kind, isCut: isCut || !!metadata?.continue, items: stated };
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

/** @type {(all: Json[], parameters: ViewParameters, hasNamespaces: boolean) => Child} */
function roots(all, parameters, hasNamespaces) {
  const objects = all.filter(({ metadata }) => metadata.name.includes(parameters.filter ?? ""));
  const known = new Set(objects.map((object) => object.metadata.uid));
  /** @param {Json} object */
  const owner = ({ metadata }) => metadata.ownerReferences?.find(({ uid }) => known.has(uid))?.uid;
  const owned = new Map(groups(objects, owner));
  /** @type {(object: Json, depth: number) => number} A failing pod moves its owners to the front. */
  const worst = ({ state, metadata }, depth) => (depth < DEPTH_MAX ? owned.get(metadata.uid) ?? [] : [])
    .reduce((rank, child) => Math.min(rank, worst(child, depth + 1)), ORDER[state.tone]);
  const ranks = new Map(objects.map((object) => [object, worst(object, 1)]));
  const below = (uid) => {
    const isPast = ({ kind, spec, metadata }) => metadata.ownerReferences && kind === "ReplicaSet" && !spec.replicas && !owned.has(metadata.uid);
    return (owned.get(uid) ?? []).filter((child) => !isPast(child)).sort((one, other) => Number(ranks.get(one)) - Number(ranks.get(other)));
  };
  // Owners can form a circle, which the parameter `owner` could enter.
  const level = (children, depth, more) => children.length > 0 && h("ul", { class: "tree" }, children.map((child) => {
    const own = depth < DEPTH_MAX ? below(child.metadata.uid) : [];
    const rest = own.length > CHILDREN_MAX &&
      link("workloads", { namespace: child.metadata.namespace, owner: child.metadata.uid }, `and ${number(own.length - CHILDREN_MAX)} more`);
    return h("li", {}, line(child, hasNamespaces && depth === 1), level(own.slice(0, CHILDREN_MAX), depth + 1, rest));
  }), more && h("li", {}, more));
  const [shown, pager] = paged("workloads", parameters, below(parameters.owner), "page", ROOTS_MAX);
  return [level(shown, 1) || h("p", { class: "quiet" }, "No workloads were found."), pager];
}

/** @type {(object: Json, hasNamespace: boolean) => Child} */
function line({ kind, resource, metadata, spec, state }, hasNamespace) {
  return [
    quiet(`${kind} `), objectLink(resource, metadata, hasNamespace ? qualified(metadata) : metadata.name), " ",
    mark(state.tone, state.text), kind === "Pod" && spec.nodeName && ORDER[state.tone] < ORDER.good && quiet(` on ${spec.nodeName}`),
    state.why && h("p", { class: "quiet" }, state.why),
  ];
}

/** @type {(kind: string, owner: Json) => {tone: Tone, text: string, why?: string}} */
function ownerState(kind, { spec, status = {} }) {
  if (kind === "CronJob") return { tone: "quiet", text: spec.suspend ? "suspended" : spec.schedule };
  const holds = (type, value) => status.conditions?.find((found) => found.type === type && found.status === value);
  const failure = holds("ReplicaFailure", "True") ?? holds("Failed", "True") ?? holds("Progressing", "False");
  if (failure) return { tone: "bad", text: failure.reason, why: failure.message };
  if (kind === "Job") return holds("Complete", "True") ? { tone: "quiet", text: "complete" } : { tone: "good", text: "running" };
  const [ready = 0, wanted = 0] =
    kind === "DaemonSet" ? [status.numberReady, status.desiredNumberScheduled] : [status.readyReplicas, spec.replicas];
  return { tone: ready >= wanted ? "good" : ready > 0 ? "warn" : "bad", text: `${ready} of ${wanted} ready` };
}
