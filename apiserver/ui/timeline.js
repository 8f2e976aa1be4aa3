// What people and their tools have changed, the newest first and in pages. One object of the list opens in `object.js`.

import * as api from "./api.js";
import { plot, scaleTop } from "./charts.js";
import { card, clock, counted, groups, h, link, number, query, quiet, svg } from "./dom.js";
import { live, namespacePicker, qualified, timeOf } from "./lists.js";
import { automaticSwitch, cause, change, object, writer } from "./object.js";
import { may } from "./permissions.js";
import { paged, table } from "./table.js";

const CHANGES_MAX = 2000;
const WARNINGS_MAX = 5;
const WRITERS_MAX = 50;
const BARS = 120;

/** @type {View} */
export async function timeline(body, parameters, signal) {
  const { resource, name, namespace, from, to, all, by } = parameters;
  if (resource && name) return object(body, { resource, namespace, name }, parameters, signal);
  const kept = { namespace, from, to, all, by };
  body.append(h("div", { class: "controls" }, h("h1", {}, "Timeline"), namespacePicker("timeline", kept),
    moment("From", "from", kept), moment("Until", "to", kept), automaticSwitch(kept)), live(signal, 10, () => changeList(parameters, kept)));
}

/** @type {(parameters: ViewParameters, kept: ViewParameters) => Promise<Child>} */
async function changeList(parameters, kept) {
  const { namespace, from, to, all, by } = kept;
  const [report, events] = await Promise.all([
    api.get("/kontiki/v1/changes", { namespace, from, to, limit: CHANGES_MAX, automatic: !!all, strict: true }),
    may("list", "events", { namespace }) ? api.get(api.pathOf("v1", "events", namespace), { fieldSelector: "type=Warning" }) : { items: [] },
  ]);
  const changes = report.changes.filter((row) => !by || writer(row) === by);
  // Later pages end at the same revision, so that new changes do not shift them.
  const paging = { view: "timeline", parameters: { ...parameters, to: to ?? `rev:${report.revision}` } };
  const runs = successive(changes);
  const shown = paged(paging, runs)[0].flat();
  const target = (run) => {
    const { resource, namespace, name, revision } = run[0];
    return link("timeline", { resource, namespace, name, all, from: `rev:${run.at(-1).revision - 1}`, to: `rev:${revision}` }, `${resource} ${qualified(run[0])}`);
  };
  return [h("section", {},
    h("p", { class: "controls" }, writerPicker(report.changes, kept), quiet(`The history reaches back to ${clock(report.since.time)}.`),
      report.continue && link("timeline", { ...kept, to: report.continue }, "Older changes"), to && link("timeline", { ...kept, to: "" }, "Newest changes")),
    changes.length > 0 && histogram(changes, shown),
    table([
      ["Time", ([row]) => clock(row.time)], ["Change", (run) => [change(run[0]), run.length > 1 && quiet(` ${run.length} times`)]],
      ["Object", target, "long"], ["Writer", ([row]) => cause(row), "long"],
    ], runs, "Nothing was changed in this range.", { paging })),
  shown.length > 0 && warnings(events.items, shown, kept)];
}

/**
 * Joins the changes that one writer has made to one object in a row.
 * @param {Json[]} changes
 */
function successive(changes) {
  /** @type {Json[][]} */
  const runs = [];
  for (const row of changes) {
    const run = runs.at(-1);
    if (run && ["resource", "namespace", "name", "change", "user", "client"].every((key) => run[0][key] === row[key])) run.push(row);
    else runs.push([row]);
  }
  return runs;
}

/**
 * A field for one end of the range.
 * @param {string} label
 * @param {"from" | "to"} id
 * @param {ViewParameters} kept
 */
function moment(label, id, kept) {
  const isTime = (text) => text && !/^rev:\d+$/.test(text);
  const input = h("input", { id, type: "text", placeholder: "14:02", size: 8, value: isTime(kept[id]) ? clock(kept[id] ?? "") : kept[id] });
  input.onchange = () => {
    const text = input.value.trim();
    const value = isTime(text) ? new Date(text.includes("-") ? text : `${new Date().toDateString()} ${text}`).toJSON() : text;
    input.setCustomValidity(value === null ? "Enter a time such as 14:02 or 2026-01-31 14:02, or rev:NUMBER." : "");
    if (input.reportValidity()) location.hash = `timeline?${query({ ...kept, [id]: value })}`;
  };
  return h("label", {}, `${label} `, input);
}

/**
 * @param {Json[]} changes
 * @param {ViewParameters} kept
 */
function writerPicker(changes, kept) {
  const counts = new Map(groups(changes, writer).map(([name, own]) => [name, own.length]));
  const names = new Set([...counts.keys()].slice(0, WRITERS_MAX).concat(kept.by ?? []));
  const onchange = ({ target }) => (location.hash = `timeline?${query({ ...kept, by: target.value })}`);
  const select = h("select", { onchange }, h("option", { value: "" }, `all: ${counted(changes.length, "change")}`),
    [...names].map((name) => h("option", { value: name, selected: name === kept.by }, `${name}: ${counts.get(name) ?? 0}`)));
  return h("label", {}, "Writer ", select);
}

/**
 * The number of changes over time, with those of this page in color.
 * @param {Json[]} changes
 * @param {Json[]} shown
 */
function histogram(changes, shown) {
  const times = changes.map(({ time }) => Date.parse(time));
  const [start, end] = [Math.min(...times), Math.max(...times)];
  /** @param {Json} row */
  const bar = ({ time }) => Math.floor((BARS * (Date.parse(time) - start)) / (end - start + 1));
  const [counts, marked] = [groups(changes, bar), new Set(shown.map(bar))];
  const top = scaleTop(Math.max(2, counts[0][1].length));
  const bars = counts.map(([x, { length }]) => {
    const height = Math.max(2, (100 * length) / top);
    return svg("rect", { x, width: 0.8, y: 100 - height, height, class: !marked.has(x) && "outside" });
  });
  const drawing = svg("svg", { class: "axis", viewBox: `0 0 ${BARS} 100`, preserveAspectRatio: "none", role: "img", "aria-label": "Changes over time" }, bars);
  return h("div", { class: "chart" }, plot(drawing, [number(top), number(top / 2), "0"], start, end));
}

/**
 * @param {Json[]} events
 * @param {Json[]} shown
 * @param {ViewParameters} kept
 */
function warnings(events, shown, { namespace, to }) {
  // Events have whole seconds.
  const [start, end] = [Date.parse(shown.at(-1)?.time) - 1000, to ? Date.parse(shown[0].time) : Infinity];
  const found = events.filter((event) => Date.parse(timeOf(event)) >= start && Date.parse(timeOf(event)) <= end);
  found.sort((one, other) => timeOf(other).localeCompare(timeOf(one)));
  return found.length > 0 && card("Warnings in this range", table([
    ["Time", (event) => clock(timeOf(event))],
    ["Object", ({ involvedObject }) => `${involvedObject.kind} ${involvedObject.name}`, "long"],
    ["Message", (event) => event.message, "long"],
  ], found.slice(0, WARNINGS_MAX)),
  found.length > WARNINGS_MAX && link("objects", { resource: "events", namespace }, `${counted(found.length, "warning")}; show all events`));
}
