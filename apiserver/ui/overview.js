// Whether the cluster or a namespace is healthy, and what to do if it is not: the facts of `kontiki status`.

import * as api from "./api.js";
import { charts } from "./charts.js";
import { advice, command } from "./command.js";
import { ago, bytes, card, clock, counted, duration, h, link, mark, number, problem, quiet, secondsSince, tile } from "./dom.js";
import { recoveredCard } from "./evidence.js";
import { namespacePicker, objectLink } from "./lists.js";
import { revertButton, undeleteButton } from "./revert.js";
import { show } from "./show.js";
import { paged, table } from "./table.js";
import { workloadList } from "./workloads.js";

/** @type {Record<string, Tone>} */
const TONES = { healthy: "good", degraded: "warn", unavailable: "bad", critical: "bad", warning: "warn", info: "quiet" };
/** The subjects of findings that are no objects, whatever custom kinds the cluster has. */
const NO_OBJECTS = ["server", "check", "user", "webhook", "manifest", "rotation"];
/** The warnings which mean that something already fails. */
const OUTAGES = ["WorkloadDown", "ServiceDown", "RolloutStalled", "CronJobFailing", "VolumeLost", "VolumeFull"];
const FINDINGS_MAX = 15;
/** The server gives up its own checks earlier. */
const STATUS_SECONDS_MAX = 25;
/** A slow answer must not leave an old health on the page for long. */
const PAUSE_SECONDS_MAX = 10;

/** @type {View} */
export async function overview(body, parameters, signal) {
  const { namespace } = parameters;
  const subject = namespace ? `namespace ${namespace}` : "cluster";
  const [heading, details] = [h("h1"), h("div", { class: "stack" })];
  const wait = () => {
    show(heading, mark("quiet", `Checking the ${subject}…`));
    show(details);
  };
  wait();

  // A hidden tab does not ask, so its answer may be hours old.
  const waitIfVisible = () => {
    if (document.hidden) return;
    wait();
    api.refresh();
  };
  document.addEventListener("visibilitychange", waitIfVisible, { signal });

  body.append(h("div", { class: "controls" }, heading, namespacePicker("overview", { namespace })), details,
    namespace ? workloadList({ namespace }, signal) : charts(signal, ["requests", "latency", "writes", "size", "cpu", "memory"]));

  api.repeat(signal, 5, async () => {
    const discovery = api.resources().catch(() => []);
    const status = await api.getWithin(STATUS_SECONDS_MAX, `/kontiki/v1/${namespace ? "namespace-status" : "status"}`, { namespace });
    // The status does not wait long for the links to its subjects.
    const resources = await Promise.race([discovery, new Promise((resolve) => setTimeout(resolve, 1000, []))]);
    show(heading, headline(subject, status));
    show(details, page(status, parameters, resources));
  }, (error) => {
    show(heading, headline(subject, {}));
    show(details, card("The status cannot be loaded", problem(error), !namespace && h("p", {}, "On a server, try ", command`kontiki status`, ".")));
  }, PAUSE_SECONDS_MAX);
}

/** @type {(subject: string, status: Json) => Child} */
function headline(subject, { health = "unknown", workers, findings = [] }) {
  const down = findings.filter(({ name }) => name === "WorkloadDown").length;
  if (down > 0) return mark("bad", `The ${subject} is ${health}; ${counted(down, "workload")} ${down > 1 ? "are" : "is"} down`);

  if (health === "unknown") {
    const isChanging = findings.length > 0 && findings.every((one) => one.health !== "unknown" || one.name === "NotSettled");
    return mark("warn", isChanging ? `The ${subject} has not settled` : `The health of the ${subject} is unknown`);
  }

  const unready = workers?.unreadyWorkloads?.length;
  const stalled = findings.filter(({ name }) => name === "RolloutStalled").length;
  const failing = workers?.failingPods?.length;
  const trouble = [
    unready > 0 && `${counted(unready, "workload")} ${unready > 1 ? "have" : "has"} no ready pod`,
    stalled > 0 && `${counted(stalled, "rollout")} ${stalled > 1 ? "have" : "has"} stalled`,
    failing > 0 && `${counted(failing, "pod")} ${failing > 1 ? "keep" : "keeps"} failing`,
  ].find(Boolean);

  if (!trouble) return mark(TONES[health] ?? "warn", `The ${subject} is ${health}`);
  return mark(TONES[health] === "bad" ? "bad" : "warn", `The ${subject} is ${health}; ${trouble}`);
}

/** @type {(status: Json, parameters: ViewParameters, resources: Resource[]) => Child} */
function page(status, parameters, resources) {
  /** @type {Json[][]} Symptoms directly follow their cause. */
  const all = [];
  for (const one of status.findings) (one.cause ? all.at(-1) : undefined)?.push(one) ?? all.push([one]);
  const [findings, pager] = paged({ view: "overview", parameters, key: "findings", size: FINDINGS_MAX }, all);
  return [
    !parameters.namespace && h("div", { class: "tiles" }, tiles(status)),
    findings.length > 0 && h("section", { id: "findings" }, h("h2", {}, "What to do"),
      h("ul", { class: "findings" }, findings.map((one) => incident(one, resources))), pager),
    recoveredCard(status),
    !parameters.namespace && card("Servers", members(status)),
  ];
}

