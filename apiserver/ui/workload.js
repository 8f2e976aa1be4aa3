// One workload: its state, its rollout, its pods with their logs, its failures, its peak usage, its recent changes and its
// events, with the buttons that repair it.

import * as api from "./api.js";
import { changesCard } from "./changes.js";
import { withEditHint } from "./confirm.js";
import { age, card, code, counted, h, link, mark, number, quiet, SEVERITY, stateCell, tile } from "./dom.js";
import { evidenceCard, peaksCard, readEvidence } from "./evidence.js";
import { eventsOf, eventTable, isPart, live, objectLink, qualified, WORKLOADS } from "./lists.js";
import { logCard } from "./log.js";
import { may } from "./permissions.js";
import { podState } from "./pod.js";
import { deleteButton, restartButton, runButton, scaleButton } from "./repairs.js";
import { newestFirst, podCounts, workloadState } from "./rollout.js";
import { table } from "./table.js";
import { podColumns, usageReader } from "./usage.js";

/** Number of pods that are read. Beyond it, only those that are pending or have failed are added. */
const PODS_MAX = 500;
const PAGE_PODS = 10;
const REVISIONS_MAX = 3;
/** Number of the newest Jobs of a CronJob whose pods are read. */
const JOBS_MAX = 10;
const REVISION = "deployment.kubernetes.io/revision";

/** @type {View} */
export async function workload(body, parameters, signal) {
  const { resource = "", namespace = "default", name = "" } = parameters;
  if (!Object.hasOwn(WORKLOADS, resource)) return body.append(h("p", {}, `The resource ${resource} has no workloads.`));

  const target = { resource, namespace, name };
  const [plural, group] = resource.split(".");
  const path = api.pathOf(`${group}/v1`, plural, namespace, name);
  const readUsage = usageReader();

  body.append(
    h("div", { class: "controls" }, h("h1", {}, `${WORKLOADS[resource]} ${qualified(target)}`),
      link("objects", target, "Manifest"), link("timeline", target, "History"), link("workloads", { namespace }, "All workloads")),
    live(signal, 3, async () => {
      const found = await read(path);
      if (!found) return h("p", {}, "This workload does not exist. If it was deleted, its history can bring it back.");

      const { object, owned, pods, isCut } = found;
      const isCronJob = object.kind === "CronJob";
      const usage = isCut || isCronJob ? new Map() : await readUsage(namespace, selectorOf(object.spec.selector));
      return [stateCard(path, resource, found), isCronJob ? jobsCard(owned, parameters) : podsCard(pods, isCut, usage, parameters)];
    }),
    live(signal, 10, async () => {
      const [report, object] = await Promise.all([readEvidence(path), api.optional(path)]);
      const usage = object?.spec.selector ? await readUsage(namespace, selectorOf(object.spec.selector)) : new Map();
      return [evidenceCard(report, namespace, "workloads", parameters), object && peaksCard(report, templateOf(object).spec, usage)];
    }),
    logCard({ ...parameters, namespace }, signal, async () => (await read(path))?.pods ?? []),
    live(signal, 15, () => changesCard(path, target)),
    live(signal, 10, async () => {
      const object = await api.optional(path);
      return object && card("Events", eventTable(await eventsOf(object)));
    }));
}

/**
 * @typedef {object} WorkloadParts
 * @property {Json} object
 * @property {Json[] | null} owned The ReplicaSets of a Deployment or the Jobs of a CronJob; null if the user may not list them.
 * @property {Json[] | null} pods
 * @property {boolean} isCut
 */

/** @type {(path: string) => Promise<WorkloadParts | null>} */
async function read(path) {
  const object = await api.optional(path);
  if (!object) return null;

  if (object.kind !== "CronJob") {
    const labelSelector = selectorOf(object.spec.selector);
    const owned = object.kind === "Deployment" ? await ownedBy(object, "replicasets.apps", labelSelector) : [];
    return { object, owned, ...await podsOf(object, owned, labelSelector) };
  }

  const jobs = await ownedBy(object, "jobs.batch");
  if (!jobs?.length) return { object, owned: jobs, pods: [], isCut: false };

  const newest = newestFirst(jobs);
  const uids = newest.slice(0, JOBS_MAX).map(({ metadata }) => metadata.uid);
  const { pods, isCut } = await podsOf(object, jobs, `batch.kubernetes.io/controller-uid in (${uids})`);
  const owned = newest.map((job) => ({ ...job, state: workloadState("Job", job, pods?.filter((pod) => isOwner(job, pod))) }));
  return { object, owned, pods: pods && newestFirst(pods), isCut };
}

/** @type {(owner: Json, object: Json) => boolean} */
const isOwner = (owner, { metadata }) => metadata.ownerReferences?.some(({ uid }) => uid === owner.metadata.uid);

/** @param {Json} workload */
const templateOf = (workload) => (workload.spec.jobTemplate ?? workload).spec.template;

