// Which client loads this server: the facts of `kontiki top clients`, `top watches` and `top writes`.

import * as api from "./api.js";
import { ago, bytes, card, duration, h, mark, number, problem, quiet } from "./dom.js";
import { show } from "./show.js";
import { table } from "./table.js";

const ROWS_MAX = 25;

export async function clients(body, parameters, signal) {
  const step = async () => show(body, page(await api.get("/kontiki/v1/clients"), parameters));
  await api.repeat(signal, 5, step, (error) => show(body, problem(error)));
}

const client = ({ user, agent }) => [user, h("br"), quiet(agent)];
const count = (field) => (row) => number(row[field]);
const lag = ({ lagSeconds }) => (lagSeconds >= 1 ? mark("warn", duration(lagSeconds)) : "none");

/** @type {(report: Json, parameters: ViewParameters) => Child} */
function page({ clients, watches, watchCount, writes }, parameters) {
  /** @param {string} key */
  const pages = (key) => ({ paging: { view: "clients", parameters, key, size: 10 } });
  return [
    h("h1", {}, "Clients and watches"),
    card("Requests to this server since its start", table([
      ["Client", client, "long"],
      ["Requests", count("requests"), "number"],
      ["Errors", count("errors"), "number"],
      ["Time", (row) => duration(row.milliseconds / 1000), "number"],
      ["Lists", count("lists"), "number"],
      ["Listed", (row) => bytes(row.listBytes), "number"],
      ["Watches", count("watches"), "number"],
      ["Cut", count("cutWatches"), "number"],
    ], clients, "No client has sent a request.", pages("clients"))),
    card(watchCount > ROWS_MAX ? `The ${ROWS_MAX} slowest of ${number(watchCount)} watches` : "Watches", table([
      ["Client", client, "long"],
      ["Watched", (row) => row.target, "long"],
      ["Began", (row) => ago(row.began), "number"],
      ["Lag", lag, "number"],
      ["Queued", (row) => bytes(row.queuedBytes), "number"],
    ], watches.slice(0, ROWS_MAX), "No watch is open.")),
    card("Writes", table([
      ["Resource", (row) => row.resource, "long"], ["Writer", (row) => row.manager, "long"], ["Writes", count("writes"), "number"],
    ], writes, "Nothing was written through this server.", pages("writes"))),
  ];
}
