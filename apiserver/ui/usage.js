// The columns that tables of pods share: restarts, age, node, and the use of CPU and memory.

import * as api from "./api.js";
import { age, bytes, cores, number, quantity } from "./dom.js";
import { objectLink, qualified } from "./lists.js";
import { may } from "./permissions.js";

/** @typedef {Map<string, Json[]>} Usage The measured containers of each pod, by its qualified name. */

/** The server asks the nodes for each request, and they measure every ten seconds. */
const SAMPLE_SECONDS = 10;
/** A node that does not answer must not delay a table. Its next update has the answer. */
const WAIT_MS_MAX = 1000;

/**
 * Returns a function that gives the latest known usage of the selected pods. It has none for a user who may not read it.
 * @returns {(namespace: string, labelSelector?: string) => Promise<Usage>}
 */
export function usageReader() {
  /** @type {Map<string, {usage: Usage, due: number}>} */
  const samples = new Map();

  return async (namespace, labelSelector) => {
    if (!may("list", "pods.metrics.k8s.io", { namespace })) return new Map();

    const sample = samples.get(namespace) ?? { usage: new Map(), due: 0 };
    samples.set(namespace, sample);
    if (performance.now() < sample.due) return sample.usage;

    sample.due = Infinity;
    const path = api.pathOf("metrics.k8s.io/v1beta1", "pods", namespace);
    const reading = api.get(path, { labelSelector }).catch(() => ({ items: [] })).then(({ items }) => {
      sample.usage = new Map(items.map(({ metadata, containers }) => [qualified(metadata), containers]));
      sample.due = performance.now() + SAMPLE_SECONDS * 1000;
    });

    await Promise.race([reading, new Promise((wake) => setTimeout(wake, WAIT_MS_MAX))]);
    return sample.usage;
  };
}

/**
 * A row that is no pod shows the sums of its pods.
 * @param {Usage} usage
 * @param {(row: Json) => Json[]} podsOf
 * @returns {Column[]}
 */
export function podColumns(usage, podsOf) {
  /** @param {number[]} values */
  const sum = (values) => values.reduce((total, value) => total + value, 0);

  /** @param {Json} row */
  const restarts = (row) => {
    const containers = podsOf(row).flatMap(({ status }) => [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])]);
    return containers.length > 0 && number(sum(containers.map(({ restartCount }) => restartCount)));
  };

  /** @type {(resource: string, format: (value: number) => string) => Column[1]} */
  const used = (resource, format) => (row) => {
    const containers = podsOf(row).flatMap(({ metadata }) => usage.get(qualified(metadata)) ?? []);
    return containers.length > 0 && format(sum(containers.map((container) => quantity(container.usage[resource]))));
  };

  return [
    ["Restarts", restarts, "number"],
    ["Age", ({ metadata }) => age(metadata.creationTimestamp), "number"],
    ["Node", ({ spec }) => !!spec.nodeName && objectLink("nodes", { name: spec.nodeName }), "titled"],
    ["CPU", used("cpu", cores), "number"],
    ["Memory", used("memory", bytes), "number"],
  ];
}

/** @type {(resources: Json | undefined, resource: string, format: (value: number) => string) => string} */
export function bounds(resources, resource, format) {
  return ["request", "limit"].map((bound) => {
    const amount = resources?.[`${bound}s`]?.[resource];
    return amount ? `${bound} ${format(quantity(amount))}` : `no ${bound}`;
  }).join(", ");
}
