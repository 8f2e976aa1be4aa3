// The text of an object as the page shows it, with a mask in the place of each value of a Secret, and the way back.

import { scalar, yaml } from "./yaml.js";

const MASK = "(hidden)";
const MASK_OF_CHANGE = "(hidden, changed)";
const ENTRY = /^( *)("(?:[^"\\]|\\.)*"|'[^']*'|[^\s#"':][^\s:]*) *:(?: +(.*))?$/;
const MASK_AS_VALUE = /^(["']?)\(hidden\)\1\s*(?:\s#.*)?$/;

/** @param {Json} object */
export const isSecret = ({ apiVersion, kind }) => apiVersion === "v1" && kind === "Secret";

/**
 * The maps whose values are hidden, by their paths. kubectl repeats the data of a Secret in an annotation.
 * @param {Json} object
 * @returns {Map<string, Json | undefined>}
 */
const hiddenMaps = (object) => new Map(isSecret(object) ? [["data", object.data], ["metadata annotations", object.metadata.annotations]] : []);

/**
 * @param {Json} object
 * @param {Json} [earlier] The hidden values that differ from those of this version get another mask.
 */
export function manifestLines(object, earlier = object) {
  /** @type {Json} */
  const shown = { apiVersion: object.apiVersion, kind: object.kind, metadata: null, ...object };
  shown.metadata = { ...object.metadata };
  delete shown.metadata.managedFields;
  for (const [path, values] of hiddenMaps(object)) {
    if (!values) continue;
    const old = hiddenMaps(earlier).get(path);
    const masks = Object.fromEntries(Object.keys(values).map((key) => [key, values[key] === old?.[key] ? MASK : MASK_OF_CHANGE]));
    if (path === "data") shown.data = masks;
    else shown.metadata.annotations = masks;
  }
  return yaml(shown);
}

/**
 * The hidden values that another writer has changed and an edit changes again. Their masks are equal, so no merge of lines finds them.
 * @param {Json} origin The version on which the edit has begun.
 * @param {Json} present
 * @param {Json} edited
 */
export function overwrittenValues(origin, present, edited) {
  return [...hiddenMaps(present)].flatMap(([path, theirs = {}]) => {
    const [old = {}, ours = {}] = [origin, edited].map((version) => hiddenMaps(version).get(path));
    const keys = Object.keys({ ...old, ...theirs }).filter((key) => theirs[key] !== old[key] && ours[key] !== theirs[key]);
    return keys.map((key) => `${path.replace(" ", ".")}.${key}`);
  });
}

/**
 * Puts the values of an object back where a text still has their masks. Any other mask is an error, so none is ever stored.
 * @param {string} text
 * @param {Json} object
 */
export function unmasked(text, object) {
  if (!isSecret(object)) return text;
  const maps = hiddenMaps(object);
  /** @type {{depth: number, key: string}[]} */
  let parents = [];
  return text.split("\n").map((line, index) => {
    const [, indent, name, value = ""] = ENTRY.exec(line) ?? [];
    if (name) {
      const key = name.replace(/^(["'])(.*)\1$/, "$2");
      parents = parents.filter(({ depth }) => depth < indent.length);
      const values = maps.get(parents.map((parent) => parent.key).join(" "));
      parents.push({ depth: indent.length, key });
      if (values && Object.hasOwn(values, key) && MASK_AS_VALUE.test(value)) return `${indent}${name}: ${scalar(values[key])}`;
    }
    if (!line.includes(MASK.slice(0, -1))) return line;
    throw new Error(`Line ${index + 1} has the mask ${MASK}, but the Secret has no value at this place. ` +
      "Restore the line as it was, or enter a value.");
  }).join("\n");
}
