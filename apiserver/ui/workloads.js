// The pods of a namespace below their owners, and why a pod is not running.

import * as api from "./api.js";
import { card, groups, h, link, mark, number, problem, quiet, table } from "./dom.js";
import { eventsOf, eventTable, field, live, namespacePicker, objectLink, paged } from "./lists.js";
import { reasons } from "./scheduling.js";

/** @type {[string, string][]} */
const KINDS = [
  ["Deployment", "apps/v1"], ["StatefulSet", "apps/v1"], ["DaemonSet", "apps/v1"], ["CronJob", "batch/v1"],
  ["ReplicaSet", "apps/v1"], ["Job", "batch/v1"], ["Pod", "v1"],
];
/** Number of objects that are shown below one owner. Those with a problem come first. */
const CHILDREN_MAX = 3;
const ROOTS_MAX = 15;
const DEPTH_MAX = 4;
const ORDER = { bad: 0, warn: 1, good: 2, quiet: 3 };

/** @type {View} */
export async function workloads(body, given, signal) {
  const parameters = { namespace: "default", ...given };
  const kept = { namespace: parameters.namespace, filter: given.filter };
  const tree = live(signal, 5, async () => card(`Namespace ${kept.namespace}`, roots(await listAll(kept.namespace), parameters)));
  body.append(
    h("div", { class: "controls" }, h("h1", {}, "Workloads"), namespacePicker("workloads", kept, "default"), field("workloads", kept, "Name", { id: "filter" })),
    h("div", { class: "columns" }, given.pod && live(signal, 5, () => podCard(parameters)), tree));
}

/** A user who may only read pods sees the pods. */
function listAll(namespace) {
  const list = async ([kind, version]) => {
    const { items } = await api.get(api.pathOf(version, `${kind.toLowerCase()}s`, namespace)).catch((error) => {
      if (error.code === 403 && kind !== "Pod") return { items: [] };
      throw error;
    });
    const resource = [`${kind.toLowerCase()}s`, ...version.split("/").slice(0, -1)].join(".");
    return items.map((item) => ({ ...item, kind, resource, state: kind === "Pod" ? podState(item) : ownerState(kind, item) }));
  };
  return Promise.all(KINDS.map(list)).then((lists) => lists.flat());
}

function roots(all, parameters) {
  const objects = all.filter(({ metadata }) => metadata.name.includes(parameters.filter ?? ""));
  const known = new Set(objects.map((object) => object.metadata.uid));
  const owner = ({ metadata }) => metadata.ownerReferences?.find(({ uid }) => known.has(uid))?.uid;
  const owned = new Map(groups(objects, owner));
  const below = (uid) => {
    const isPast = ({ kind, spec, metadata }) => uid && kind === "ReplicaSet" && !spec.replicas && !owned.has(metadata.uid);
    return (owned.get(uid) ?? []).filter((child) => !isPast(child)).sort((one, other) => ORDER[one.state.tone] - ORDER[other.state.tone]);
  };
  // Owners can form a circle, which the parameter `owner` could enter.
  const level = (children, depth, more) => children.length > 0 && h("ul", { class: "tree" }, children.map((child) => {
    const own = depth < DEPTH_MAX ? below(child.metadata.uid) : [];
    const rest = own.length > CHILDREN_MAX &&
      link("workloads", { namespace: parameters.namespace, owner: child.metadata.uid }, `and ${number(own.length - CHILDREN_MAX)} more`);
    return h("li", {}, line(child), level(own.slice(0, CHILDREN_MAX), depth + 1, rest));
  }), more && h("li", {}, more));
  const [shown, pager] = paged("workloads", parameters, below(parameters.owner), "page", ROOTS_MAX);
  return [level(shown, 1) || h("p", { class: "quiet" }, "No workloads were found."), pager];
}

