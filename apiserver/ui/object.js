// The history of one object: its versions, a difference, its failures, the last writer of each field, revert and undelete.

import * as api from "./api.js";
import { card, clock, counted, h, link, mark, problem, query, quiet } from "./dom.js";
import { evidenceCard, readEvidence } from "./evidence.js";
import { live, qualified } from "./lists.js";
import { may } from "./permissions.js";
import { differences, revertButton, undeleteButton, value } from "./revert.js";
import { table } from "./table.js";

const VERSIONS_MAX = 100;
const TONES = { created: "good", updated: "quiet", deleting: "warn", deleted: "bad" };

export const change = (row) => mark(TONES[row.change], row.change === "deleting" ? "deletion requested" : row.change);

/**
 * The writer of a deletion is the user who asked for it, which the history may no longer have.
 * @param {Json} row
 */
export function writer({ user, client, change, writtenBy }) {
  if (!user && (writtenBy || (!client && change?.startsWith("delet")))) return "unknown";
  return user && client ? `${client} (${user})` : user || client || "the server";
}

/**
 * The writer, with the object whose deletion has caused this one and the component that has completed it.
 * @param {Json} row
 */
export function cause(row) {
  return [writer(row),
    row.with && h("div", { class: "quiet" }, "deleted with ", link("timeline", row.with, `${row.with.resource} ${qualified(row.with)}`)),
    row.writtenBy && h("div", { class: "quiet" }, `written by ${writer(row.writtenBy)}`)];
}

/**
 * A revision within a transaction stands for its end, so the state before a change is that of the older version.
 * @type {(versions: Json[], row: Json) => number}
 */
export const revisionBefore = (versions, row) => versions[versions.indexOf(row) + 1]?.revision ?? row.revision - 1;

/** Adds the writes of controllers and node agents to the timeline, or to the versions of an object. */
export function automaticSwitch(parameters) {
  const onchange = () => (location.hash = `timeline?${query({ ...parameters, all: parameters.all ? "" : "true" })}`);
  return h("label", {}, h("input", { id: "automatic", type: "checkbox", checked: !!parameters.all, onchange }), " Automatic writes");
}

/** @type {(body: HTMLElement, target: ObjectName, parameters: ViewParameters, signal: AbortSignal) => Promise<void>} */
export async function object(body, target, parameters, signal) {
  const [{ resource, namespace, name }, { from, to, all }] = [target, parameters];
  body.append(h("div", { class: "controls" }, h("h1", {}, `${resource} ${qualified(target)}`),
    link("objects", target, "Manifest"), link("timeline", { namespace }, "All changes"), automaticSwitch({ ...target, all })));
  const { groupVersion, plural } = await api.find(resource);
  const path = api.pathOf(groupVersion, plural, namespace, name);

  body.append(live(signal, 10, async () => {
    const report = await api.get(path, { history: "versions", automatic: !!all, limit: VERSIONS_MAX });
    const { versions, conflicts } = report;
    const isDeleted = versions[0]?.change === "deleted";
    const first = versions.find((row) => from === `rev:${row.revision - 1}` && row.request === "transactions");

    return [
      isDeleted && deletionCard(target, versions[0]),
      conflicts.length > 0 && conflictsCard(conflicts),
      from && await api.get(path, { history: "diff", from: first ? `rev:${revisionBefore(versions, first)}` : from, to }).then(diffCard, problem),
      versionsCard(report, target, parameters),
      evidenceCard(await readEvidence(path), namespace, "timeline", parameters),
      !isDeleted && await api.get(path, { history: "blame" }).then((blame) => blameCard(blame, parameters), problem),
    ];
  }));
}

/** @type {(report: Json, target: ObjectName, parameters: ViewParameters) => Child} */
function versionsCard({ versions, since, hidden, isCut }, target, parameters) {
  const mayRevert = versions[0]?.change !== "deleted" && may("update", target.resource, target);
  const difference = ({ revision }) => link("timeline", { ...target, all: parameters.all, from: `rev:${revision - 1}`, to: `rev:${revision}` }, revision);

  return card("Versions", table([
    ["Time", (row) => clock(row.time)],
    ["Revision", difference, "number"],
    ["Change", change],
    ["Writer", cause, "long"],
    ["Fields", (row) => row.fields.slice(0, 5).map((field) => h("div", {}, field.path)).concat(more(row)), "long"],
    mayRevert && ["Repair", (row) => row.change === "updated" && revertButton(target, revisionBefore(versions, row)), "buttons"],
  ], versions, `No change was found. The history reaches back to ${clock(since.time)}.`, { paging: { view: "timeline", parameters, size: 10 } }),
  h("p", { class: "quiet" }, hidden > 0 && `Not shown: ${counted(hidden, "automatic write")}. `,
    (isCut || versions.length === VERSIONS_MAX) && "The timeline has the older changes."));
}

/** @type {(report: Json, parameters: ViewParameters) => Child} */
function blameCard({ fields }, parameters) {
  return card("Last writer of each field", table([
    ["Field", (row) => row.path, "long"], ["Value", (row) => value(row.value), "long"],
    ["Writer", writer, "long"], ["Time", (row) => row.time && clock(row.time)],
  ], fields.filter((row) => parameters.all || !row.path.startsWith("status.")), "The object has no fields.",
  { paging: { view: "timeline", parameters, key: "fields" } }));
}

function more({ fields, moreFields }) {
  const count = fields.length + moreFields - 5;
  return count > 0 && quiet(`and ${count} more`);
}

function conflictsCard(conflicts) {
  const writers = ({ writers }) => Object.entries(writers).map(([name, count]) => h("div", {}, `${name}: ${counted(count, "time")}`));
  return card(mark("warn", "Writers undo each other's changes"), table([["Field", (row) => row.path, "long"], ["Writers", writers, "long"]], conflicts));
}

/** @param {Json} report */
function diffCard({ from, to, fields }) {
  return card(`Difference between the revisions ${from.revision} and ${to.revision}`, differences(fields));
}

/** @type {(target: ObjectName, deletion: Json) => Child} */
function deletionCard(target, deletion) {
  return card("This object is deleted", h("div", {}, `It was deleted at ${clock(deletion.time)} by `, cause(deletion)), h("p", {}, undeleteButton(target)));
}
