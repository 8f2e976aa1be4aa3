// The state of a workload and of its rollout, from the object alone.

/** @typedef {{tone: Tone, text: string, why?: string}} WorkloadState */

/** @type {(workload: Json, type: string, value: string) => Json | undefined} */
const condition = ({ status }, type, value) => status?.conditions?.find((found) => found.type === type && found.status === value);

/**
 * The numbers of pods. `outdated` are those that a rollout has yet to replace.
 * @param {string} kind
 * @param {Json} workload
 */
export function podCounts(kind, { spec, status = {} }) {
  const isDaemonSet = kind === "DaemonSet";
  const wanted = (isDaemonSet ? status.desiredNumberScheduled : spec.replicas) ?? 0;
  const present = (isDaemonSet ? status.currentNumberScheduled : status.replicas) ?? 0;
  const ready = (isDaemonSet ? status.numberReady : status.readyReplicas) ?? 0;
  const updated = kind === "ReplicaSet" ? present : (isDaemonSet ? status.updatedNumberScheduled : status.updatedReplicas) ?? 0;

  // A StatefulSet leaves the pods below its partition as they are.
  const held = spec.updateStrategy?.rollingUpdate?.partition ?? 0;
  return { wanted, ready, outdated: Math.max(0, present - updated - held) };
}

/**
 * Old pods can keep a workload ready while its new ones fail, so it is good only after its rollout has ended.
 * @type {(kind: string, workload: Json) => WorkloadState}
 */
export function workloadState(kind, workload) {
  const { metadata, spec, status = {} } = workload;
  if (kind === "CronJob") return { tone: "quiet", text: spec.suspend ? "suspended" : spec.schedule };

  const failure = condition(workload, "ReplicaFailure", "True") ?? condition(workload, "Failed", "True");
  if (failure) return { tone: "bad", text: failure.reason, why: failure.message };
  if (kind === "Job" && condition(workload, "Complete", "True")) return { tone: "quiet", text: "complete" };
  if (kind === "Job") return spec.suspend ? { tone: "quiet", text: "suspended" } : { tone: "good", text: "running" };

  const { wanted, ready, outdated } = podCounts(kind, workload);
  const text = `${ready} of ${wanted} ready`;
  const stall = condition(workload, "Progressing", "False");
  if (stall) return { tone: "bad", text: `${text}, rollout stalled`, why: stall.message };

  const isDown = wanted > 0 && ready === 0;
  if (outdated === 0 && status.observedGeneration >= metadata.generation) return { tone: isDown ? "bad" : ready < wanted ? "warn" : "good", text };

  const tone = isDown ? "bad" : "warn";
  if (spec.paused) return { tone, text: `${text}, rollout paused` };
  if (spec.updateStrategy?.type === "OnDelete") return { tone, text: `${text}, not updated`, why: "A pod is updated only when you delete it." };
  return { tone, text: `${text}, rolling out` };
}
