// Shows what a revert would change, and carries out exactly that.

import * as api from "./api.js";
import { card, code, counted, h, link, problem, quiet, table, warningList } from "./dom.js";

/** @param {unknown} field */
export const value = (field) => (field == null ? quiet("unset") : code(typeof field === "string" ? field : JSON.stringify(field)));

/** @param {Json[]} fields */
export function differences(fields) {
  return table([
    ["Field", (row) => row.path, "long"], ["Before", (row) => value(row.from), "long"], ["After", (row) => value(row.to), "long"],
  ], fields, "No field differs.");
}

/**
 * @param {ObjectName} target
 * @param {string} revision
 */
export async function revertCard(target, revision) {
  /** @param {ViewParameters} options */
  const send = (options) => api.bringBack("/kontiki/v1/revert", { ...target, to: `rev:${revision}`, ...options });
  const { from, fields, moreFields, warnings } = await send({ dryRun: "All" });
  const { edit } = api.current();
  const button = h("button", { id: "revert", disabled: !edit }, "Revert");
  const outcome = h("div", { "aria-live": "polite" }, h("p", {}, button, !edit && quiet(" Switch on Edit first.")));
  button.onclick = async () => {
    button.disabled = true;
    /** @param {Json} report */
    const done = (report) => h("div", {}, warningList(report.warnings.filter((text) => !warnings.includes(text))),
      h("p", { class: "controls" }, "The object was reverted.",
        link("timeline", target, "Show the object"), link("timeline", { ...target, revert: from.revision }, "Undo")));
    outcome.replaceChildren(await send({ from: `rev:${from.revision}` }).then(done, problem));
  };
  return card(`Revert to revision ${revision}`, differences(fields),
    moreFields > 0 && h("p", { class: "warn" }, `Not shown: changes of ${counted(moreFields, "more field")}.`), warningList(warnings), fields.length > 0 && outcome);
}
