// The everyday repairs: restart, scale, delete a pod and revert a change. Each names the uid or the revision that the user has
// seen, so it fails instead of hitting an object that has taken its place.

import * as api from "./api.js";
import { repairButton } from "./confirm.js";
import { counted, h } from "./dom.js";
import { qualified } from "./lists.js";
import { differences } from "./revert.js";

/** The annotation of `kubectl rollout restart`. */
const RESTARTED_AT = "kubectl.kubernetes.io/restartedAt";
const DRY_RUN = { dryRun: "All" };

/** @type {(...texts: (string | false | undefined)[]) => string[]} */
const applying = (...texts) => texts.flatMap((text) => text || []);

/**
 * @param {string} path
 * @param {Json} workload
 */
export function restartButton(path, { kind, metadata }) {
  const name = `${kind} ${qualified(metadata)}`;

  /** @param {Json} [options] */
  const restart = (options) => {
    const template = { metadata: { annotations: { [RESTARTED_AT]: new Date().toISOString() } } };
    return api.change("PATCH", path, { metadata: { uid: metadata.uid }, spec: { template } }, options);
  };

  const propose = async () => {
    const { object: { spec }, warnings } = await restart(DRY_RUN);
    if (spec.paused) throw new Error("The rollout is paused, so no pod would be replaced. Resume it first.");

    const strategy = spec.strategy ?? spec.updateStrategy;
    return {
      effect: h("p", {}, "New pods replace the present ones, as in a rollout."),
      warnings: applying(...warnings,
        strategy.type === "Recreate" && "The strategy is Recreate: all pods stop before the new ones start.",
        strategy.type === "OnDelete" && "The strategy is OnDelete: a pod is replaced only when you delete it.",
        strategy.rollingUpdate?.partition > 0 && `The pods below the partition ${strategy.rollingUpdate.partition} stay.`,
        kind === "StatefulSet" && spec.replicas === 1 && "It has one pod, so it is down until the new one is ready."),
      send: () => restart().then(() => `${name} is restarting.`),
    };
  };

  return repairButton(`restart-${metadata.uid}`, { verb: "Restart", title: `Restart ${name}`, propose });
}

/**
 * @param {string} path
 * @param {Json} workload
 */
export function scaleButton(path, { kind, metadata }) {
  const name = `${kind} ${qualified(metadata)}`;
  const input = h("input", { id: "replicas", type: "number", min: 0, max: 2 ** 31 - 1, required: true });
  /** @type {Json} */
  let present;
  /** @type {Json | undefined} */
  let autoscaler;

  const field = async () => {
    present = (await api.send("GET", path)).spec;
    autoscaler = await autoscalerOf(kind, metadata);
    input.value = present.replicas;
    return h("label", {}, "Replicas ", input);
  };

  const propose = async () => {
    if (!input.checkValidity()) throw new Error("Enter the number of replicas: a whole number, 0 or more.");

    const replicas = input.valueAsNumber;
    /** @param {Json} [options] */
    const scale = (options) => api.change("PATCH", `${path}/scale`, { metadata: { uid: metadata.uid }, spec: { replicas } }, options);
    const { warnings } = await scale(DRY_RUN);
    const deletesClaims = replicas < present.replicas && present.persistentVolumeClaimRetentionPolicy?.whenScaled === "Delete";

    return {
      effect: h("p", {}, `${present.replicas} → ${counted(replicas, "replica")}`),
      warnings: applying(...warnings,
        replicas === 0 && "All pods stop.",
        deletesClaims && "The claims of the removed pods are deleted, with their data.",
        autoscaler && `The autoscaler ${autoscaler.metadata.name} also sets this number.`),
      send: () => scale().then(() => `${name} is scaled to ${replicas}.`),
    };
  };

  return repairButton(`scale-${metadata.uid}`, { verb: "Scale", title: `Scale ${name}`, field, propose });
}

/** @type {(kind: string, metadata: Json) => Promise<Json | undefined>} A user who may not list autoscalers gets none. */
async function autoscalerOf(kind, { namespace, name }) {
  const { items } = await api.get(api.pathOf("autoscaling/v2", "horizontalpodautoscalers", namespace)).catch(() => ({ items: [] }));
  return items.find(({ spec }) => spec.scaleTargetRef.kind === kind && spec.scaleTargetRef.name === name);
}

/** @param {Json} pod */
export function deleteButton({ metadata, spec }) {
  const name = qualified(metadata);
  const path = api.pathOf("v1", "pods", metadata.namespace, metadata.name);
  const owner = metadata.ownerReferences?.find(({ controller }) => controller);

  // The options of a deletion are in its body. The server then ignores those of the query.
  /** @param {string[]} [dryRun] */
  const remove = (dryRun) => api.change("DELETE", path, { preconditions: { uid: metadata.uid }, dryRun });

  const propose = async () => ({
    effect: h("p", {}, "The pod stops, whatever its disruption budget allows.", owner && ` Its ${owner.kind} creates another one if it needs one.`),
    warnings: applying(...(await remove(["All"])).warnings,
      !owner && "No controller owns this pod, so nothing replaces it.",
      spec.volumes?.some((volume) => volume.emptyDir || volume.ephemeral) && "The files in its emptyDir and ephemeral volumes are lost."),
    send: () => remove().then(() => `Pod ${name} is being deleted.`),
  });

  return repairButton(`delete-${metadata.uid}`, { verb: "Delete", title: `Delete pod ${name}`, propose });
}

/**
 * @param {ObjectName} target
 * @param {number} before The revision before the change.
 */
export function revertButton({ resource, namespace, name }, before) {
  const object = `${resource} ${qualified({ namespace, name })}`;
  /** @param {Json} options */
  const revert = (options) => api.bringBack("/kontiki/v1/revert", { resource, namespace, name, to: `rev:${before}`, ...options });

  const propose = async () => {
    const { from, fields, moreFields, warnings } = await revert(DRY_RUN);
    if (!fields.length) throw new Error("The object already has the content that it had before this change.");

    return {
      effect: [h("p", {}, "The object gets the content that it had before this change, which also takes back later changes."), differences(fields)],
      warnings: applying(...warnings,
        moreFields > 0 && `Not shown: changes of ${counted(moreFields, "more field")}.`,
        ["configmaps", "secrets"].includes(resource) && "Running pods keep their environment variables until you restart them."),
      send: () => revert({ from: `rev:${from.revision}` }).then(() => `${object} was reverted.`),
    };
  };

  return repairButton(`revert-${resource}-${name}-${before}`, { verb: "Revert", title: `Revert ${object}`, propose });
}