/** @param {Json} selector */
function selectorOf({ matchLabels = {}, matchExpressions = [] }) {
  const expression = ({ key, operator, values }) =>
    (operator === "Exists" ? key : operator === "DoesNotExist" ? `!${key}` : `${key} ${operator.toLowerCase()} (${values})`);
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...matchExpressions.map(expression)].join(",");
}

/**
 * Returns null if the user may not list the resource.
 * @type {(owner: Json, resource: string, labelSelector?: string) => Promise<Json[] | null>}
 */
async function ownedBy(owner, resource, labelSelector) {
  const { namespace } = owner.metadata;
  if (!may("list", resource, { namespace })) return null;

  const [plural, group] = resource.split(".");
  const { items } = await api.get(api.pathOf(`${group}/v1`, plural, namespace), { labelSelector });
  return items.filter((item) => isOwner(owner, item));
}

/**
 * The pods with their states, those with a problem first; null if the user may not list them.
 * @type {(workload: Json, owned: Json[] | null, labelSelector: string) => Promise<{pods: Json[] | null, isCut: boolean}>}
 */
async function podsOf(workload, owned, labelSelector) {
  const { namespace } = workload.metadata;
  if (!may("list", "pods", { namespace })) return { pods: null, isCut: false };

  /** @param {string} [fieldSelector] */
  const list = (fieldSelector) => api.page(api.pathOf("v1", "pods", namespace), { labelSelector, fieldSelector, limit: PODS_MAX });
  const first = await list();
  const isCut = isPart(first);
  const failed = isCut ? (await list("status.phase!=Running,status.phase!=Succeeded")).items : [];
  const selected = new Map([...first.items, ...failed].map((pod) => [pod.metadata.uid, pod]));

  // The selectors of two workloads can overlap.
  const owners = new Set([workload, ...(owned ?? [])].map(({ metadata }) => metadata.uid));
  const isOwned = ({ metadata }) => metadata.ownerReferences?.some(({ uid, kind }) => owners.has(uid) || (!owned && kind === "ReplicaSet"));
  const pods = [...selected.values()].filter(isOwned).map((pod) => ({ ...pod, state: podState(pod) }));
  return { pods: pods.sort((one, other) => SEVERITY[one.state.tone] - SEVERITY[other.state.tone]), isCut };
}

/** @type {(path: string, resource: string, parts: WorkloadParts) => Child} */
function stateCard(path, resource, { object: workload, owned, pods }) {
  const { kind, metadata, spec } = workload;
  const state = workloadState(kind, workload, (kind === "CronJob" ? owned : pods) ?? []);
  const counts = !kind.endsWith("Job") && podCounts(kind, workload);
  const failing = pods?.find((pod) => pod.state.tone === "bad");
  const isHeldUp = counts && counts.outdated > 0 && failing;

  const buttons = withEditHint(counts && restartButton(path, resource, workload), "replicas" in spec && scaleButton(path, resource, workload),
    kind === "CronJob" && runButton(path, workload));
  const tiles = counts && h("div", { class: "tiles" },
    tile("Ready", `${counts.ready} of ${counts.wanted}`, null, counts.ready < counts.wanted && "warn"),
    tile("Left to replace", counted(counts.outdated, "pod"), null, counts.outdated > 0 && "warn"),
    tile("Strategy", (spec.strategy ?? spec.updateStrategy).type),
    tile("Age", age(metadata.creationTimestamp)));

  return h("section", {},
    h("div", { class: "controls head" }, h("h2", { id: "state" }, mark(isHeldUp ? "bad" : state.tone, state.text)), buttons),
    h("p", {}, state.why),
    isHeldUp && h("p", {}, "The rollout waits for the pod ", objectLink("pods", failing.metadata, failing.metadata.name), `: ${failing.state.text}.`),
    tiles,
    kind === "Deployment" && owned?.length ? revisions(owned) : h("p", {}, "Images", images(templateOf(workload))));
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
  return card("Pods",
    isCut && h("p", { class: "warn" }, `This list has only the first ${number(PODS_MAX)} pods, and those that are pending or have failed.`),
    table([
      ["Name", ({ metadata }) => objectLink("pods", metadata, metadata.name), "long name"],
      ["State", ({ state }) => stateCell(state), "long plain"],
      ...podColumns(usage, (pod) => [pod]),
      !!pods?.some(({ metadata }) => may("delete", "pods", metadata)) && ["Repair", deleteButton, "buttons"],
    ], pods ?? [], pods ? "It has no pods." : "You may not list its pods.", { paging: { view: "workloads", parameters, size: PAGE_PODS } }));
}

/** @type {(jobs: Json[] | null, parameters: ViewParameters) => Child} */
function jobsCard(jobs, parameters) {
  return card("Jobs", table([
    ["Name", ({ metadata }) => objectLink("jobs.batch", metadata, metadata.name), "long name"],
    ["State", ({ state }) => stateCell(state), "long plain"],
    ["Age", ({ metadata }) => age(metadata.creationTimestamp), "number"],
  ], jobs ?? [], jobs ? "It has no jobs." : "You may not list its jobs.", { paging: { view: "workloads", parameters, size: PAGE_PODS } }));
}
