// The log of a container in one pod or in several, with colors, a search, timestamps and a download.

import * as api from "./api.js";
import { bytes, counted, h, link, number, problem, query, quiet, styledText } from "./dom.js";
import { may } from "./permissions.js";
import { show } from "./show.js";
import { TailReader } from "./tail.js";

/** @typedef {import("./ansi.js").LogLine & {pod: string, key: string}} PodLine */
/** @typedef {import("./tail.js").LogSource} LogSource */

/** The end of each log that is read to show it. No more lines are shown at first. */
const TAIL = { tailLines: 500, limitBytes: 1 << 20 };
/** The end that a search reads. Several pods share the bytes. */
const SEARCHED_TAIL = { tailLines: 10_000, limitBytes: 8 << 20 };
/** While the user reads, old lines stay and new ones are added up to this number. */
const LINES_MAX = 2000;
const PODS_MAX = 10;
/** The browser holds a download in memory. Nodes rotate a log at 10 MiB by default. */
const DOWNLOAD_BYTES_MAX = 64 << 20;
const DOWNLOAD_SECONDS_MAX = 600;
/** Number of matches that are marked in one line. */
const MARKS_MAX = 20;

/** @param {Json} pod */
export const containersOf = ({ status = {} }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];

/** @param {Json} pod */
export const defaultContainer = ({ metadata }) => metadata.annotations?.["kubectl.kubernetes.io/default-container"];

/** @param {Json} pod */
const startedIn = (pod) => containersOf(pod).filter(({ state, lastState }) => !state.waiting || lastState?.terminated);

/**
 * @param {ViewParameters} parameters
 * @param {AbortSignal} signal
 * @param {() => Promise<Json[]>} readPods Those that matter most come first.
 * @returns {HTMLElement}
 */
export function logCard(parameters, signal, readPods) {
  const log = new LogCard(parameters, readPods);
  if (may("get", "pods/log", { namespace: parameters.namespace, name: parameters.pod })) {
    api.repeat(signal, 5, () => log.update(), (error) => show(log.note, problem(error)));
  }
  return log.element;
}

class LogCard {
  head = h("div");
  note = h("div");
  saved = h("div", { role: "status" });
  output = h("pre", { id: "log", class: "wrap tall console", tabindex: 0, hidden: true });
  search = h("input", { id: "log-search", type: "search", placeholder: "Search the log", "aria-label": "Search the log" });
  timestamps = h("input", { id: "timestamps", type: "checkbox" });
  download = h("button", { id: "download", type: "button" }, "Download");
  reader = new TailReader();
  /** @type {{sources: LogSource[], isForSearch: boolean, lines: PodLine[], warnings: string[]}} */
  read = { sources: [], isForSearch: false, lines: [], warnings: [] };
  /** @type {PodLine[]} */
  shown = [];

  /**
   * @param {ViewParameters} parameters
   * @param {() => Promise<Json[]>} readPods
   */
  constructor(parameters, readPods) {
    this.parameters = parameters;
    this.readPods = readPods;
    const tools = h("div", { class: "controls log" }, this.search, h("label", {}, this.timestamps, " Timestamps"), this.download);
    this.element = h("section", { hidden: true }, this.head, tools, this.saved, this.output, this.note);

    this.download.onclick = async () => show(this.saved, await save(this.read.sources[0], this.timestamps.checked).catch(problem));
    this.timestamps.onchange = () => this.draw(false);
    this.search.oninput = () => {
      this.draw(false);
      if (this.search.value && !this.read.isForSearch) api.refresh();
    };
  }

