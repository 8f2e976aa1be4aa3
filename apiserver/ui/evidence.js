// What the history has kept about a workload or a pod: its failures with the ends of their logs, and its peak usage.

import { logLines } from "./ansi.js";
import * as api from "./api.js";
import { ago, bytes, card, clock, cores, counted, h, mark, quantity, quiet } from "./dom.js";
import { objectLink } from "./lists.js";
import { paged, table } from "./table.js";
import { bounds } from "./usage.js";

/** @type {Record<string, Tone>} */
const TONES = { failure: "bad", warning: "warn" };
const ENTRIES_MAX = 100;
const PAGE_ENTRIES = 5;
/** A container that has come this close to its memory limit is likely to be killed. */
const NEAR_LIMIT = 0.9;

/** @param {string} path That of the object, which may have been deleted. */
export const readEvidence = (path) => api.get(path, { history: "evidence", limit: ENTRIES_MAX });

/** @type {(report: Json, namespace: string | undefined, view: string, parameters: ViewParameters) => Child} */
export function evidenceCard({ evidence, isCut }, namespace, view, parameters) {
  if (!evidence.length) return null;

  const [shown, pager] = paged({ view, parameters, key: "happened", size: PAGE_ENTRIES }, evidence);
  const newestLog = shown.find(({ log }) => log);

  /** @param {Json} entry */
  const item = (entry) => {
    const { type, time, revision, resource, name, reason, what, count, log } = entry;
    return h("li", { "data-key": `${revision} ${name} ${entry.container}` },
      h("p", { class: "controls" }, mark(TONES[type] ?? "quiet", reason || type), objectLink(resource, { namespace, name }, name),
        quiet(`${clock(time)}, ${ago(time)}${count > 1 ? `, at least ${counted(count, "time")}` : ""}`)),
      h("p", {}, what.replace(`warning ${reason}: `, "")),
      !!log && h("details", { open: entry === newestLog }, h("summary", {}, "The end of its log"),
        h("pre", { class: "wrap console", tabindex: 0 }, logLines(log).map(({ text }) => text).join("\n"))));
  };

  return h("section", { id: "evidence" }, h("h2", {}, "What happened"), h("ul", { class: "findings" }, shown.map(item)), pager,
    isCut && h("p", { class: "quiet" }, "More happened earlier."));
}

/**
 * @param {Json} report
 * @param {Json} spec That of the pods.
 * @param {import("./usage.js").Usage} usage A node reports a peak some time after it was measured.
 */
export function peaksCard({ peaks, peaksSince }, { containers, initContainers = [] }, usage) {
  const measured = [...usage.values()].flat();

  const rows = [...containers, ...initContainers].map(({ name, resources }) => {
    const kept = peaks.filter(({ container }) => container === name).map((peak) => ({ cpu: peak.milliCores / 1000, memory: peak.memoryBytes }));
    const present = measured.filter((one) => one.name === name).map((one) => ({ cpu: quantity(one.usage.cpu), memory: quantity(one.usage.memory) }));
    return { name, resources, samples: [...kept, ...present] };
  });

  /** @type {(resource: string, format: (value: number) => string) => Column[1]} */
  const peak = (resource, format) => ({ resources, samples }) => {
    if (!samples.length) return quiet("not measured");
    const highest = Math.max(...samples.map((sample) => sample[resource]));
    const limit = quantity(resources?.limits?.[resource]);
    return limit > 0 && highest >= NEAR_LIMIT * limit ? mark("warn", format(highest)) : format(highest);
  };

  return card("Peak usage", table([
    ["Container", ({ name }) => name, "long"],
    ["Peak CPU", peak("cpu", cores), "titled"],
    ["CPU", ({ resources }) => quiet(bounds(resources, "cpu", cores)), "long plain"],
    ["Peak memory", peak("memory", bytes), "titled"],
    ["Memory", ({ resources }) => quiet(bounds(resources, "memory", bytes)), "long plain"],
  ], rows), peaksSince && h("p", { class: "quiet" }, `The most that one pod has used since ${clock(peaksSince)}. A spike between two samples is missing.`));
}

/**
 * The part of a status on what has failed and works again.
 * @param {Json} status
 */
export function recoveredCard({ recovered = [], recoveredError }) {
  if (recoveredError) return h("p", { class: "quiet" }, `The failures of the last day are unknown: ${recoveredError}`);

  return recovered.length > 0 && card("Failed in the last day, and recovered", table([
    ["Time", ({ time }) => clock(time)],
    ["Object", (row) => objectLink(row.resource, row), "long"],
    ["Failures", ({ failures }) => failures, "number"],
    ["Last failure", ({ what }) => what, "long wide plain"],
  ], recovered));
}