function line({ kind, resource, metadata, state }) {
  return [
    quiet(`${kind} `), objectLink(resource, metadata, metadata.name), " ",
    mark(state.tone, state.text), state.why && h("p", { class: "quiet" }, state.why),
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
  return { tone: ready < wanted ? "warn" : "good", text: `${ready} of ${wanted} ready` };
}

/** @param {Json} pod */
const containersOf = ({ status = {} }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
const exit = ({ exitCode, reason }) => `exited with code ${exitCode}${reason ? ` (${reason})` : ""}`;

/** The first thing that keeps a pod from running, in the order in which a pod starts. */
function podState(pod) {
  const { metadata, status = {} } = pod;
  const failing = (type) => status.conditions?.find((found) => found.type === type && found.status !== "True");
  if (metadata.deletionTimestamp) {
    return { tone: "warn", text: "Terminating", why: metadata.finalizers && `It waits for ${metadata.finalizers.join(", ")}.` };
  }
  if (status.phase === "Succeeded") return { tone: "quiet", text: "Completed" };
  if (status.phase === "Failed" && status.reason) return { tone: "bad", text: status.reason, why: status.message };
  const unscheduled = failing("PodScheduled");
  if (unscheduled) return { tone: "bad", text: unscheduled.reason, why: unscheduled.message };
  if (!pod.spec.nodeName) return { tone: "warn", text: "Pending", why: `${pod.spec.schedulerName} has not looked at it yet.` };
  for (const { name, state: { waiting, terminated }, lastState } of containersOf(pod)) {
    if (terminated?.exitCode) return { tone: "bad", text: terminated.reason, why: `Container ${name} ${exit(terminated)}.` };
    if (!waiting || waiting.reason === "PodInitializing") continue;
    const why = lastState?.terminated ? `Container ${name} ${exit(lastState.terminated)}.` : waiting.message;
    return { tone: waiting.reason === "ContainerCreating" ? "warn" : "bad", text: waiting.reason, why };
  }
  const unready = failing("Initialized") ?? failing("Ready");
  if (unready) return { tone: "warn", text: "Not ready", why: unready.message ?? unready.reason };
  return { tone: status.phase === "Running" ? "good" : "warn", text: status.phase };
}

async function podCard(parameters) {
  const { namespace, pod: name } = parameters;
  const history = link("timeline", { resource: "pods", namespace, name }, "History of this pod");
  const pod = await api.optional(api.pathOf("v1", "pods", namespace, name));
  if (!pod) return card(`Pod ${name}`, h("p", {}, "This pod does not exist. ", history));
  pod.state = podState(pod);
  const events = await eventsOf(pod);
  const warning = pod.state.tone === "warn" && events?.find((event) => event.type === "Warning");
  const containerState = ({ state, ready }) =>
    state.running ? (ready ? "ready" : "not ready") : state.waiting?.reason ?? (state.terminated && exit(state.terminated));
  return card(`Pod ${name}`,
    h("p", {}, mark(pod.state.tone, pod.state.text), pod.spec.nodeName && [" on node ", objectLink("nodes", { name: pod.spec.nodeName })]),
    h("p", { id: "why" }, pod.state.why, warning && ` ${warning.message}`),
    h("p", { class: "controls" }, history, link("objects", { resource: "pods", namespace, name }, "Manifest"),
      containersOf(pod).some(({ state }) => state.running) && link("terminal", { namespace, pod: name }, "Terminal")),
    !pod.spec.nodeName && await reasons(parameters),
    h("h3", {}, "Containers"),
    table([["Name", (one) => one.name], ["State", containerState, "long"], ["Restarts", (one) => one.restartCount, "number"]],
      containersOf(pod), "No container has been started."),
    h("h3", {}, "Events"),
    eventTable(events),
    await log(pod));
}

/** The log of the container that most likely explains the state: of its last run, if it waits for a restart. */
async function log(pod) {
  const started = containersOf(pod).filter(({ state, lastState }) => !state.waiting || lastState?.terminated);
  const container = started.find(({ ready }) => !ready) ?? started.at(-1);
  if (!container) return null;
  const { namespace, name } = pod.metadata;
  const wanted = { container: container.name, previous: !!container.state.waiting, tailLines: 100, limitBytes: 65536 };
  const lines = await api.text(`${api.pathOf("v1", "pods", namespace, name)}/log`, wanted)
    .then((text) => (text ? h("pre", { tabindex: 0 }, text) : h("p", { class: "quiet" }, "The log is empty.")), problem);
  return [h("h3", {}, `Log of ${container.name}`), lines];
}
