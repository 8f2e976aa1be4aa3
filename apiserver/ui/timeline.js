// What changed in a range of revisions, grouped by writer. One object of the list opens in `object.js`.

import * as api from "./api.js";
import { card, clock, counted, groups, h, link, query, quiet, table } from "./dom.js";
import { change, object, writer } from "./object.js";
import { namespacePicker, timeOf } from "./workloads.js";

const CHANGES_MAX = 2000;
const ROWS_MAX = 30;
const BARS = 120;
/** They change all the time. Events have their own table. */
const NOISE = ["events", "leases.coordination.k8s.io"];

export async function timeline(body, parameters) {
  if (parameters.name) return object(body, parameters);
  const { namespace, to } = parameters;
  const picker = await namespacePicker(namespace, (namespace) => `timeline?${query({ namespace })}`, "all");
  body.append(h("div", { class: "controls" }, h("h1", {}, "Timeline"), picker, moment(parameters)));
  const [report, events] = await Promise.all([
    api.get("/kontiki/v1/changes", { namespace, to, limit: CHANGES_MAX }),
    api.get(api.pathOf("v1", "events", namespace), { fieldSelector: "type=Warning" }).then(({ items }) => items, () => []),
  ]);
  const changes = report.changes.filter(({ resource }) => !NOISE.includes(resource)).reverse();
  const reach = h("p", { class: "quiet" }, `The history reaches back to ${clock(report.since.time)}. `,
    report.continue && link("timeline", { namespace, to: report.continue }, "Older changes"), " ",
    to && link("timeline", { namespace }, "Newest changes"));
  if (!changes.length) return body.append(card("No changes", reach));
  const list = h("div", { class: "stack" });
  body.append(card("Range", range(changes, (chosen) => list.replaceChildren(...page(chosen, events, chosen.at(-1) === changes.at(-1) && !to))), reach), list);
}

/** A field for the end of the range, as a time of day. */
function moment({ namespace }) {
  const onchange = ({ target }) => {
    const time = new Date(target.value.includes("-") ? target.value : `${new Date().toDateString()} ${target.value}`);
    target.setCustomValidity(isNaN(time) ? "Enter a time such as 14:02 or 2026-01-31 14:02." : "");
    if (target.reportValidity()) location.hash = `timeline?${query({ namespace, to: time.toISOString() })}`;
  };
  return h("label", {}, "Until ", h("input", { type: "text", placeholder: "14:02", size: 10, onchange }));
}

/** Two sliders over the changes, below a chart of their number over time. */
function range(changes, choose) {
  const times = changes.map(({ time }) => Date.parse(time));
  const bar = (index) => Math.max(0, Math.min(BARS - 1, Math.floor((BARS * (times[index] - times[0])) / (times.at(-1) - times[0] + 1))));
  const counts = Array(BARS).fill(0);
  changes.forEach((_, index) => counts[bar(index)]++);
  const bars = counts.map((count, x) => {
    const height = count && 8 + (92 * count) / Math.max(...counts);
    return h("rect", { x, width: 0.8, y: 100 - height, height });
  });
  const slider = (id, value) => h("input", { id, type: "range", min: 0, max: changes.length - 1, value, oninput: update });
  const [from, to] = [slider("from", 0), slider("to", changes.length - 1)];
  const labels = [h("label", { for: "from" }), h("label", { for: "to" })];
  function update() {
    const ends = [from.valueAsNumber, to.valueAsNumber].sort((one, other) => one - other);
    ends.forEach((end, side) => {
      labels[side].textContent = `${side ? "To" : "From"} ${clock(changes[end].time)}, revision ${changes[end].revision}`;
    });
    bars.forEach((rect, x) => rect.classList.toggle("outside", x < bar(ends[0]) || x > bar(ends[1])));
    choose(changes.slice(ends[0], ends[1] + 1));
  }
  update();
  const chart = { class: "axis", viewBox: `0 0 ${BARS} 100`, preserveAspectRatio: "none", role: "img", "aria-label": "Changes over time" };
  return [h("svg", chart, bars), h("div", { class: "columns" }, h("div", {}, labels[0], from), h("div", {}, labels[1], to))];
}

function page(changes, events, isOpen) {
  // Events have whole seconds.
  const [start, end] = [Date.parse(changes[0].time) - 1000, isOpen ? Infinity : Date.parse(changes.at(-1).time)];
  const warnings = events.filter((event) => Date.parse(timeOf(event)) >= start && Date.parse(timeOf(event)) <= end);
  const from = `rev:${changes[0].revision - 1}`;
  const target = ({ resource, namespace, name }) =>
    link("timeline", { resource, namespace, name, from, to: `rev:${changes.at(-1).revision}` }, `${resource} ${namespace ? `${namespace}/` : ""}${name}`);
  const newestFirst = (found) => found.sort(([, [one]], [, [other]]) => other.revision - one.revision);
  const byWriter = newestFirst(groups(changes.toReversed(), writer));
  const columns = [
    ["Last", ([row]) => clock(row.time)], ["Change", ([row]) => change(row)],
    ["Object", ([row]) => target(row), "long wide"], ["Writes", (rows) => rows.length, "number"],
  ];
  const cards = byWriter.map(([name, all]) => {
    const objects = newestFirst(groups(all, ({ resource, namespace, name }) => `${resource}/${namespace}/${name}`));
    return card([name, " ", quiet(counted(all.length, "change"))], table(columns, objects.slice(0, ROWS_MAX).map(([, rows]) => rows)),
      objects.length > ROWS_MAX && h("p", { class: "quiet" }, "Narrow the range to see the older ones."));
  });
  if (!warnings.length) return cards;
  warnings.sort((one, other) => timeOf(other).localeCompare(timeOf(one)));
  return [card("Warnings in this range", table([
    ["Time", (event) => clock(timeOf(event))],
    ["Object", ({ involvedObject }) => `${involvedObject.kind} ${involvedObject.name}`, "long"],
    ["Message", (event) => event.message, "long"],
  ], warnings.slice(0, ROWS_MAX))), ...cards];
}
