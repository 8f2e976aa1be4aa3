// One workload: its state, its rollout, its pods, its recent changes and its events, with the buttons that repair it.

import * as api from "./api.js";
import { changesCard } from "./changes.js";
import { editHint } from "./confirm.js";
import { age, card, code, counted, h, link, mark, number, quiet, SEVERITY, stateCell, table, tile } from "./dom.js";
import { eventsOf, eventTable, live, objectLink, paged, qualified, WORKLOADS } from "./lists.js";
import { podState } from "./pod.js";
import { deleteButton, restartButton, scaleButton } from "./repairs.js";
import { podCounts, workloadState } from "./rollout.js";
import { podColumns, usageReader } from "./usage.js";

/** Number of pods that are read. Beyond it, only those that are pending or have failed are added. */
const PODS_MAX = 500;
const PAGE_PODS = 10;
const REVISIONS_MAX = 3;
const REVISION = "deployment.kubernetes.io/revision";

/** @type {View} */
export async function workload(body, parameters, signal) {
  const { resource = "", namespace = "default", name = "" } = parameters;
  if (!Object.hasOwn(WORKLOADS, resource)) throw new Error(`The resource ${resource} has no workloads.`);

  const target = { resource, namespace, name };
  const [plural, group] = resource.split(".");
  const path = api.pathOf(`${group}/v1`, plural, namespace, name);
  const readUsage = usageReader();

  body.append(
    h("div", { class: "controls" }, h("h1", {}, `${WORKLOADS[resource]} ${qualified(target)}`),
      link("objects", target, "Manifest"), link("timeline", target, "History"), link("workloads", { namespace }, "All workloads")),
    live(signal, 3, async () => {
      const object = await api.optional(path);
      if (!object) return h("p", {}, "This workload does not exist. If it was deleted, its history can bring it back.");
      if (object.kind === "CronJob") return [stateCard(path, object, []), await jobsCard(object, parameters)];

      const labelSelector = selectorOf(object.spec.selector);
      const replicaSets = object.kind === "Deployment" ? await ownedBy(object, "apps/v1", "replicasets", labelSelector) : [];
      const { pods, isCut } = await podsOf(object, replicaSets, labelSelector);
      const usage = isCut ? new Map() : await readUsage(namespace, labelSelector);
      return [stateCard(path, object, pods, replicaSets), podsCard(pods, isCut, usage, parameters)];
    }),
    live(signal, 15, () => changesCard(path, target)),
    live(signal, 10, async () => {
      const object = await api.optional(path);
      return object && card("Events", eventTable(await eventsOf(object)));
    }));
}

/** @param {Json} selector */
function selectorOf({ matchLabels = {}, matchExpressions = [] }) {
  const expression = ({ key, operator, values }) =>
    (operator === "Exists" ? key : operator === "DoesNotExist" ? `!${key}` : `${key} ${operator.toLowerCase()} (${values})`);
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...matchExpressions.map(expression)].join(",");
}

/**
 * Returns null if the user may not list the resource.
 * @type {(owner: Json, groupVersion: string, plural: string, labelSelector?: string) => Promise<Json[] | null>}
 */
function ownedBy({ metadata }, groupVersion, plural, labelSelector) {
  return api.get(api.pathOf(groupVersion, plural, metadata.namespace), { labelSelector }).then(
    ({ items }) => items.filter((item) => item.metadata.ownerReferences?.some(({ uid }) => uid === metadata.uid)),
    (error) => (error.code === 403 ? null : Promise.reject(error)));
}

/**
 * The pods with their states, those with a problem first; null if the user may not list them.
 * @type {(workload: Json, replicaSets: Json[] | null, labelSelector: string) => Promise<{pods: Json[] | null, isCut: boolean}>}
 */
async function podsOf(workload, replicaSets, labelSelector) {
  /** @param {string} [fieldSelector] */
  const list = (fieldSelector) => api.page(api.pathOf("v1", "pods", workload.metadata.namespace), { labelSelector, fieldSelector, limit: PODS_MAX });
  const first = await list().catch((error) => (error.code === 403 ? null : Promise.reject(error)));
  if (!first) return { pods: null, isCut: false };

  const isCut = first.isCut || !!first.metadata.continue;
  const failed = isCut ? (await list("status.phase!=Running,status.phase!=Succeeded")).items : [];
  const selected = new Map([...first.items, ...failed].map((pod) => [pod.metadata.uid, pod]));

  // The selectors of two workloads can overlap.
  const owners = new Set([workload, ...(replicaSets ?? [])].map(({ metadata }) => metadata.uid));
  const isOwned = ({ metadata }) => metadata.ownerReferences?.some(({ uid, kind }) => owners.has(uid) || (!replicaSets && kind === "ReplicaSet"));
  const pods = [...selected.values()].filter(isOwned).map((pod) => ({ ...pod, state: podState(pod) }));
  return { pods: pods.sort((one, other) => SEVERITY[one.state.tone] - SEVERITY[other.state.tone]), isCut };
}

