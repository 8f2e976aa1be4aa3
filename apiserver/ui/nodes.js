// The nodes with their use of CPU and memory, and one node with its conditions and pods.

import * as api from "./api.js";
import { charts } from "./charts.js";
import { age, ago, bytes, card, code, cores, gauge, h, link, mark, quantity, quiet } from "./dom.js";
import { eventsOf, eventTable, isPart, live, objectLink, serverPager } from "./lists.js";
import { objectTable } from "./objects.js";
import { may } from "./permissions.js";
import { ROWS_MAX, table } from "./table.js";

const HOSTNAME = "kubernetes.io/hostname";

/** @type {View} */
export async function nodes(body, parameters, signal) {
  const { name, after } = parameters;
  const links = name && [link("objects", { resource: "nodes", name }, "Manifest"), link("timeline", { resource: "nodes", name }, "History")];
  body.append(h("div", { class: "controls" }, h("h1", {}, name ? `Node ${name}` : "Nodes"), links), charts(signal, ["cpu", "memory"], name));
  if (name) {
    const pods = async () => card("Pods", await objectTable("nodes", parameters, await api.find("pods"), { fieldSelector: `spec.nodeName=${name}` }));
    return body.append(live(signal, 10, () => details(name)), live(signal, 10, pods));
  }
  body.append(live(signal, 10, async () => {
    const list = await api.page("/api/v1/nodes", { limit: ROWS_MAX, continue: after });
    return h("section", {}, await nodeTable(list.items, isPart(list, after)), serverPager("nodes", parameters, list));
  }));
}

/** @type {(items: Json[], isPart?: boolean) => Promise<Child>} */
async function nodeTable(items, isPart) {
  // The server asks the agent of each selected node.
  const hosts = items.filter(isReady).flatMap(({ metadata }) => metadata.labels?.[HOSTNAME] ?? []);
  const measured = hosts.length === 0 || !may("list", "nodes.metrics.k8s.io") ? { items: [] }
    : await api.get("/apis/metrics.k8s.io/v1beta1/nodes", { labelSelector: `${HOSTNAME} in (${hosts})` }).catch(() => ({ items: [] }));
  /** @type {(resource: string, format: (value: number) => string) => Column[1]} */
  const use = (resource, format) => ({ metadata, status }) => {
    const used = measured.items.find((one) => one.metadata.name === metadata.name)?.usage[resource];
    const total = quantity(status.capacity?.[resource]);
    return used ? gauge(quantity(used), total, format) : quiet(`${format(total)}, not measured`);
  };
  return table([
    ["Name", ({ metadata }) => objectLink("nodes", metadata), "long"],
    ["State", state],
    ["Address", ({ status }) => status.addresses?.find(({ type }) => type === "InternalIP")?.address],
    ["Version", ({ status }) => status.nodeInfo?.kubeletVersion],
    ["Age", ({ metadata }) => age(metadata.creationTimestamp), "number"],
    ["CPU", use("cpu", cores), "long titled"],
    ["Memory", use("memory", bytes), "long"],
  ], items, "The cluster has no nodes.", { isPart });
}

/** @param {Json} node */
function isReady(node) {
  return node.status.conditions?.some(({ type, status }) => type === "Ready" && status === "True");
}

/** @param {Json} node */
function state(node) {
  if (!isReady(node)) return mark("bad", "Not ready");
  const pressure = node.status.conditions.find(({ type, status }) => /Pressure$|Unavailable$/.test(type) && status === "True");
  return pressure || node.spec.unschedulable ? mark("warn", pressure?.type ?? "Cordoned") : mark("good", "Ready");
}

/** @param {string} name */
async function details(name) {
  const node = await api.get(api.pathOf("v1", "nodes", "", name));
  const taints = node.spec.taints?.map(({ key, value, effect }) => [" ", code(`${key}${value ? `=${value}` : ""}:${effect}`)]);
  return [
    h("section", {}, await nodeTable([node]), taints && h("p", {}, "Taints:", taints)),
    h("div", { class: "columns" },
      card("Conditions", table([
        ["Type", (row) => row.type], ["Status", (row) => row.status],
        ["Changed", (row) => row.lastTransitionTime && ago(row.lastTransitionTime)], ["Message", (row) => row.message, "long"],
      ], node.status.conditions ?? [], "Its agent has not reported yet.")),
      card("Events", eventTable(await eventsOf(node)))),
  ];
}
