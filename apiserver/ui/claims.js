// The claims with the pods that use them, the space that their nodes have measured, their backups, and the operations on them.

import * as api from "./api.js";
import { ago, bytes, card, code, duration, gauge, groups, h, link, mark, number, quantity, quiet } from "./dom.js";
import { isPart, live, namespacePicker, objectLink, serverPager } from "./lists.js";
import { may } from "./permissions.js";
import { hasLostNode } from "./pod.js";
import { restorePoints } from "./restore.js";
import { ROWS_MAX, table } from "./table.js";

const PODS_MAX = 3;
const OPERATIONS_MAX = 50;
const PROVISIONER = "kontiki.local/directory";
/** @type {Record<string, Tone>} */
const TONES = { Bound: "good", Pending: "warn", Lost: "bad" };

/** @typedef {{claim: Json, pods: Json[], usage?: Json, volume?: Json}} ClaimRow */
/** @typedef {{id: string, kind: string, phase?: string, namespace: string, claims?: Json[], progress?: Json, message?: string, isDryRun?: boolean}} Operation */

/** @type {View} */
export async function claims(body, parameters, signal) {
  if (parameters.name) return restorePoints(body, parameters, signal);

  const { namespace, after } = parameters;
  body.append(h("div", { class: "controls" }, h("h1", {}, "Claims"), namespacePicker("claims", { namespace })), live(signal, 15, async () => {
    const list = await api.page(api.pathOf("v1", "persistentvolumeclaims", namespace), { limit: ROWS_MAX, continue: after });
    const [volumes, ready] = await Promise.all([builtInVolumes(), readyHosts()]);
    const namespaces = groups(list.items, ({ metadata }) => metadata.namespace).sort(([one], [other]) => one.localeCompare(other));
    const rows = await Promise.all(namespaces.map(([name, items]) => withUse(name, items, volumes)));
    return h("section", {}, table([
      ["Claim", ({ claim }) => objectLink("persistentvolumeclaims", claim.metadata), "long"],
      ["State", (row) => state(row, ready)],
      ["Class", ({ claim }) => claim.spec.storageClassName, "titled"],
      ["Used", space, "long"],
      ["Node", node, "titled"],
      ["Last backup", backup, "long titled"],
      ["Pods", users, "long"],
    ], rows.flat(), "There are no claims.", { isPart: isPart(list, after) }), serverPager("claims", parameters, list));
  }));
  if (may("list", "configmaps", { namespace: "kube-system" })) body.append(live(signal, 3, async () => operationCard(await operations(), namespace)));
}

/**
 * The volumes of the built-in provisioner by the uid of their claims. A user who may not read them gets none.
 * @returns {Promise<Map<string, Json>>}
 */
async function builtInVolumes() {
  const { items } = may("list", "persistentvolumes") ? await api.get("/api/v1/persistentvolumes") : { items: [] };
  const own = items.filter(({ metadata }) => metadata.annotations?.["pv.kubernetes.io/provisioned-by"] === PROVISIONER);
  return new Map(own.map((volume) => [volume.spec.claimRef?.uid, volume]));
}

/**
 * The host names of the nodes that are Ready; undefined for a user who may not list them.
 * @returns {Promise<Set<string> | undefined>}
 */
async function readyHosts() {
  if (!may("list", "nodes")) return undefined;
  const { items } = await api.get("/api/v1/nodes");
  const ready = items.filter(({ status }) => status?.conditions?.some((found) => found.type === "Ready" && found.status === "True"));
  return new Set(ready.map(({ metadata }) => metadata.labels?.["kubernetes.io/hostname"] ?? metadata.name));
}

/** @type {(row: ClaimRow, ready?: Set<string>) => Child} */
function state({ claim: { metadata, status }, volume, pods }, ready) {
  if (metadata.deletionTimestamp) return mark("warn", "Terminating");
  const host = hostOf(volume);
  const isLost = host && ready ? !ready.has(host) : pods.length > 0 && pods.every(hasLostNode);
  return isLost ? mark("bad", "Node not ready") : mark(TONES[status.phase], status.phase);
}

/** @param {Json} [volume] */
const hostOf = (volume) => volume?.spec.nodeAffinity?.required?.nodeSelectorTerms[0]?.matchExpressions?.[0]?.values?.[0];

/** @returns {Promise<Operation[]>} */
async function operations() {
  const { items } = await api.get(api.pathOf("v1", "configmaps", "kube-system"), { labelSelector: "kontiki.local/volume-operation" });
  const prefix = "kontiki-volume-operation-";
  const records = items.filter(({ metadata }) => metadata.name.startsWith(prefix));
  return records.map(({ metadata, data }) => ({ ...parsed(data?.record), id: metadata.name.slice(prefix.length) }));
}

