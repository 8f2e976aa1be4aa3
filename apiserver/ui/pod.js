// One pod: why it is not running, its containers with their images, CPU and memory, its events, its log and its failures.

import * as api from "./api.js";
import { withEditHint } from "./confirm.js";
import { ago, bytes, card, code, cores, h, link, mark, quantity, quiet } from "./dom.js";
import { evidenceCard, readEvidence } from "./evidence.js";
import { eventsOf, eventTable, live, objectLink } from "./lists.js";
import { containersOf, logCard } from "./log.js";
import { may } from "./permissions.js";
import { deleteButton } from "./repairs.js";
import { reasons } from "./scheduling.js";
import { table } from "./table.js";
import { bounds } from "./usage.js";

/** A node that does not answer must not delay the reason for the state of its pod. */
const USAGE_SECONDS_MAX = 3;

/** @type {View} */
export async function pod(body, parameters, signal) {
  const path = api.pathOf("v1", "pods", parameters.namespace, parameters.pod);
  body.append(
    live(signal, 5, () => podCard(parameters)),
    logCard(parameters, signal, async () => [await api.optional(path) ?? []].flat()),
    live(signal, 10, async () => evidenceCard(await readEvidence(path), parameters.namespace, "workloads", parameters)));
}

const exit = ({ exitCode, reason }) => `exited with code ${exitCode}${reason ? ` (${reason})` : ""}`;

/**
 * Whether the control plane has marked a pod as not ready, while the last report of its node says otherwise. Most users may not
 * read nodes.
 * @param {Json} pod
 */
export function hasLostNode({ status = {} }) {
  const [ready, containers] = ["Ready", "ContainersReady"].map((type) => status.conditions?.find((found) => found.type === type));
  return ready?.status === "False" && containers?.status === "True" && ready.reason !== "ReadinessGatesNotReady";
}

/**
 * The first thing that keeps a pod from running, in the order in which a pod starts.
 * @param {Json} pod
 * @returns {{tone: Tone, text: string, why?: string}}
 */
export function podState(pod) {
  const { metadata, status = {} } = pod;
  const failing = (type) => status.conditions?.find((found) => found.type === type && found.status !== "True");
  if (hasLostNode(pod)) return { tone: "bad", text: "Node not ready", why: `The node ${pod.spec.nodeName} does not answer.` };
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

/** @param {ViewParameters} parameters */
async function podCard(parameters) {
  const { namespace, pod: name } = parameters;
  const history = link("timeline", { resource: "pods", namespace, name }, "History of this pod");
  const pod = await api.optional(api.pathOf("v1", "pods", namespace, name));
  if (!pod) return card(`Pod ${name}`, h("p", {}, "This pod does not exist. ", history));
  const state = podState(pod);
  const isRunning = containersOf(pod).some((one) => one.state.running);
  const [events, usage] = await Promise.all([eventsOf(pod), isRunning ? usageOf(pod) : { absence: "no container is running." }]);
  const warning = state.tone === "warn" && events?.find((event) => event.type === "Warning");
  return h("section", {},
    h("div", { class: "controls head" }, h("h2", {}, `Pod ${name}`), withEditHint(deleteButton(pod))),
    h("p", {}, mark(state.tone, state.text), pod.spec.nodeName && [" on node ", objectLink("nodes", { name: pod.spec.nodeName })],
      quiet(`, created ${ago(pod.metadata.creationTimestamp)}`)),
    h("p", { id: "why" }, state.why, warning && ` ${warning.message}`),
    h("p", { class: "controls" }, history, link("objects", { resource: "pods", namespace, name }, "Manifest"),
      isRunning && may("create", "pods/exec", pod.metadata) && link("terminal", { namespace, pod: name }, "Terminal")),
    !pod.spec.nodeName && may("list", "nodes") && await reasons(parameters),
    h("h3", {}, "Containers"),
    containerTable(pod, usage),
    h("h3", {}, "Events"),
    eventTable(events));
}

/**
 * What the containers use, or why that is not known.
 * @param {Json} pod
 * @returns {Promise<{containers?: Json[], absence?: string}>}
 */
async function usageOf({ metadata: { namespace, name } }) {
  if (!may("get", "pods.metrics.k8s.io", { namespace, name })) return { absence: "you may not read the metrics of pods." };

  return api.getWithin(USAGE_SECONDS_MAX, api.pathOf("metrics.k8s.io/v1beta1", "pods", namespace, name))
    .catch((error) => ({ absence: error.code === 404 ? "the metrics API has no sample of this pod." : error.message }));
}

/** @type {(pod: Json, usage: {containers?: Json[], absence?: string}) => Child} */
function containerTable({ spec, status = {} }, usage) {
  const statuses = [...containersOf({ status }), ...(status.ephemeralContainerStatuses ?? [])];
  /** @type {(list: Json[] | undefined, role: string) => Json[]} */
  const rows = (list = [], role) => list.map((container) => {
    /** @param {Json} other */
    const named = ({ name }) => name === container.name;
    const isSidecar = role === "init" && container.restartPolicy === "Always";
    return { ...container, role: isSidecar ? "sidecar" : role, status: statuses.find(named), usage: usage.containers?.find(named)?.usage };
  });
  const state = ({ state, ready }) =>
    state.running ? (ready ? "ready" : "not ready") : state.waiting?.reason ?? (state.terminated && exit(state.terminated));
  /** @type {(resource: string, format: (value: number) => string) => Column[1]} */
  const amounts = (resource, format) => (row) => [
    h("div", {}, row.usage?.[resource] ? `${format(quantity(row.usage[resource]))} used` : quiet("not measured")),
    h("div", {}, quiet(bounds(row.resources, resource, format)))];
  return [
    table([
      ["Name", (row) => [row.name, row.role && quiet(` ${row.role}`)]],
      ["State", (row) => (row.status ? state(row.status) : quiet("not started"))],
      ["Restarts", (row) => row.status?.restartCount, "number"],
      ["Image", (row) => code(row.image), "long"],
      ["CPU", amounts("cpu", cores), "long"],
      ["Memory", amounts("memory", bytes), "long"],
    ], [...rows(spec.initContainers, "init"), ...rows(spec.containers, ""), ...rows(spec.ephemeralContainers, "ephemeral")]),
    spec.resources && h("p", {}, `The whole pod: CPU ${bounds(spec.resources, "cpu", cores)}; memory ${bounds(spec.resources, "memory", bytes)}.`),
    usage.absence && h("p", { class: "quiet" }, `The use of CPU and memory is not known: ${usage.absence}`),
  ];
}
