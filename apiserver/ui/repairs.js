// The everyday repairs: restart, scale, run a CronJob and delete a pod. Each names the uid that the user has seen, so it fails
// instead of hitting an object that has taken its place. A user who may not make a repair gets no button for it.

import * as api from "./api.js";
import { repairButton } from "./confirm.js";
import { counted, h } from "./dom.js";
import { qualified } from "./lists.js";
import { may } from "./permissions.js";

/** The annotation of `kubectl rollout restart`. */
const RESTARTED_AT = "kubectl.kubernetes.io/restartedAt";
const DRY_RUN = { dryRun: "All" };
/** The name of a Job has 63 characters at most, and "-manual-" and five random ones follow this part. */
const JOB_PREFIX_LENGTH_MAX = 50;

/** @type {(...texts: (string | false | undefined)[]) => string[]} */
const applying = (...texts) => texts.flatMap((text) => text || []);

/**
 * @param {string} path
 * @param {string} resource
 * @param {Json} workload
 */
export function restartButton(path, resource, { kind, metadata }) {
  if (!may("patch", resource, metadata)) return null;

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
 * @param {string} resource
 * @param {Json} workload
 */
export function scaleButton(path, resource, { kind, metadata }) {
  if (!may("patch", `${resource}/scale`, metadata)) return null;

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

/**
 * Creates a Job like `kubectl create job --from`.
 * @param {string} path
 * @param {Json} cronJob
 */
export function runButton(path, { metadata: { namespace, name, uid } }) {
  if (!may("create", "jobs.batch", { namespace })) return null;

  const propose = async () => {
    const { spec, status } = await api.send("GET", path).then((present) =>
      (present.metadata.uid === uid ? present : Promise.reject(new Error("Another CronJob has taken this name."))));

    const { labels, annotations } = spec.jobTemplate.metadata ?? {};
    const metadata = {
      generateName: `${name.slice(0, JOB_PREFIX_LENGTH_MAX).replace(/\.$/, "")}-manual-`,
      labels,
      annotations: { "cronjob.kubernetes.io/instantiate": "manual", ...annotations },
      ownerReferences: [{ apiVersion: "batch/v1", kind: "CronJob", name, uid, controller: true }],
    };

    /** @param {Json} [options] */
    const run = (options) => api.change("POST", api.pathOf("batch/v1", "jobs", namespace), { metadata, spec: spec.jobTemplate.spec }, options);
    return {
      effect: h("p", {}, "A Job starts from the template. The schedule does not change."),
      warnings: applying(...(await run(DRY_RUN)).warnings,
        spec.suspend && "The CronJob is suspended.",
        status?.active?.length > 0 && "An earlier run has not ended. Both then run at once, whatever the concurrency policy says."),
      send: () => run().then(({ object }) => `Job ${qualified(object.metadata)} was created.`),
    };
  };

  return repairButton(`run-${uid}`, { verb: "Run now", title: `Run CronJob ${qualified({ namespace, name })}`, propose });
}

/** @param {Json} pod */
export function deleteButton({ metadata, spec }) {
  if (!may("delete", "pods", metadata)) return null;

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
