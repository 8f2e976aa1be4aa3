// Whether the cluster is healthy, and what to do if it is not: the facts of `kontiki status`.

import * as api from "./api.js";
import { charts } from "./charts.js";
import { ago, card, clock, code, counted, duration, h, link, mark, number, quiet, secondsSince, table, tile } from "./dom.js";
import { live, paged, qualified } from "./lists.js";

const TONES = { healthy: "good", degraded: "warn", unavailable: "bad" };
const PODS_MAX = 10;

/** @type {View} */
export async function overview(body, parameters, signal) {
  body.append(live(signal, 5, async () => page(await api.get("/kontiki/v1/status"), parameters)),
    charts(signal, ["requests", "latency", "writes", "size", "cpu", "memory"]));
}

function page(status, parameters) {
  const failing = status.workers?.failingPods ?? [];
  const listed = new Set(failing.map(qualified));
  const pending = (status.workers?.pendingPods ?? []).filter((pod) => !listed.has(qualified(pod)));
  // Pods have their own tables, with links.
  const findings = status.findings.filter(({ what }) => !what.startsWith("pod "));
  const but = failing.length > 0 ? `; ${counted(failing.length, "pod")} ${failing.length > 1 ? "keep" : "keeps"} failing` : "";
  return [
    h("h1", {}, mark(TONES[status.health], `The cluster is ${status.health}${but}`)),
    h("div", { class: "tiles" }, tiles(status)),
    findings.length > 0 && card("What to do", h("ul", { class: "findings" }, findings.map(finding))),
    pods("Failing pods", paged("overview", parameters, failing, "failing", PODS_MAX)),
    card("Servers", members(status)),
    pods("Pending pods", paged("overview", parameters, pending, "pending", PODS_MAX)),
  ];
}

function pods(title, [list, pager]) {
  return list.length > 0 && card(title, table([
    ["Pod", (pod) => link("workloads", { namespace: pod.namespace, pod: pod.name }, qualified(pod)), "long"],
    ["Reason", (pod) => pod.reason, "long"],
  ], list), pager);
}

function finding({ health, what, fix }) {
  const tone = health === "healthy" ? "quiet" : TONES[health];
  return h("li", {}, h("p", {}, mark(tone, ""), what), h("p", {}, code(fix)));
}

function tiles({ mayFail, members, workers, backups, certificates, store }) {
  const voters = members.filter((member) => member.role !== "learner");
  const answering = voters.filter((member) => member.reachable !== false).length;
  const unready = workers?.unreadyNodes.length;
  const [certificate, backup] = [certificates?.[0], backups?.last];
  return [
    mayFail !== undefined &&
      tile("Servers that may fail", mayFail ?? "No quorum", `${answering} of ${voters.length} answer`, !mayFail && "warn"),
    workers && tile("Nodes ready", `${workers.nodes - unready} of ${workers.nodes}`,
      `${counted(workers.pendingPods.length, "pod")} pending`, unready > 0 && "warn"),
    backups && tile("Last backup", backup ? ago(backup.time) : "None",
      backup && (backup.verified ? "verified" : "not verified"), (!backup || backups.failure) && "warn"),
    certificate && tile("Next certificate ends", `in ${duration(Math.max(0, -secondsSince(certificate.expires)))}`,
      certificate.identity, certificate.state !== "ok" && "warn"),
    store && tile("History reaches back to", clock(store.history.since.time), `revision ${store.history.since.revision}`),
  ];
}

function members({ members, store }) {
  const state = ({ reachable }) =>
    reachable == null ? quiet("unknown") : reachable ? mark("good", "reachable") : mark("bad", "unreachable");
  return [
    table([
      ["Name", (member) => member.name],
      ["Address", (member) => member.address],
      ["Role", (member) => member.role],
      ["State", state],
      ["Version", (member) => member.version],
      ["Entries behind", ({ behind }) => behind != null && number(behind), "number"],
      ["Clock differs by", ({ skewMs }) => skewMs != null && `${number(skewMs)} ms`, "number"],
    ], members.toSorted((one, other) => one.address.localeCompare(other.address)), "This server keeps its objects in memory and has no peers."),
    store?.fsync.count > 0 &&
      h("p", { class: "quiet" }, `On this server, 99 % of the disk syncs take less than ${duration(store.fsync.p99)}.`),
  ];
}
