// Graphs of the last hour, from the samples that the server keeps in memory.

import * as api from "./api.js";
import { bytes, clock, cores, duration, h, number, quiet, svg } from "./dom.js";
import { live } from "./lists.js";
import { mayRead } from "./permissions.js";

/** @typedef {{title: string, source: "server" | "nodes", format: (value: number) => string, lines: Record<string, string>}} Chart */

/** @param {number} value */
const rate = (value) => `${value < 10 ? +value.toFixed(1) : number(value)}/s`;
/** A lower scale would have labels that these formats round to the same text. */
const LEAST_TOPS = new Map([[rate, 0.2], [cores, 0.002], [number, 2], [bytes, 2]]);
/** A line is interrupted where more than this number of seconds has no sample. */
const GAP_SECONDS = { server: 25, nodes: 150 };

/** @satisfies {Record<string, Chart>} */
const CHARTS = {
  requests: { title: "Requests to this server", source: "server", format: rate, lines: { requests: "all", errors: "failed" } },
  latency: { title: "Latency", source: "server", format: duration, lines: { meanSeconds: "mean", p99Seconds: "99 % below" } },
  writes: { title: "Writes to the store", source: "server", format: rate, lines: { writes: "now" } },
  size: { title: "Size of the store", source: "server", format: bytes, lines: { storeBytes: "now" } },
  objects: { title: "Objects", source: "server", format: number, lines: { objects: "now" } },
  cpu: { title: "CPU", source: "nodes", format: cores, lines: { cores: "used" } },
  memory: { title: "Memory", source: "nodes", format: bytes, lines: { memoryBytes: "used" } },
};

/**
 * @param {AbortSignal} signal
 * @param {(keyof typeof CHARTS)[]} names
 * @param {string} [node] Without it, the graphs of nodes show sums.
 */
export function charts(signal, names, node) {
  if (!mayRead("trends")) return "";

  return live(signal, 10, async () => {
    const report = await api.get("/kontiki/v1/trends", { node }).catch((error) => error);
    if (report instanceof Error) return h("p", { class: "quiet" }, `Cannot show graphs: ${report.message}`);
    const times = [...report.server, ...report.nodes].map(({ time }) => time);
    const end = Math.max(...times);
    const start = Math.min(...times, end - 60);
    return h("div", { class: "columns even" }, names.map((name) => chart(CHARTS[name], report[CHARTS[name].source], start, end)));
  });
}

/**
 * @param {Chart} chart
 * @param {Json[]} samples
 * @param {number} start
 * @param {number} end
 */
function chart({ title, source, format, lines }, samples, start, end) {
  const last = samples.at(-1);
  const heading = h("h2", {}, title, last?.count > 1 && ` of ${number(last?.count)} nodes`);
  if (!last) return h("section", {}, heading, quiet(source === "nodes" ? "No node has been measured yet." : "There is no sample yet."));
  const keys = Object.keys(lines);
  const peak = Math.max(...keys.flatMap((key) => samples.map((sample) => sample[key] ?? 0)));
  const top = scaleTop(Math.max(peak, LEAST_TOPS.get(format) ?? 0), format === bytes ? 1024 : 1000);
  const paths = keys.map((key, index) => {
    const points = samples.filter((sample) => sample[key] != null).map((sample, at, all) => {
      const [x, y] = [(sample.time - start) / (end - start), 1 - sample[key] / top].map((share) => (100 * share).toFixed(2));
      return at > 0 && sample.time - all[at - 1].time <= GAP_SECONDS[source] ? `L${x} ${y}` : `M${x} ${y}h-.5`;
    });
    return svg("path", { class: `line-${index}`, d: points.join("") });
  });
  const legend = keys.map((key, index) => h("span", { class: `line-${index}` }, `${lines[key]} ${last[key] == null ? "none" : format(last[key])}`));
  return h("section", { class: "chart" }, heading,
    h("p", {}, legend, quiet(`peak ${format(peak)}`)),
    plot(svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} over time` }, paths),
      [format(top), format(top / 2), "0"], start * 1000, end * 1000));
}

/**
 * The smallest round value that is not below the peak. Its half is round too.
 * @param {number} peak
 * @param {number} base The ratio between two units, such as KiB and MiB.
 */
export function scaleTop(peak, base = 1000) {
  if (!(peak > 0)) return 2;
  const unit = base ** Math.floor(Math.log(peak) / Math.log(base));
  const steps = [1, 2, 4, 6, 8, 10, 20, 40, 60, 80, 100, 200, 400, 600, 800];
  return unit * (steps.find((step) => step * unit >= peak) ?? base);
}

/**
 * A drawing with its scale on the left, from the top to zero, and its times below.
 * @type {(drawing: SVGElement, labels: string[], start: number, end: number) => Child}
 */
export function plot(drawing, labels, start, end) {
  return h("div", { class: "plot" }, h("div", { class: "scale" }, labels.map(quiet)), drawing, h("p", {}, quiet(clock(start)), quiet(clock(end))));
}
