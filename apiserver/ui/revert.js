// Shows how two versions of an object differ, and the buttons that bring an earlier one back: revert and undelete.

import * as api from "./api.js";
import { repairButton } from "./confirm.js";
import { code, counted, h, quiet } from "./dom.js";
import { qualified } from "./lists.js";
import { may } from "./permissions.js";
import { table } from "./table.js";

const DRY_RUN = { dryRun: "All" };
const LAST_APPLIED = "metadata.annotations.kubectl.kubernetes.io/last-applied-configuration";

/** @param {unknown} field */
export const value = (field) => (field == null ? quiet("unset") : code(typeof field === "string" ? field : JSON.stringify(field)));

/**
 * The unified diff that the server has for a file.
 * @param {{lines: string[], moreLines: number}} diff
 * @param {number} [linesMax]
 */
export function changedLines({ lines, moreLines }, linesMax = Infinity) {
  /** @param {string} line */
  const element = (line) => h(line[0] === "+" ? "ins" : line[0] === "-" ? "del" : "div", { class: line[0] === "@" && "quiet" }, line);
  const rest = moreLines + Math.max(0, lines.length - linesMax);
  return h("pre", { class: "diff wrap", tabindex: 0 }, lines.slice(0, linesMax).map(element),
    rest > 0 && h("div", { class: "quiet" }, `Not shown: ${counted(rest, "more line")}`));
}

/** @param {Json[]} fields Those that have changed. kubectl repeats the others in an annotation, which is left out. */
export const shownFields = (fields) => (fields.length > 1 ? fields.filter(({ path }) => path !== LAST_APPLIED) : fields);

/** @param {Json[]} all */
export function differences(all) {
  const fields = shownFields(all);
  const files = fields.filter(({ diff }) => diff);
  const values = fields.filter(({ diff }) => !diff);
  return [
    table([["Field", (row) => row.path, "long"], ["Before", (row) => value(row.from), "long"], ["After", (row) => value(row.to), "long"]],
      values, files.length ? "" : "No field differs."),
    files.map(({ path, diff }) => [h("h3", {}, path), changedLines(diff)]),
  ];
}

/**
 * The request names the revision that the user has seen, so it fails instead of taking back a change that came meanwhile.
 * @param {ObjectName} target
 * @param {number} before The revision before the change.
 */
export function revertButton({ resource, namespace, name }, before) {
  if (!may("update", resource, { namespace, name })) return null;

  const object = `${resource} ${qualified({ namespace, name })}`;
  /** @param {Json} options */
  const revert = (options) => api.bringBack("/kontiki/v1/revert", { resource, namespace, name, to: `rev:${before}`, ...options });

  const propose = async () => {
    const { from, fields, moreFields, warnings } = await revert(DRY_RUN);
    if (!fields.length) throw new Error("The object already has the content that it had before this change.");

    if (moreFields > 0) warnings.push(`Not shown: changes of ${counted(moreFields, "more field")}.`);
    if (["configmaps", "secrets"].includes(resource)) warnings.push("Running pods keep their environment variables until you restart them.");

    return {
      effect: [h("p", {}, "The object gets the content that it had before this change, which also takes back later changes."), differences(fields)],
      warnings,
      send: () => revert({ from: `rev:${from.revision}` }).then(() => `${object} was reverted.`),
    };
  };

  return repairButton(`revert-${resource}-${name}-${before}`, { verb: "Revert", title: `Revert ${object}`, propose, hasPreview: true });
}

/** @param {ObjectName} target */
export function undeleteButton(target) {
  if (!may("create", target.resource, { namespace: target.namespace })) return null;

  /** @param {Json} [options] */
  const undelete = (options) => api.bringBack("/kontiki/v1/undelete", { ...target, ...options });

  const propose = async () => {
    const { items, warnings } = await undelete(DRY_RUN);
    return {
      effect: [h("p", {}, `${counted(items.length, "object")} would come back.`),
        table([["Kind", (item) => item.kind], ["Name", (item) => item.name, "long wide"]], items, "")],
      warnings,
      send: () => undelete().then((report) =>
        [`${counted(report.items.length, "object")} came back.`, ...report.warnings.filter((text) => !warnings.includes(text))].join(" ")),
    };
  };

  return repairButton(`undelete-${target.resource}-${target.name}`, { verb: "Undelete", title: `Undelete ${target.resource} ${qualified(target)}`, propose, hasPreview: true });
}
