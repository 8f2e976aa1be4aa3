// The log and the store of this server, live, and what uses the space.

import * as api from "./api.js";
import { charts } from "./charts.js";
import { bytes, card, clock, counted, duration, h, mark, number, problem, tile } from "./dom.js";
import { mayRead } from "./permissions.js";
import { show } from "./show.js";
import { table } from "./table.js";

const CAUSES = {
  start: "The server started",
  transfer: "The leader handed over",
  slow_disk: "The disk was slow",
  lost_leader: "The leader did not answer",
};
/** A forecast from a shorter time would follow every single write. */
const FORECAST_SECONDS_MIN = 600;
const FORECAST_SECONDS_MAX = 86400;

export async function store(body, _, signal) {
  const [live, space] = [h("div", { class: "stack" }), h("div", { class: "columns" })];
  body.append(h("h1", {}, "Store and Raft"), live, charts(signal, ["writes", "size", "objects"]), space);
  let first;
  if (mayRead("trends")) api.get("/kontiki/v1/trends").then(({ server }) => ([first] = server), () => {});
  const names = new Map();
  // Without the permission for the status, followers are shown by their ids.
  if (mayRead("status")) api.get("/kontiki/v1/status").then(({ members }) => members.forEach(({ id, name }) => names.set(id, name)), () => {});
  const receive = (report) => show(live, page(report, first, names));
  api.repeat(signal, 0.5, () => api.stream("/kontiki/v1/store", signal, receive), (error) => show(live, problem(error)));
  const step = async () => show(space, usage(await api.get("/kontiki/v1/usage")));
  if (mayRead("usage")) await api.repeat(signal, 60, step, (error) => show(space, problem(error)));
}

function page(report, first, names) {
  const { history, fsync, replicate } = report;
  const role = !report.hasQuorum ? "no quorum" : report.isLeader ? "leader" : "follower";
  const times = ([name, found]) => ({ name, ...found });
  return [
    h("div", { class: "tiles" },
      tile("Revision", number(report.revision), `term ${report.term}, ${role}`),
      tile("Memory", bytes(report.bytes), `of ${bytes(report.limitBytes)}, ${counted(report.objects, "object")}`),
      tile("Room for objects", bytes(Math.max(0, report.limitBytes - report.bytes)), ...forecast(report, first)),
      tile("History reaches back to", clock(history.since.time), `${bytes(history.bytes)} of ${bytes(history.limitBytes)}`),
      tile("Log on disk", bytes(report.logBytes), `snapshot ${bytes(report.snapshotBytes)}`)),
    h("div", { class: "columns" },
      card("Replication",
        h("p", {}, report.isSound ? mark("good", "No difference in the state hash was found")
          : mark("bad", "The state hash of this server differs from that of the others")),
        table([["Position", ([name]) => name], ["Index", ([, index]) => number(index), "number"]],
          [["Appended", report.lastIndex], ["Committed", report.commitIndex], ["Applied", report.appliedIndex]]),
        report.lags.length > 0 &&
          table([["Follower", (lag) => names.get(lag.member) ?? lag.member], ["Entries behind", (lag) => number(lag.entries), "number"]], report.lags)),
      card("Latency since the start",
        table([
          ["Step", (row) => row.name], ["Count", (row) => number(row.count), "number"],
          ["Median", (row) => duration(row.p50), "number"], ["99 %", (row) => duration(row.p99), "number"],
        ], Object.entries({ "Disk sync": fsync, Replication: replicate }).map(times).filter((row) => row.count), "Nothing was written to a disk.")),
      card("Elections",
        table([
          ["Time", (row) => clock(row.time)], ["Term", (row) => row.term, "number"], ["Cause", (row) => CAUSES[row.cause], "long"],
        ], [...report.elections].reverse(), "This server has seen no election."))),
  ];
}

/** The growth since the oldest sample. It names a time only if the limit is near. */
function forecast(report, first) {
  const free = report.limitBytes - report.bytes;
  if (free <= 0) return ["full: objects cannot grow", "bad"];
  const seconds = Date.parse(report.time) / 1000 - first?.time;
  const left = (free * seconds) / (report.bytes - first?.storeBytes);
  if (seconds >= FORECAST_SECONDS_MIN && left > 0 && left < FORECAST_SECONDS_MAX) return [`lasts ${duration(left)} at the recent growth`, "warn"];
  return [`${Math.floor((100 * free) / report.limitBytes)} % free`, free < report.limitBytes / 10 && "warn"];
}

function usage(report) {
  const share = (row) => h("meter", { max: report.bytes, value: row.bytes, title: counted(row.objects, "object") });
  const part = (title, rows) => card(`Space by ${title.toLowerCase()}`, table([
    [title, (row) => row.name || "(none)", "long"], ["Share", share], ["Size", (row) => bytes(row.bytes), "number"],
  ], rows.slice(0, 10), "There are no objects."));
  return [part("Resource", report.resources), part("Namespace", report.namespaces), part("Writer", report.writers)];
}
