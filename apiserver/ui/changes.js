// The recent changes of a workload and of the ConfigMaps and Secrets that its pods use, each from its old to its new value.

import * as api from "./api.js";
import { ago, card, clock, counted, h, link, quiet } from "./dom.js";
import { change, revisionBefore, writer } from "./object.js";
import { may } from "./permissions.js";
import { changedLines, revertButton, shownFields, undeleteButton, value } from "./revert.js";
import { table } from "./table.js";

const CHANGES_MAX = 10;
const FIELDS_MAX = 5;
const LINES_MAX = 6;
/** Each object costs a search in the history. */
const SOURCES_MAX = 10;

/**
 * @param {string} path
 * @param {ObjectName} target
 */
export async function changesCard(path, target) {
  const workload = await api.optional(path);
  if (!workload) return null;

  const { namespace } = target;
  const sources = sourcesOf((workload.spec.jobTemplate ?? workload).spec.template.spec);
  const isReadable = ({ resource, name }) => may("get", resource, { namespace, name });
  const refused = sources.filter((source) => !isReadable(source)).map(({ resource, name }) => `${resource}/${name}`);
  const readable = sources.filter(isReadable);
  const unread = readable.splice(SOURCES_MAX).length;

  const own = await versionsOf(path, target);
  const others = await Promise.all(readable.map(({ resource, name }) =>
    versionsOf(api.pathOf("v1", resource, namespace, name), { resource, namespace, name }).catch((error) => (error.code === 404 ? [] : Promise.reject(error)))));

  const rows = [own, ...others].flat().sort((one, other) => other.revision - one.revision);
  return card("Recent changes",
    table([
      ["When", ({ time }) => time && h("span", { title: clock(time) }, ago(time))],
      ["Writer", writer, "long writer"],
      ["Change", (row) => [row.target !== target && h("div", {}, link("timeline", row.target, `${row.target.resource}/${row.target.name}`)), described(row)], "long wide plain"],
      rows.some(repair) && ["Repair", repair, "buttons"],
    ], rows.slice(0, CHANGES_MAX), "The history has no change of this workload."),
    h("p", { class: "quiet" },
      refused.length > 0 && `You may not read ${refused.sort().join(", ")}. `,
      unread > 0 && `Not searched: ${unread} more of its ConfigMaps and Secrets. `,
      link("timeline", { namespace }, "All changes in the namespace")));
}

/** @type {(path: string, target: ObjectName) => Promise<Json[]>} */
async function versionsOf(path, target) {
  // The oldest version is only needed for the revision before the next one.
  const { versions } = await api.get(path, { history: "versions", automatic: false, limit: CHANGES_MAX + 1 });
  const isDeleted = versions[0]?.change === "deleted";
  return versions.map((row) => ({ ...row, target, isDeleted, before: revisionBefore(versions, row) }));
}

/**
 * The ConfigMaps and Secrets that the specification of a pod names.
 * @param {Json} spec
 */
function sourcesOf({ containers, initContainers = [], volumes = [], imagePullSecrets = [] }) {
  const references = [
    ...[...containers, ...initContainers].flatMap(({ env = [], envFrom = [] }) => [...envFrom, ...env.map(({ valueFrom }) => valueFrom ?? {})]),
    ...volumes.flatMap((volume) => volume.projected?.sources ?? [volume]),
    ...imagePullSecrets.map((secret) => ({ secret })),
  ];

  /** @type {(resource: string, keys: string[]) => {resource: string, name: string}[]} */
  const named = (resource, keys) => {
    const found = references.flatMap((reference) => keys.flatMap((key) => reference[key]?.name ?? reference[key]?.secretName ?? []));
    return [...new Set(found)].filter(Boolean).map((name) => ({ resource, name }));
  };

  return [...named("configmaps", ["configMap", "configMapRef", "configMapKeyRef"]), ...named("secrets", ["secret", "secretRef", "secretKeyRef"])];
}

/** @param {Json} row */
function described(row) {
  if (row.change !== "updated") return change(row);

  // Tools write annotations with each change, and the change itself matters more.
  const isMetadata = (field) => Number(field.path.startsWith("metadata."));
  const all = shownFields(row.fields);
  const fields = all.toSorted((one, other) => isMetadata(one) - isMetadata(other)).slice(0, FIELDS_MAX);
  const rest = all.length + row.moreFields - fields.length;

  return [
    fields.map(changedField),
    (rest > 0 || fields.some(({ diff }) => diff)) && link("timeline", { ...row.target, from: `rev:${row.before}`, to: `rev:${row.revision}` },
      rest > 0 ? `and ${counted(rest, "more field")}` : "Whole difference"),
    fields.length === 0 && quiet("No field differs."),
  ];
}

/** @param {Json} field */
function changedField({ path, from, to, diff }) {
  const name = path.replace(/^spec\.(template\.spec\.)?/, "");
  if (!diff) return h("div", {}, name, " ", value(from), " → ", value(to));

  // A row has no room for the lines around a change.
  const lines = diff.lines.filter((line) => /^[+-]/.test(line));
  return h("div", {}, name, changedLines({ lines, moreLines: diff.removed + diff.added - lines.length }, LINES_MAX));
}

/** @param {Json} row */
function repair({ change, isDeleted, target, before }) {
  if (isDeleted) return change === "deleted" && undeleteButton(target);
  return change === "updated" && revertButton(target, before);
}
