// The log of a container, with colors, a search, timestamps and a download.

import { logLines } from "./ansi.js";
import * as api from "./api.js";
import { bytes, counted, h, link, number, problem, query, show, styledText } from "./dom.js";

/** @typedef {import("./ansi.js").LogLine} LogLine */

/** The end of the log that is read to show it, and to search it. No more lines are shown than the first one has. */
const TAIL = { tailLines: 500, limitBytes: 1 << 20 };
const SEARCHED_TAIL = { tailLines: 10_000, limitBytes: 8 << 20 };
/** The browser holds a download in memory. Nodes rotate a log at 10 MiB by default. */
const DOWNLOAD_BYTES_MAX = 64 << 20;
/** Number of matches that are marked in one line. */
const MARKS_MAX = 20;

/** @param {Json} pod */
export const containersOf = ({ status = {} }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];

/**
 * The end of a log. It follows new lines unless the user has scrolled up or selected text.
 * @param {ViewParameters} parameters
 * @param {AbortSignal} signal
 */
export function logCard(parameters, signal) {
  const path = api.pathOf("v1", "pods", parameters.namespace, parameters.pod);
  const head = h("div");
  const note = h("div");
  const saved = h("div", { role: "status" });
  const output = h("pre", { id: "log", class: "wrap tall console", tabindex: 0, hidden: true });
  const search = h("input", { id: "log-search", type: "search", placeholder: "Search the log", "aria-label": "Search the log" });
  const timestamps = h("input", { id: "timestamps", type: "checkbox" });
  const download = h("button", { id: "download", type: "button" }, "Download");
  const tools = h("div", { class: "controls log" }, search, h("label", {}, timestamps, " Timestamps"), download);
  const section = h("section", { hidden: true }, head, tools, saved, output, note);

  let read = { text: "", tail: TAIL, lines: logLines("") };

  const draw = () => {
    const matches = read.lines.filter(({ text }) => text.toLowerCase().includes(search.value.toLowerCase()));
    const pattern = search.value ? new RegExp(search.value.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&"), "gi") : null;
    output.hidden = !matches.length;
    output.replaceChildren(...matches.slice(-TAIL.tailLines).map((line) => lineElement(line, timestamps.checked, pattern)));
    output.scrollTop = output.scrollHeight;
    note.replaceChildren(summary(read, search.value ? matches.length : null));
  };

  const update = async () => {
    // The card of the pod shows why it cannot be read.
    const started = containersOf(await api.get(path).catch(() => ({}))).filter(({ state, lastState }) => !state.waiting || lastState?.terminated);
    // Without a choice, it is the container that most likely explains the state.
    const container = started.find(({ name }) => name === parameters.container) ?? started.find(({ ready }) => !ready) ?? started.at(-1);
    section.hidden = !container;
    if (!container) return;

    const previous = !!container.state.waiting || (!!parameters.previous && !!container.lastState?.terminated);
    const source = { container: container.name, previous };
    show(head, logHead(parameters, started, container, previous));
    download.onclick = async () => show(saved, await save(path, `${parameters.pod}-${container.name}.log`, { ...source, timestamps: timestamps.checked }).catch(problem));

    const tail = search.value ? SEARCHED_TAIL : TAIL;
    const text = await api.text(`${path}/log`, { ...source, ...tail, timestamps: true });
    if (tail === read.tail && isBeingRead(output)) return show(note, h("p", { class: "quiet" }, "New lines appear when you scroll to the end and select no text."));
    if (tail === read.tail && text === read.text) return show(note, summary(read, search.value ? output.childElementCount : null));
    read = { text, tail, lines: logLines(text) };
    draw();
  };

  timestamps.onchange = draw;
  search.oninput = () => {
    draw();
    if (search.value && read.tail === TAIL) api.events.dispatchEvent(new Event("changed"));
  };

  api.repeat(signal, 5, update, (error) => show(note, problem(error)));
  return section;
}

/** @param {HTMLElement} output */
function isBeingRead(output) {
  const selection = getSelection();
  const isSelected = selection && !selection.isCollapsed && output.contains(selection.anchorNode);
  return isSelected || output.scrollHeight - output.scrollTop - output.clientHeight >= 20;
}

/** @type {(parameters: ViewParameters, started: Json[], container: Json, previous: boolean) => Child} */
function logHead(parameters, started, { name, state, lastState }, previous) {
  const select = h("select", { id: "container" }, started.map((one) => h("option", { selected: one.name === name }, one.name)));
  select.onchange = () => (location.hash = `workloads?${query({ ...parameters, container: select.value, previous: "" })}`);
  return h("div", { class: "controls head" }, h("h2", {}, `Log of ${name}`, previous && ", last run"),
    !state.waiting && lastState?.terminated &&
      link("workloads", { ...parameters, container: name, previous: previous ? "" : "true" }, previous ? "Present run" : "Last run"),
    started.length > 1 && h("label", {}, "Container ", select));
}

/** @type {(line: LogLine, hasTime: boolean, pattern: RegExp | null) => HTMLElement} */
function lineElement({ time, text, runs }, hasTime, pattern) {
  /** @type {number[]} The start and the end of each match. A match can span several colors. */
  const edges = [];
  for (const { 0: match, index } of pattern ? text.matchAll(pattern) : []) {
    if (edges.push(index, index + match.length) === 2 * MARKS_MAX) break;
  }

  let end = 0;
  const pieces = runs.map(({ text: own, style }) => {
    const start = end;
    end += own.length;
    const cuts = [...new Set([start, ...edges.filter((edge) => start < edge && edge < end), end])];
    return cuts.slice(1).map((cut, at) => {
      const piece = text.slice(cuts[at], cut);
      const isMatch = edges.filter((edge) => edge <= cuts[at]).length % 2 === 1;
      return isMatch ? h("mark", {}, piece) : styledText(piece, style);
    });
  });

  const local = hasTime && time && new Date(time).toLocaleString("sv-SE", { dateStyle: "short", timeStyle: "medium" });
  return h("div", {}, local && h("time", { datetime: time, title: time }, `${local} `), pieces);
}

/** @type {(read: {text: string, tail: typeof TAIL, lines: LogLine[]}, matches: number | null) => HTMLElement} */
function summary({ text, tail, lines }, matches) {
  if (new Blob([text]).size >= tail.limitBytes) {
    return h("p", { class: "warn" }, `The newest lines are missing, because the last ${number(tail.tailLines)} take more than ${bytes(tail.limitBytes)}. Download the log.`);
  }

  const isPart = lines.length >= tail.tailLines;
  if (matches === null) return h("p", { class: "quiet" }, !text && "The log is empty.", isPart && `These are the last ${counted(lines.length, "line")}.`);
  const count = matches >= TAIL.tailLines ? `the newest ${number(TAIL.tailLines)}` : number(matches);
  return h("p", { class: "quiet" }, `Matches: ${count} of ${isPart ? "the last " : ""}${counted(lines.length, "line")}.`);
}

/**
 * Saves the log as the container has written it. A link to the API would lack the token.
 * @type {(path: string, file: string, options: Json) => Promise<Child>}
 */
async function save(path, file, options) {
  const content = await api.blob(`${path}/log`, { ...options, limitBytes: DOWNLOAD_BYTES_MAX });
  const href = URL.createObjectURL(content.slice(0, content.size, "application/octet-stream"));
  h("a", { href, download: file }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return content.size >= DOWNLOAD_BYTES_MAX && h("p", { class: "warn" }, `The file has only the first ${bytes(DOWNLOAD_BYTES_MAX)} of the log.`);
}