  async update() {
    const all = (await this.readPods()).filter((pod) => startedIn(pod).length > 0);
    this.element.hidden = !all.length;
    if (!all.length) return;

    const container = chosenContainer(all, this.parameters.container);
    const found = all.flatMap((pod) => sourceOf(pod, container, !!this.parameters.previous) ?? []);
    const sources = found.slice(0, PODS_MAX);
    show(this.head, logHead(this.parameters, all, sources));

    const isForSearch = !!this.search.value;
    const limits = isForSearch ? { ...SEARCHED_TAIL, limitBytes: Math.max(TAIL.limitBytes, Math.floor(SEARCHED_TAIL.limitBytes / sources.length)) } : TAIL;
    const tails = await Promise.all(sources.map((source) => this.readTail(source, limits)));

    const warnings = tails.flatMap(({ warning }) => warning ?? []);
    if (found.length > PODS_MAX) warnings.push(`The logs of ${counted(found.length - PODS_MAX, "further pod")} are missing.`);

    const [before] = this.read.sources;
    const isSameLog = isForSearch === this.read.isForSearch && container === before?.container && sources[0].previous === before.previous;
    this.read = { sources, isForSearch, warnings, lines: merged(tails.map(({ lines }) => lines)) };
    this.download.hidden = sources.length > 1;
    this.draw(isSameLog && isBeingRead(this.output));
  }

  /**
   * A node that does not answer does not hide the logs of the others.
   * @param {LogSource} source
   * @param {import("./tail.js").TailLimits} limits
   * @returns {Promise<{lines: PodLine[], warning?: string}>}
   */
  async readTail(source, limits) {
    const { pod } = source;
    try {
      const { lines, isCut } = await this.reader.read(source, limits);
      return {
        lines: lines.map((line) => ({ ...line, pod, key: `${pod} ${line.time}` })),
        warning: isCut ? `The newest line of ${pod} is cut after ${bytes(limits.limitBytes)}.` : undefined,
      };
    } catch (error) {
      return { lines: [], warning: `Cannot read the log of ${pod}: ${/** @type {Error} */ (error).message}` };
    }
  }

