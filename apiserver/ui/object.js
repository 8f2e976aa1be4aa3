// The history of one object: its versions, a difference, the last writer of each field, and undelete.

import * as api from "./api.js";
import { card, clock, code, counted, h, link, mark, problem, quiet, table } from "./dom.js";

const TONES = { created: "good", updated: "quiet", deleted: "bad" };

export const change = (row) => mark(TONES[row.change], row.change);
export const writer = ({ user, client }) => (user && client ? `${client} (${user})` : user || client || "the server");

const value = (field) => (field == null ? quiet("unset") : code(typeof field === "string" ? field : JSON.stringify(field)));

export async function object(body, { resource, namespace, name, from, to }) {
  const target = { resource, namespace, name };
  body.append(h("p", {}, link("timeline", { namespace }, "All changes")), h("h1", {}, `${resource} ${namespace ? `${namespace}/` : ""}${name}`));
  const path = await api.locate(target);
  const { versions, conflicts, since } = await api.get(path, { history: "versions" });
  const isDeleted = versions[0]?.change === "deleted";
  if (isDeleted) body.append(undelete(target, versions[0]));
  if (conflicts.length) body.append(conflictsCard(conflicts));
  if (from) body.append(await api.get(path, { history: "diff", from, to }).then(diffCard, problem));
  body.append(card("Versions", table([
    ["Time", (row) => clock(row.time)],
    ["Revision", ({ revision }) => link("timeline", { ...target, from: `rev:${revision - 1}`, to: `rev:${revision}` }, revision), "number"],
    ["Change", change],
    ["Writer", writer, "long"],
    ["Fields", (row) => row.fields.slice(0, 5).map((field) => h("div", {}, field.path)).concat(more(row)), "long"],
  ], versions, `It has not changed since ${clock(since.time)}.`)));
  if (isDeleted) return;
  body.append(card("Last writer of each field", table([
    ["Field", (row) => row.path, "long"], ["Value", (row) => value(row.value), "long"],
    ["Writer", writer, "long"], ["Time", (row) => row.time && clock(row.time)],
  ], (await api.get(path, { history: "blame" })).fields, "The object has no fields.")));
}

function more({ fields, moreFields }) {
  const count = fields.length + moreFields - 5;
  return count > 0 && quiet(`and ${count} more`);
}

function conflictsCard(conflicts) {
  const writers = ({ writers }) => Object.entries(writers).map(([name, count]) => h("div", {}, `${name}: ${counted(count, "time")}`));
  return card(mark("warn", "Writers undo each other's changes"), table([["Field", (row) => row.path, "long"], ["Writers", writers, "long"]], conflicts));
}

function diffCard({ from, to, fields }) {
  return card(`Difference between the revisions ${from.revision} and ${to.revision}`, table([
    ["Field", (row) => row.path, "long"], ["Before", (row) => value(row.from), "long"], ["After", (row) => value(row.to), "long"],
  ], fields, "No field differs."));
}

/** The first button lists what would come back. The second one, which needs Edit, brings it back. */
function undelete(target, deletion) {
  const outcome = h("div", { id: "outcome", "aria-live": "polite" });
  const run = (dryRun, after) => async ({ target: button }) => {
    button.disabled = true;
    try {
      const { items, warnings } = await api.send("POST", "/kontiki/v1/undelete", { ...target, dryRun, fieldManager: "kontiki-ui" });
      outcome.replaceChildren(
        h("h3", {}, `${counted(items.length, "object")} ${dryRun ? "would come" : "came"} back`),
        table([["Kind", (item) => item.kind], ["Name", (item) => item.name, "long wide"]], items, ""),
        ...(warnings ?? []).map((warning) => h("p", { class: "warn" }, warning)), after());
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
    h("p", {}, `${writer(deletion)} deleted it at ${clock(deletion.time)}.`),
    h("p", {}, h("button", { id: "preview", onclick: run("All", confirm) }, "Preview undelete")), outcome);
}
