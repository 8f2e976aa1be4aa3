// The history of one object: its versions, a difference, the last writer of each field, revert and undelete.

import * as api from "./api.js";
import { card, clock, counted, h, link, mark, problem, query, quiet, table, warningList } from "./dom.js";
import { paged, qualified } from "./lists.js";
import { differences, revertCard, value } from "./revert.js";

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

/** @type {(body: HTMLElement, target: ObjectName, parameters: ViewParameters) => Promise<void>} */
export async function object(body, target, parameters) {
  const [{ resource, namespace, name }, { from, to, all, revert }] = [target, parameters];
  body.append(h("div", { class: "controls" }, h("h1", {}, `${resource} ${qualified(target)}`),
    link("objects", target, "Manifest"), link("timeline", { namespace }, "All changes"), automaticSwitch({ ...target, all })));
  const { groupVersion, plural } = await api.find(resource);
  const path = api.pathOf(groupVersion, plural, namespace, name);
  const { versions, conflicts, since, hidden, isCut } = await api.get(path, { history: "versions", automatic: !!all, limit: VERSIONS_MAX });
  const isDeleted = versions[0]?.change === "deleted";
  if (isDeleted) body.append(undelete(target, versions[0]));
  if (revert) body.append(await revertCard(target, revert).catch(problem));
  if (conflicts.length) body.append(conflictsCard(conflicts));
  const before = (row) => revisionBefore(versions, row);
  const first = versions.find((row) => from === `rev:${row.revision - 1}` && row.request === "transactions");
  if (from) body.append(await api.get(path, { history: "diff", from: first ? `rev:${before(first)}` : from, to }).then(diffCard, problem));
  const [rows, pager] = paged("timeline", parameters, versions, "page", 10);
  body.append(card("Versions", table([
    ["Time", (row) => clock(row.time)],
    ["Revision", ({ revision }) => link("timeline", { ...target, all, from: `rev:${revision - 1}`, to: `rev:${revision}` }, revision), "number"],
    ["Change", change],
    ["Writer", cause, "long"],
    ["Fields", (row) => row.fields.slice(0, 5).map((field) => h("div", {}, field.path)).concat(more(row)), "long"],
    ["Revert", (row) => !isDeleted && row.change === "updated" && link("timeline", { ...target, all, revert: before(row) }, "Revert to before")],
  ], rows, `No change was found. The history reaches back to ${clock(since.time)}.`), pager,
  h("p", { class: "quiet" }, hidden > 0 && `Not shown: ${counted(hidden, "automatic write")}. `,
    (isCut || versions.length === VERSIONS_MAX) && "The timeline has the older changes.")));
  if (isDeleted) return;
  const { fields } = await api.get(path, { history: "blame" });
  const [lines, linePager] = paged("timeline", parameters, fields.filter((row) => all || !row.path.startsWith("status.")), "fields");
  body.append(card("Last writer of each field", table([
    ["Field", (row) => row.path, "long"], ["Value", (row) => value(row.value), "long"],
    ["Writer", writer, "long"], ["Time", (row) => row.time && clock(row.time)],
  ], lines, "The object has no fields."), linePager));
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

/** The first button lists what would come back. The second one, which needs Edit, brings it back. */
function undelete(target, deletion) {
  const outcome = h("div", { id: "outcome", "aria-live": "polite" });
  const run = (dryRun, after) => async ({ target: button }) => {
    button.disabled = true;
    try {
      const { items, warnings } = await api.bringBack("/kontiki/v1/undelete", { ...target, dryRun });
      outcome.replaceChildren(h("div", {},
        h("h3", {}, `${counted(items.length, "object")} ${dryRun ? "would come" : "came"} back`),
        table([["Kind", (item) => item.kind], ["Name", (item) => item.name, "long wide"]], items, ""),
        warningList(warnings), after()));
    } catch (error) {
      outcome.replaceChildren(problem(error));
    }
    button.disabled = false;
  };
  const { edit } = api.current();
  const done = () => h("p", {}, link("timeline", { ...target, from: `rev:${deletion.revision}` }, "Show the object"));
  const confirm = () => h("p", {}, h("button", { id: "undelete", disabled: !edit, onclick: run("", done) }, "Undelete"),
    !edit && quiet(" Switch on Edit first."));
  return card("This object is deleted",
    h("div", {}, `It was deleted at ${clock(deletion.time)} by `, cause(deletion)),
    h("p", {}, h("button", { id: "preview", onclick: run("All", confirm) }, "Preview undelete")), outcome);
}
