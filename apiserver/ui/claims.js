// The claims with the pods that use them, and with the space that their nodes have measured.

import * as api from "./api.js";
import { bytes, gauge, groups, h, mark, number, quantity, quiet, table } from "./dom.js";
import { live, namespacePicker, objectLink, ROWS_MAX, serverPager } from "./lists.js";

const PODS_MAX = 3;
/** @type {Record<string, Tone>} */
const TONES = { Bound: "good", Pending: "warn", Lost: "bad" };

/** @typedef {{claim: Json, pods: Json[], usage?: Json}} ClaimRow */

/** @type {View} */
export async function claims(body, parameters, signal) {
  const { namespace, after } = parameters;
  body.append(h("div", { class: "controls" }, h("h1", {}, "Claims"), namespacePicker("claims", { namespace })), live(signal, 15, async () => {
    const list = await api.page(api.pathOf("v1", "persistentvolumeclaims", namespace), { limit: ROWS_MAX, continue: after });
    const namespaces = groups(list.items, ({ metadata }) => metadata.namespace).sort(([one], [other]) => one.localeCompare(other));
    const rows = await Promise.all(namespaces.map(([name, items]) => withUse(name, items)));
    return h("section", {}, table([
      ["Claim", ({ claim }) => objectLink("persistentvolumeclaims", claim.metadata), "long"],
      ["State", ({ claim: { metadata, status } }) => (metadata.deletionTimestamp ? mark("warn", "Terminating") : mark(TONES[status.phase], status.phase))],
      ["Class", ({ claim }) => claim.spec.storageClassName],
      ["Used", space, "long"],
      ["Pods", users, "long"],
    ], rows.flat(), "There are no claims."), serverPager("claims", parameters, list));
  }));
}

/**
 * @param {string} namespace
 * @param {Json[]} items
 * @returns {Promise<ClaimRow[]>}
 */
async function withUse(namespace, items) {
  const all = await api.get(api.pathOf("v1", "pods", namespace), { fieldSelector: "status.phase!=Succeeded,status.phase!=Failed" });
  const byNode = new Map();
  return Promise.all(items.map(async (claim) => {
    const pods = all.items.filter(({ metadata, spec }) => spec.volumes?.some((volume) =>
      (volume.ephemeral ? `${metadata.name}-${volume.name}` : volume.persistentVolumeClaim?.claimName) === claim.metadata.name));
    const running = pods.find(({ status }) => status.phase === "Running");
    const node = running?.spec.nodeName;
    if (node && !byNode.has(node)) byNode.set(node, api.get("/kontiki/v1/claim-usage", { namespace, pod: running.metadata.name }).catch(() => null));
    return { claim, pods, usage: (await byNode.get(node))?.claims.find(({ name }) => name === claim.metadata.name) };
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
function users({ pods }) {
  if (!pods.length) return quiet("none");
  const named = pods.slice(0, PODS_MAX).map(({ metadata }) => h("div", {}, objectLink("pods", metadata, metadata.name)));
  return [named, pods.length > PODS_MAX && quiet(`and ${number(pods.length - PODS_MAX)} more`)];
}