/**
 * A finding, what it has taken down, and the next step. Other symptoms are folded.
 * @type {(findings: Json[], resources: Resource[]) => Child}
 */
function incident([cause, ...symptoms], resources) {
  /** @param {Json} one */
  const isMain = (one) => one.name === "WorkloadDown" || one.cause.hasNextStep;
  const shown = symptoms.filter(isMain).filter((one, index) => index < FINDINGS_MAX || one.name === "VolumeLost");
  const folded = symptoms.filter((one) => !shown.includes(one));
  const steps = symptoms.filter((one) => one.cause.hasNextStep);
  /** @param {Json[]} some */
  const list = (some) => h("ul", { class: "tree" }, some.map((one) => h("li", {}, finding(one, resources))));
  return h("li", { "data-key": `${cause.name} ${cause.subject}` }, finding(cause, resources), shown.length > 0 && list(shown),
    folded.length > 0 && h("details", {}, h("summary", {}, counted(folded.length, "further symptom")), list(folded)),
    [...new Set((steps.length ? steps : [cause]).map(({ fix }) => fix))].filter(Boolean).map(advice));
}

/** @type {(finding: Json, resources: Resource[]) => Child} */
function finding({ health, name, severity, subject, what, changes = [] }, resources) {
  const [kind, ...path] = subject?.split("/") ?? [];
  const resource = !NO_OBJECTS.includes(kind) &&
    resources.find((one) => [one.kind.toLowerCase(), one.resource].includes(kind) && path.length === (one.namespaced ? 2 : 1))?.resource;
  return [
    h("p", { class: "controls" }, mark(OUTAGES.includes(name) ? "bad" : TONES[severity ?? health] ?? "warn", severity ?? health), name && h("strong", {}, name),
      resource ? objectLink(resource, { namespace: path.at(-2), name: path.at(-1) }, subject) : subject && quiet(subject),
      health === "unknown" && name !== "NotSettled" && quiet("not checked")),
    h("p", {}, what),
    changes.map((change) => earlierChange(change, resources))];
}

/**
 * A change that came before a finding, and need not be its cause.
 * @type {(change: Json, resources: Resource[]) => Child}
 */
function earlierChange({ resource, namespace, name, before, time, user, client, what, undo = "" }, resources) {
  const target = { resource, namespace, name };
  const writer = client && user ? `${client} (user ${user})` : client || user || "the server";
  // Pushed images are no objects of the API.
  const isObject = resources.some((one) => one.resource === resource);

  return h("p", { class: "controls change" }, h("span", {}, quiet(`changed ${ago(time)} by ${writer}: `), what),
    isObject && link("timeline", target, "History"),
    // The server names no such command if Argo CD, Flux or the manifests folder would take it back.
    /^kontiki\srevert\s/.test(undo) && revertButton(target, before),
    /^kontiki\sundelete\s/.test(undo) && undeleteButton(target));
}

/** @param {Json} status */
function tiles({ mayFail, members, workers, backups, volumeBackups, certificates, store }) {
  const voters = members.filter((member) => member.role !== "learner");
  const answering = voters.filter((member) => member.reachable !== false).length;
  const unready = workers?.unreadyNodes.length;
  const certificate = certificates?.[0];
  return [
    mayFail !== undefined &&
      tile("Servers that may fail", mayFail ?? "No quorum", `${answering} of ${voters.length} answer`, !mayFail && "warn"),
    workers && tile("Nodes ready", `${workers.nodes - unready} of ${workers.nodes}`,
      `${counted(workers.pendingPods.length, "pod")} pending`, unready > 0 && "warn"),
    backups && lastBackup(backups, volumeBackups),
    certificate && tile("Next certificate ends", `in ${duration(Math.max(0, -secondsSince(certificate.expires)))}`,
      `${certificate.identity}, on this server`, certificate.state !== "ok" && "warn"),
    store && tile("History reaches back to", clock(store.history.since.time), `revision ${store.history.since.revision}`),
  ];
}

/**
 * How much would be lost if all hosts were lost now.
 * @type {(objects: Json, volumes?: Json) => Child}
 */
function lastBackup({ last, archivedUntil, failure }, volumes) {
  /** @param {string} time */
  const lost = (time) => duration(Math.max(0, secondsSince(time)));
  const ofVolumes = [volumes?.oldest && `up to ${lost(volumes.oldest)} of volumes`, volumes?.without > 0 && `all of ${counted(volumes?.without, "volume")}`];
  const parts = [last ? `${lost(archivedUntil ?? last.time)} of objects` : "all objects", ...ofVolumes].filter(Boolean);
  const oldest = [archivedUntil ?? last?.time, volumes?.oldest].filter(Boolean).sort()[0];
  const note = `A loss now would cost ${parts.join(", ")}.${last && !last.verified ? " Not verified." : ""}`;
  if (volumes?.hookFailed > 0) {
    return tile("Last backup", "Incomplete", `The hook of the last backup has failed for ${counted(volumes?.hookFailed, "volume")}.`, "warn");
  }
  return tile("Last backup", last ? ago(oldest) : "None", note, (!last || failure || volumes?.without > 0) && "warn");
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