  /** @param {boolean} keepsPlace Whether the lines that the user reads have to stay where they are. */
  draw(keepsPlace) {
    const { sources, lines, warnings } = this.read;
    const wanted = this.search.value.toLowerCase();
    const matches = lines.filter(({ text }) => text.toLowerCase().includes(wanted));
    const next = keepsPlace ? continued(this.shown, matches) : matches.slice(-TAIL.tailLines);
    if (!next) return show(this.note, h("p", { class: "warn" }, "Newer lines appear when you scroll to the end and select no text."));

    this.shown = next;
    const pattern = wanted ? new RegExp(wanted.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&"), "gi") : null;
    this.output.hidden = !next.length;
    show(this.output, next.map((line) => lineElement(line, { hasTime: this.timestamps.checked, hasPod: sources.length > 1, pattern })));
    if (!keepsPlace) this.output.scrollTop = this.output.scrollHeight;

    show(this.note, h("p", { class: "quiet" }, this.summary(matches.length)), warnings.map((text) => h("p", { class: "warn" }, text)));
  }

  /**
   * Nodes rotate logs and count a long line as several, so nothing shows that a log was read whole.
   * @param {number} matches
   */
  summary(matches) {
    const { sources, lines, warnings } = this.read;
    if (!lines.length) return warnings.length ? "" : "The log is empty.";
    if (!this.search.value) return sources.length > 1 ? "These are the last lines of each pod." : `These are the last ${counted(this.shown.length, "line")}.`;

    const searched = sources.length > 1 ? `${counted(lines.length, "line")}, the last ones of each pod` : `the last ${counted(lines.length, "line")}`;
    const rest = matches > this.shown.length ? `, of which the newest ${number(this.shown.length)} are shown` : "";
    return `Matches in ${searched}: ${number(matches)}${rest}. Older lines are not searched.`;
  }
}

/**
 * Without a choice of the user or of the pod, it is the container that most likely explains the state, or else the first one.
 * @type {(pods: Json[], wanted?: string) => string}
 */
function chosenContainer(pods, wanted) {
  const started = pods.flatMap(startedIn);
  const unready = started.find(({ ready, state }) => !ready && state.terminated?.exitCode !== 0);
  const names = [wanted, defaultContainer(pods[0]), unready?.name, pods[0].spec.containers[0].name];
  return names.find((name) => started.some((one) => one.name === name)) ?? started[0].name;
}

/** @type {(pod: Json, container: string, wantsPrevious: boolean) => LogSource | undefined} */
function sourceOf(pod, container, wantsPrevious) {
  const status = startedIn(pod).find(({ name }) => name === container);
  if (!status) return undefined;

  const { namespace, name } = pod.metadata;
  const previous = !!status.state.waiting || (wantsPrevious && !!status.lastState?.terminated);
  return { pod: name, path: api.pathOf("v1", "pods", namespace, name), container, previous };
}

/** @param {PodLine[][]} logs */
function merged(logs) {
  if (logs.length === 1) return logs[0];
  const timed = logs.flat().map((line) => ({ line, time: Date.parse(line.time ?? "") || 0 }));
  return timed.sort((one, other) => one.time - other.time).map(({ line }) => line);
}

/**
 * The shown lines and those after them; null if that would leave a gap, or be too many.
 * @type {(shown: PodLine[], latest: PodLine[]) => PodLine[] | null}
 */
function continued(shown, latest) {
  const last = latest.findLastIndex(({ key }) => key === shown.at(-1)?.key);
  const all = [...shown, ...latest.slice(last + 1)];
  return last >= 0 && all.length <= LINES_MAX ? all : null;
}

/** @param {HTMLElement} output */
function isBeingRead(output) {
  const selection = getSelection();
  const isSelected = selection && !selection.isCollapsed && output.contains(selection.anchorNode);
  return isSelected || output.scrollHeight - output.scrollTop - output.clientHeight >= 20;
}

/** @type {(parameters: ViewParameters, pods: Json[], sources: LogSource[]) => Child} */
function logHead(parameters, pods, sources) {
  const [{ container, pod }] = sources;
  const started = pods.flatMap(startedIn);
  const names = [...new Set(started.map(({ name }) => name))];
  const hasTwoRuns = started.some(({ name, state, lastState }) => name === container && !state.waiting && lastState?.terminated);
  const place = parameters.pod ? "" : ` in ${sources.length > 1 ? counted(sources.length, "pod") : pod}`;

  const onchange = ({ target }) => (location.hash = `workloads?${query({ ...parameters, container: target.value, previous: "" })}`);
  return h("div", { class: "controls head" }, h("h2", {}, `Log of ${container}${place}`, sources.every(({ previous }) => previous) && ", last run"),
    hasTwoRuns && link("workloads", { ...parameters, container, previous: parameters.previous ? "" : "true" }, parameters.previous ? "Present run" : "Last run"),
    names.length > 1 && h("label", {}, "Container ", h("select", { id: "container", onchange }, names.map((name) => h("option", { selected: name === container }, name)))));
}

/** @type {(line: PodLine, form: {hasTime: boolean, hasPod: boolean, pattern: RegExp | null}) => HTMLElement} */
function lineElement({ time, text, runs, pod, key }, { hasTime, hasPod, pattern }) {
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
  return h("div", { "data-key": key }, local && h("time", { datetime: time, title: time }, `${local} `), hasPod && quiet(`${pod} `), pieces);
}

/**
 * Saves the log as the container has written it. A link to the API would lack the token.
 * @type {(source: LogSource, timestamps: boolean) => Promise<Child>}
 */
async function save({ pod, path, container, previous }, timestamps) {
  const content = await api.blob(`${path}/log`, { container, previous, timestamps, limitBytes: DOWNLOAD_BYTES_MAX }, DOWNLOAD_SECONDS_MAX);
  const href = URL.createObjectURL(content.slice(0, content.size, "application/octet-stream"));
  h("a", { href, download: `${pod}-${container}.log` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return content.size >= DOWNLOAD_BYTES_MAX && h("p", { class: "warn" }, `The file has only the first ${bytes(DOWNLOAD_BYTES_MAX)} of the log.`);
}