/** @type {(path: string, workload: Json, pods: Json[] | null, replicaSets?: Json[] | null) => Child} */
function stateCard(path, workload, pods, replicaSets) {
  const { kind, metadata, spec } = workload;
  const state = workloadState(kind, workload);
  const counts = !kind.endsWith("Job") && podCounts(kind, workload);
  const failing = pods?.find((pod) => pod.state.tone === "bad");
  const isHeldUp = counts && counts.outdated > 0 && failing;

  const buttons = [counts && restartButton(path, workload), "replicas" in spec && scaleButton(path, workload)];
  const tiles = counts && h("div", { class: "tiles" },
    tile("Ready", `${counts.ready} of ${counts.wanted}`, null, counts.ready < counts.wanted && "warn"),
    tile("Left to replace", counted(counts.outdated, "pod"), null, counts.outdated > 0 && "warn"),
    tile("Strategy", (spec.strategy ?? spec.updateStrategy).type),
    tile("Age", age(metadata.creationTimestamp)));

  return h("section", {},
    h("div", { class: "controls head" }, h("h2", { id: "state" }, mark(isHeldUp ? "bad" : state.tone, state.text)), editHint(), buttons),
    h("p", {}, state.why),
    isHeldUp && h("p", {}, "The rollout waits for the pod ", objectLink("pods", failing.metadata, failing.metadata.name), `: ${failing.state.text}.`),
    tiles,
    replicaSets?.length ? revisions(replicaSets) : h("p", {}, "Images", images((spec.jobTemplate ?? workload).spec.template)));
}

/** @param {Json} template */
const images = ({ spec }) => spec.containers.map(({ image }) => [" ", code(image)]);

/** @param {Json[]} replicaSets */
function revisions(replicaSets) {
  /** @param {Json} replicaSet */
  const numberOf = ({ metadata }) => Number(metadata.annotations?.[REVISION] ?? 0);
  const newest = replicaSets.toSorted((one, other) => numberOf(other) - numberOf(one));

  /** @param {Json} replicaSet */
  const state = (replicaSet) => {
    const { tone, text } = workloadState("ReplicaSet", replicaSet);
    return replicaSet.spec.replicas ? mark(tone, text) : quiet("no pods");
  };

  return [h("h3", {}, "Rollout"), table([
    ["Revision", (row) => objectLink("replicasets.apps", row.metadata, number(numberOf(row))), "titled"],
    ["Pods", state],
    ["Age", ({ metadata }) => age(metadata.creationTimestamp), "number"],
    ["Images", ({ spec }) => images(spec.template), "long wide plain"],
  ], newest.filter((row, index) => index < REVISIONS_MAX || row.spec.replicas))];
}

/** @type {(pods: Json[] | null, isCut: boolean, usage: import("./usage.js").Usage, parameters: ViewParameters) => Child} */
function podsCard(pods, isCut, usage, parameters) {
  const [shown, pager] = paged("workloads", parameters, pods ?? [], "page", PAGE_PODS);

  return card("Pods",
    isCut && h("p", { class: "warn" }, `This list has only the first ${number(PODS_MAX)} pods, and those that are pending or have failed.`),
    table([
      ["Name", ({ metadata }) => objectLink("pods", metadata, metadata.name), "long name"],
      ["State", ({ state }) => stateCell(state), "long plain"],
      ...podColumns(usage, (pod) => [pod]),
      ["Repair", deleteButton],
    ], shown, pods ? "It has no pods." : "You may not list its pods."), pager);
}

/** @type {(cronJob: Json, parameters: ViewParameters) => Promise<Child>} */
async function jobsCard(cronJob, parameters) {
  const jobs = await ownedBy(cronJob, "batch/v1", "jobs");
  const newest = (jobs ?? []).toSorted((one, other) => other.metadata.creationTimestamp.localeCompare(one.metadata.creationTimestamp));
  const [shown, pager] = paged("workloads", parameters, newest.map((job) => ({ ...job, state: workloadState("Job", job) })), "page", PAGE_PODS);

  return card("Jobs", table([
    ["Name", ({ metadata }) => objectLink("jobs.batch", metadata, metadata.name), "long name"],
    ["State", ({ state }) => stateCell(state), "long plain"],
    ["Age", ({ metadata }) => age(metadata.creationTimestamp), "number"],
  ], shown, jobs ? "It has no jobs." : "You may not list its jobs."), pager);
}