/** @type {(text?: string) => Json} */
function parsed(text) {
  try {
    return JSON.parse(text ?? "{}") ?? {};
  } catch {
    return {};
  }
}

/** @type {(all: Operation[], namespace?: string) => Child} */
function operationCard(all, namespace) {
  const shown = all.filter(({ kind, phase, isDryRun }) => kind && !isDryRun && phase !== "done" && phase !== "cancelled")
    .filter((one) => !namespace || one.namespace === namespace)
    .sort((one, other) => Number(one.phase === "failed") - Number(other.phase === "failed"));
  return shown.length > 0 && card("Operations", table([
    ["Id", ({ id }) => code(id)],
    ["Kind", ({ kind }) => kind],
    ["Claims", (one) => one.claims?.map(({ name }) => `${one.namespace}/${name}`).join(", "), "long"],
    ["State", ({ phase = "pending" }) => mark(phase === "failed" ? "bad" : "warn", phase)],
    ["Progress", ({ progress }) => (progress?.total ? `${bytes(progress.bytes ?? 0)} of ${bytes(progress.total)}` : bytes(progress?.bytes ?? 0))],
    ["Message", ({ message }) => message, "long"],
  ], shown.slice(0, OPERATIONS_MAX)), shown.length > OPERATIONS_MAX && quiet(`and ${number(shown.length - OPERATIONS_MAX)} more`));
}

/**
 * @param {string} namespace
 * @param {Json[]} items
 * @param {Map<string, Json>} volumes
 * @returns {Promise<ClaimRow[]>}
 */
async function withUse(namespace, items, volumes) {
  const all = await api.get(api.pathOf("v1", "pods", namespace), { fieldSelector: "status.phase!=Succeeded,status.phase!=Failed" });
  const byNode = new Map();
  return Promise.all(items.map(async (claim) => {
    const pods = all.items.filter(({ metadata, spec }) => spec.volumes?.some((volume) =>
      (volume.ephemeral ? `${metadata.name}-${volume.name}` : volume.persistentVolumeClaim?.claimName) === claim.metadata.name));
    const running = pods.find(({ status }) => status.phase === "Running");
    const host = running?.spec.nodeName;
    if (host && !byNode.has(host)) byNode.set(host, api.get("/kontiki/v1/claim-usage", { namespace, pod: running.metadata.name }).catch(() => null));
    const usage = (await byNode.get(host))?.claims.find(({ name }) => name === claim.metadata.name);
    return { claim, pods, usage, volume: volumes.get(claim.metadata.uid) };
  }));
}

/** @param {ClaimRow} row */
function space({ claim: { spec, status }, usage }) {
  const size = quantity(status.capacity?.storage ?? spec.resources.requests.storage);
  if (usage?.usedBytes == null) return quiet(`${bytes(size)}, not measured`);
  // A directory shares its disk, which can be full before the claim is.
  const isShort = usage.availableBytes != null && usage.availableBytes < (size - usage.usedBytes) / 2;
  return [gauge(usage.usedBytes, size, bytes), isShort && mark("warn", `${bytes(usage.availableBytes)} free on its disk`)];
}

/** @param {ClaimRow} row */
function node({ volume, pods }) {
  return hostOf(volume) ?? pods.find(({ spec }) => spec.nodeName)?.spec.nodeName ?? quiet("-");
}

/** @param {ClaimRow} row */
function backup({ claim: { metadata }, volume }) {
  if (!volume) return quiet("-");
  const { last, failure } = parsed(volume.metadata.annotations["kontiki.local/backup"]);
  return [
    last ? [ago(last.time), " ", quiet(`paused ${duration(last.pauseMs / 1000)}`)] : quiet("none"),
    last?.isOnSameHost && h("div", {}, mark("warn", "on the host of the volume")),
    failure && h("div", {}, mark("bad", failure)),
    h("div", {}, link("claims", { namespace: metadata.namespace, name: metadata.name }, "Restore points")),
  ];
}

/** @param {ClaimRow} row */
function users({ pods }) {
  if (!pods.length) return quiet("none");
  const named = pods.slice(0, PODS_MAX).map(({ metadata }) => h("div", {}, objectLink("pods", metadata, metadata.name)));
  return [named, pods.length > PODS_MAX && quiet(`and ${number(pods.length - PODS_MAX)} more`)];
}
