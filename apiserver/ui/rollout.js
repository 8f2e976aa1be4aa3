// The state of a workload and of its rollout.

import { counted } from "./dom.js";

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
 * @param {string} kind
 * @param {Json} workload
 * @param {Json[]} [children] The Jobs of a CronJob or the pods of a Job, each with its `state`.
 * @returns {WorkloadState}
 */
export function workloadState(kind, workload, children = []) {
  if (kind === "CronJob") return cronJobState(workload, children);
  if (kind === "Job") return jobState(workload, children);

  const { metadata, spec, status = {} } = workload;
  const failure = condition(workload, "ReplicaFailure", "True");
  if (failure) return { tone: "bad", text: failure.reason, why: failure.message };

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

/**
 * A Job has the condition Failed only after its last attempt, which can take hours.
 * @type {(job: Json, pods: Json[]) => WorkloadState}
 */
function jobState(job, pods) {
  const { spec, status = {} } = job;
  const failure = condition(job, "Failed", "True") ?? condition(job, "FailureTarget", "True");
  if (failure) return { tone: "bad", text: failure.reason, why: failure.message };
  if (condition(job, "Complete", "True") ?? condition(job, "SuccessCriteriaMet", "True")) return { tone: "quiet", text: "complete" };
  if (spec.suspend) return { tone: "quiet", text: "suspended" };
  if (status.failed > 0) return { tone: "bad", text: "retrying", why: `${counted(status.failed, "pod")} failed so far.` };

  const failing = pods.find(({ state }) => state.tone === "bad");
  if (failing) return { tone: "bad", text: failing.state.text, why: failing.state.why };

  // With the policy OnFailure, a container restarts in its pod and is ready until it fails again.
  const hasRestarted = pods.some((pod) => pod.status?.containerStatuses?.some(({ restartCount }) => restartCount > 0));
  if (hasRestarted) return { tone: "bad", text: "retrying", why: "A container has failed and was restarted." };
  return status.ready > 0 ? { tone: "good", text: "running" } : { tone: "warn", text: "no pod is running" };
}

/** @type {(cronJob: Json, jobs: Json[]) => WorkloadState} */
function cronJobState({ spec, status = {} }, jobs) {
  const text = spec.suspend ? "suspended" : spec.schedule;
  const last = newestFirst(jobs).find((job) => job.state.tone === "bad" || condition(job, "Complete", "True"));
  const success = status.lastSuccessfulTime ?? "";

  // The Job of a later success, or that of the failure itself, may have been deleted.
  if (last?.state.tone === "bad" && last.metadata.creationTimestamp > success) {
    return { tone: "bad", text: `${text}, last run failing`, why: `${last.metadata.name}: ${last.state.text}` };
  }
  const isEnded = !status.active?.length && !jobs.some(({ metadata }) => metadata.creationTimestamp >= status.lastScheduleTime);
  return isEnded && status.lastScheduleTime > success ? { tone: "warn", text: `${text}, last run did not succeed` } : { tone: "quiet", text };
}

/** @param {Json[]} objects */
export const newestFirst = (objects) => objects.toSorted((one, other) => other.metadata.creationTimestamp.localeCompare(one.metadata.creationTimestamp));
