// The releases of Helm and their revisions. Helm keeps each revision in a Secret or a ConfigMap. The page reads the chart and
// the times from it, and shows no values, manifests or notes.

import * as api from "./api.js";
import { ago, bytes, clock, groups, h, link, mark, number, quiet } from "./dom.js";
import { isPart, live, namespacePicker, qualified } from "./lists.js";
import { may } from "./permissions.js";
import { paged, table } from "./table.js";

const METADATA = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const STORES = { secrets: "Secrets", configmaps: "ConfigMaps" };
/** Number of records that are listed of each store. Only those on the page are read whole. */
const RECORDS_MAX = 2000;
/** A record has at most 1 MiB, which gzip could expand a thousandfold. Large charts take a few MiB. */
const RELEASE_BYTES_MAX = 32 << 20;
/** The decompressor expands all that it is given at once. */
const INPUT_BYTES = 4096;
const TEXT_LENGTH_MAX = 200;
const SUMMARIES_MAX = 1000;

/** @typedef {{store: string, metadata: Json, namespace: string, name: string, revision: number, status: string}} ReleaseRecord */
/** @typedef {{chart?: string, version?: string, appVersion?: string, time?: string, failure?: string}} Summary */

/** @type {Map<string, Summary>} By the uid and the version of the record. */
const summaries = new Map();

/** @type {View} */
export async function helm(body, parameters, signal) {
  const { namespace, release } = parameters;
  body.append(release
    ? h("div", { class: "controls" }, h("h1", {}, `Release ${qualified({ namespace, name: release })}`), link("helm", { namespace }, "All releases"))
    : h("div", { class: "controls" }, h("h1", {}, "Helm releases"), namespacePicker("helm", { namespace })));
  // The newest revision of a release is never superseded.
  const labelSelector = `owner=helm,${release ? `name=${release}` : "status!=superseded"}`;
  body.append(live(signal, 10, async () => {
    const lists = await Promise.all(Object.keys(STORES).map((store) => records(store, namespace, labelSelector)));
    const all = lists.flatMap(({ found }) => found).sort((one, other) => other.revision - one.revision);
    const newest = () => groups(all, (record) => `${qualified(record)} ${record.store}`)
      .sort(([one], [other]) => one.localeCompare(other)).map(([, [first]]) => first);
    const [shown, pager] = paged({ view: "helm", parameters }, release ? all : newest());
    const rows = [];
    // One after the other, so that only one record is expanded at a time.
    for (const record of shown) if (!signal.aborted) rows.push({ ...record, ...await summary(record) });
    return h("section", {}, table(columns(!release), rows, `No ${release ? "revisions" : "releases"} were found.`, { isPart: !!pager }), pager,
      lists.map(({ note }) => note));
  }));
}

/**
 * @param {boolean} hasNames
 * @returns {Column[]}
 */
function columns(hasNames) {
  /** @type {Column} */
  const name = ["Release", (row) => link("helm", { namespace: row.namespace, release: row.name }, qualified(row)), "long"];
  /** @type {(status: string) => Tone} */
  const tone = (status) => (status === "deployed" ? "good" : status === "failed" ? "bad" : /^(superseded|uninstalled)$/.test(status) ? "quiet" : "warn");
  return [
    ...(hasNames ? [name] : []),
    ["Revision", (row) => row.revision, "titled"],
    ["Status", (row) => mark(tone(row.status), row.status)],
    ["Chart", (row) => (row.failure ? mark("warn", row.failure) : row.chart), "long titled"],
    ["Version", (row) => row.version, "titled"],
    ["App version", (row) => row.appVersion, "titled"],
    ["Updated", ({ time }) => time && [clock(time), " ", quiet(ago(time))]],
  ];
}

/**
 * @param {string} store
 * @param {string | undefined} namespace
 * @param {string} labelSelector
 * @returns {Promise<{found: ReleaseRecord[], note: Child}>}
 */
async function records(store, namespace, labelSelector) {
  if (!may("list", store, { namespace })) {
    return { found: [], note: h("p", { class: "warn" }, `You may not list ${STORES[store]} here, so the releases that Helm keeps in them are not shown.`) };
  }

  const list = await api.page(api.pathOf("v1", store, namespace), { labelSelector, limit: RECORDS_MAX }, METADATA);
  const found = (list.items ?? []).map(({ metadata }) => {
    const { name, version, status = "unknown" } = metadata.labels;
    return { store, metadata, namespace: metadata.namespace, name, revision: Number(version), status };
  });
  return {
    found: found.filter(({ name, revision }) => name && Number.isInteger(revision)),
    note: isPart(list) &&
      h("p", { class: "warn" }, `Only the first ${number(RECORDS_MAX)} ${STORES[store]} of Helm were read, so revisions are missing. Choose a namespace.`),
  };
}

/**
 * A record that cannot be read does not hide the others.
 * @param {ReleaseRecord} record
 * @returns {Promise<Summary>}
 */
async function summary({ store, metadata: { namespace, name, uid, resourceVersion } }) {
  const key = `${uid} ${resourceVersion}`;
  const known = summaries.get(key);
  if (known) return known;
  const object = await api.get(api.pathOf("v1", store, namespace, name)).catch((error) => error);
  if (object instanceof Error) return { failure: object.message };
  // The message of a parser would quote the content.
  const found = await decode(store, object).catch(() => ({ failure: "The record cannot be decoded." }));
  if (summaries.size >= SUMMARIES_MAX) summaries.clear();
  summaries.set(key, found);
  return found;
}

/**
 * A record is JSON, usually compressed with gzip, in base64. The API adds another base64 to the data of a Secret.
 * @param {string} store
 * @param {Json} object
 * @returns {Promise<Summary>}
 */
async function decode(store, { data }) {
  const binary = atob(store === "secrets" ? atob(data.release) : data.release);
  const content = Uint8Array.from(binary, (character) => character.charCodeAt(0));
  const text = binary.startsWith("\x1f\x8b") ? await gunzip(content) : new TextDecoder().decode(content);
  if (text === null) return { failure: `The record is larger than ${bytes(RELEASE_BYTES_MAX)}.` };
  const { chart, info } = JSON.parse(text);
  const [name, version, appVersion, time] = [chart.metadata.name, chart.metadata.version, chart.metadata.appVersion, info?.last_deployed]
    .map((field) => (typeof field === "string" ? field.slice(0, TEXT_LENGTH_MAX) : ""));
  return { chart: name, version, appVersion, time: Date.parse(time) > 0 ? time : "" };
}

/**
 * Returns null if the text is too large.
 * @param {Uint8Array} content
 */
async function gunzip(content) {
  let offset = 0;
  const source = new ReadableStream({
    pull: (output) => (offset < content.length ? output.enqueue(content.slice(offset, (offset += INPUT_BYTES))) : output.close()),
  });
  const [reader, decoder] = [source.pipeThrough(new DecompressionStream("gzip")).getReader(), new TextDecoder()];
  let [text, size] = ["", 0];
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    size += chunk.value.length;
    if (size > RELEASE_BYTES_MAX) return reader.cancel().then(() => null);
    text += decoder.decode(chunk.value, { stream: true });
  }
  return text;
}
