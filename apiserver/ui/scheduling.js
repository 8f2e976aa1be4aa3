// The scheduler's reason against each node for a pod that waits.

import * as api from "./api.js";
import { bytes, code, cores, h, mark, number, quiet } from "./dom.js";
import { objectLink } from "./lists.js";
import { table } from "./table.js";

const NODES_MAX = 10;

/** @param {ViewParameters} parameters */
export async function reasons(parameters) {
  const { namespace, pod } = parameters;
  const { nodes, message } = await api.get("/kontiki/v1/scheduling", { namespace, pod }).catch(({ message }) => ({ nodes: [], message }));
  nodes.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
  const paging = { view: "workloads", parameters, key: "nodes", size: NODES_MAX };
  return [h("h3", {}, "Reason for each node"),
    table([["Node", (node) => objectLink("nodes", node), "long"], ["Reason", reason, "long"]], nodes, message ?? "The cluster has no nodes.", { paging })];
}

/** @param {{reasons: string[], taint?: string, lacking?: {resource: string, requested: number, free: number}[]}} node */
function reason({ reasons, taint, lacking = [] }) {
  if (!reasons.length) return mark("good", "passes the built-in filters");
  const amounts = lacking.map(({ resource, requested, free }) => {
    const format = resource === "cpu" ? (amount) => cores(amount / 1000) : /^(memory|ephemeral-storage|hugepages-)/.test(resource) ? bytes : number;
    return h("div", {}, quiet(`${resource}: ${format(requested)} requested, ${format(free)} free`));
  });
  return [reasons.map((text) => text.replace(/^node\(s\) (were )?/, "")).join(", "), taint && [" ", code(taint)], amounts];
}
