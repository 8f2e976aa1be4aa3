// The pods of a namespace below their owners, and why a pod is not running.

import * as api from "./api.js";
import { ago, card, code, groups, h, link, mark, problem, query, quiet, show, table } from "./dom.js";

const KINDS = [
  ["Deployment", "apps/v1"], ["StatefulSet", "apps/v1"], ["DaemonSet", "apps/v1"], ["CronJob", "batch/v1"],
  ["ReplicaSet", "apps/v1"], ["Job", "batch/v1"], ["Pod", "v1"],
];
/** Number of objects that are shown below one owner. Those with a problem come first. */
const CHILDREN_MAX = 100;
const ORDER = { bad: 0, warn: 1, good: 2, quiet: 3 };

export async function workloads(body, { namespace = "default", pod }, signal) {
  const [tree, detail] = [h("div"), h("div", { class: "stack" })];
  const picker = await namespacePicker(namespace, (namespace) => `workloads?${query({ namespace })}`);
  body.append(h("div", { class: "controls" }, h("h1", {}, "Workloads"), picker), h("div", { class: "columns" }, pod ? [detail, tree] : tree));
  const step = async () => {
    const objects = await listAll(namespace);
    show(tree, card(`Namespace ${namespace}`, roots(objects)));
    if (pod) show(detail, await podCard(namespace, pod, objects.find((one) => one.kind === "Pod" && one.metadata.name === pod)));
  };
  await api.repeat(signal, 5, step, (error) => show(tree, problem(error)));
}

/** A field for the namespace that suggests those which the user may list. `target` gives the fragment for a namespace. */
export async function namespacePicker(value, target, placeholder) {
  const { items } = await api.get("/api/v1/namespaces").catch(() => ({ items: [] }));
  const onchange = (event) => (location.hash = target(event.target.value.trim()));
  return h("label", {}, "Namespace ", h("input", { type: "text", list: "namespaces", value, placeholder, size: 16, onchange }),
    h("datalist", { id: "namespaces" }, items.map(({ metadata }) => h("option", { value: metadata.name }))));
}

/** A user who may only read pods sees the pods. */
function listAll(namespace) {
  const list = async ([kind, version]) => {
    const { items } = await api.get(api.pathOf(version, `${kind.toLowerCase()}s`, namespace)).catch((error) => {
      if (error.code === 403 && kind !== "Pod") return { items: [] };
      throw error;
    });
    return items.map((item) => ({ ...item, kind, state: kind === "Pod" ? podState(item) : ownerState(kind, item) }));
  };
  return Promise.all(KINDS.map(list)).then((lists) => lists.flat());
}

function roots(objects) {
  const known = new Set(objects.map((object) => object.metadata.uid));
  const owner = ({ metadata }) => metadata.ownerReferences?.find(({ uid }) => known.has(uid))?.uid;
  const owned = new Map(groups(objects, owner));
  const level = (uid) => {
    const isPast = ({ kind, spec, metadata }) => uid && kind === "ReplicaSet" && !spec.replicas && !owned.has(metadata.uid);
    const children = (owned.get(uid) ?? []).filter((child) => !isPast(child));
    children.sort((one, other) => ORDER[one.state.tone] - ORDER[other.state.tone]);
    return children.length > 0 && h("ul", { class: "tree" },
      children.slice(0, CHILDREN_MAX).map((child) => h("li", {}, line(child), level(child.metadata.uid))),
      children.length > CHILDREN_MAX && h("li", {}, quiet(`and ${children.length - CHILDREN_MAX} more`)));
  };
  return level(undefined) || h("p", { class: "quiet" }, "This namespace has no workloads.");
}

function line({ kind, metadata: { namespace, name }, state }) {
  return [
    quiet(`${kind} `), kind === "Pod" ? link("workloads", { namespace, pod: name }, name) : name, " ",
    mark(state.tone, state.text), state.why && h("p", { class: "quiet" }, state.why),
  ];
}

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

/** The time at which an event last occurred. */
export const timeOf = (event) => event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;

async function podCard(namespace, name, pod) {
  const history = link("timeline", { resource: "pods", namespace, name }, "History of this pod");
  if (!pod) return card(`Pod ${name}`, h("p", {}, "This pod does not exist. ", history));
  const events = await api.get(api.pathOf("v1", "events", namespace), { fieldSelector: `involvedObject.uid=${pod.metadata.uid}` })
    .then(({ items }) => items.sort((one, other) => timeOf(other).localeCompare(timeOf(one))), () => []);
  const warning = pod.state.tone === "warn" && events.find((event) => event.type === "Warning");
  const containerState = ({ state, ready }) =>
    state.running ? (ready ? "ready" : "not ready") : state.waiting?.reason ?? (state.terminated && exit(state.terminated));
  return card(`Pod ${name}`,
    h("p", {}, mark(pod.state.tone, pod.state.text), pod.spec.nodeName && ` on node ${pod.spec.nodeName}`),
    h("p", { id: "why" }, pod.state.why, warning && ` ${warning.message}`),
    h("p", {}, history),
    h("h3", {}, "Containers"),
    table([["Name", (one) => one.name], ["State", containerState, "long"], ["Restarts", (one) => one.restartCount, "number"]],
      containersOf(pod), "No container has been started."),
    h("h3", {}, "Events"),
    table([
      ["Last seen", (event) => ago(timeOf(event))],
      ["Reason", (event) => mark(event.type === "Warning" ? "warn" : "quiet", event.reason)],
      ["Message", (event) => event.message, "long"],
    ], events.slice(0, 20), "There are no recent events."),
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
  return [
    h("h3", {}, `Log of ${container.name}`), lines,
    container.state.running && h("p", {}, "For a shell: ", code(`kubectl -n ${namespace} exec -it ${name} -c ${container.name} -- sh`)),
  ];
}
