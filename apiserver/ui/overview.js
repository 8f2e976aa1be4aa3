// Whether the cluster is healthy, and what to do if it is not: the facts of `kontiki status`.

import * as api from "./api.js";
import { charts } from "./charts.js";
import { ago, bytes, card, clock, code, counted, duration, h, mark, number, problem, quiet, secondsSince, show, table, tile } from "./dom.js";
import { objectLink, paged } from "./lists.js";

/** @type {Record<string, Tone>} */
const TONES = { healthy: "good", degraded: "warn", unavailable: "bad", critical: "bad", warning: "warn", info: "quiet" };
/** The subjects of findings that are no objects, whatever custom kinds the cluster has. */
const NO_OBJECTS = ["server", "check", "user", "webhook", "manifest", "rotation"];
const FINDINGS_MAX = 15;
/** The server gives up its own checks earlier. */
const STATUS_SECONDS_MAX = 25;
/** A slow answer must not leave an old health on the page for long. */
const PAUSE_SECONDS_MAX = 10;

/** @type {View} */
export async function overview(body, parameters, signal) {
  const [heading, details] = [h("h1"), h("div", { class: "stack" })];
  const wait = () => {
    heading.replaceChildren(mark("quiet", "Checking the cluster…"));
    details.replaceChildren();
  };
  wait();
  const discovery = api.resources().catch(() => []);
  // A hidden tab does not ask, so its answer may be hours old.
  document.addEventListener("visibilitychange", () => document.hidden || wait(), { signal });
  body.append(heading, details, charts(signal, ["requests", "latency", "writes", "size", "cpu", "memory"]));
  api.repeat(signal, 5, async () => {
    const status = await api.getWithin(STATUS_SECONDS_MAX, "/kontiki/v1/status");
    // The status does not wait long for the links to its subjects.
    const resources = await Promise.race([discovery, new Promise((resolve) => setTimeout(resolve, 1000, []))]);
    const [title, content] = [headline(status), page(status, parameters, resources)];
    // Selected text delays an update, but must not keep an earlier health on the page.
    if (heading.textContent !== title.textContent) [heading, details].forEach((box) => box.replaceChildren());
    show(heading, title);
    show(details, content);
  }, (error) => {
    heading.replaceChildren(headline({}));
    details.replaceChildren(card("The status cannot be loaded", problem(error), h("p", {}, "On a server, try ", code("kontiki status"), ".")));
  }, PAUSE_SECONDS_MAX);
}

/** @param {Json} status */
function headline({ health = "unknown", workers }) {
  if (health === "unknown") return mark("warn", "The health of the cluster is unknown");
  const failing = workers?.failingPods?.length;
  const but = failing > 0 ? `; ${counted(failing, "pod")} ${failing > 1 ? "keep" : "keeps"} failing` : "";
  return mark(TONES[health] ?? "warn", `The cluster is ${health}${but}`);
}

/** @type {(status: Json, parameters: ViewParameters, resources: Resource[]) => Child} */
function page(status, parameters, resources) {
  const [findings, pager] = paged("overview", parameters, status.findings, "findings", FINDINGS_MAX);
  return [
    h("div", { class: "tiles" }, tiles(status)),
    findings.length > 0 && card("What to do", h("ul", { class: "findings" }, findings.map((one) => finding(one, resources))), pager),
    card("Servers", members(status)),
  ];
}

/** @type {(finding: Json, resources: Resource[]) => Child} */
function finding({ health, name, severity, subject, what, fix }, resources) {
  const [kind, ...path] = subject?.split("/") ?? [];
  const resource = !NO_OBJECTS.includes(kind) &&
    resources.find((one) => [one.kind.toLowerCase(), one.resource].includes(kind) && path.length === (one.namespaced ? 2 : 1))?.resource;
  return h("li", {},
    h("p", { class: "controls" }, mark(TONES[severity ?? health] ?? "warn", severity ?? health), name && h("strong", {}, name),
      resource ? objectLink(resource, { namespace: path.at(-2), name: path.at(-1) }, subject) : subject && quiet(subject),
      health === "unknown" && quiet("not checked")),
    h("p", {}, what), h("p", {}, code(fix)));
}

/** @param {Json} status */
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
      `${certificate.identity}, on this server`, certificate.state !== "ok" && "warn"),
    store && tile("History reaches back to", clock(store.history.since.time), `revision ${store.history.since.revision}`),
  ];
}

/** @param {Json} status */
function members({ members, servers = [], store }) {
  /** @param {Json} member */
  const disks = ({ id }) => {
    const own = servers.find((server) => server.id === id);
    return own?.disks?.length ? own.disks.map((disk) => h("div", {}, bytes(disk.freeBytes), quiet(` ${disk.use}`))) : quiet("unknown");
  };
  const state = ({ reachable }) =>
    reachable == null ? quiet("unknown") : reachable ? mark("good", "reachable") : mark("bad", "unreachable");
  return [
    table([
      ["Name", (member) => member.name],
      ["Address", (member) => member.address],
      ["Role", ({ role, witness }) => (witness && role !== "learner" ? "witness" : role)],
      ["State", state],
      ["Version", (member) => member.version],
      ["Free space", disks],
      ["Entries behind", ({ behind }) => behind != null && number(behind), "number"],
      ["Clock differs by", ({ skewMs }) => skewMs != null && `${number(skewMs)} ms`, "number"],
    ], members.toSorted((one, other) => one.address.localeCompare(other.address)), "This server keeps its objects in memory and has no peers."),
    store?.fsync.count > 0 &&
      h("p", { class: "quiet" }, `On this server, 99 % of the disk syncs take less than ${duration(store.fsync.p99)}.`),
  ];
}
