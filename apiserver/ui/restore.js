// The restore points of one claim, each with the command that restores it.

import * as api from "./api.js";
import { command } from "./command.js";
import { bytes, card, clock, counted, h, link, quiet, warningList } from "./dom.js";
import { field, qualified } from "./lists.js";
import { table } from "./table.js";

const PAGE_POINTS = 15;
const KINDS = { scheduled: "scheduled backup", manual: "manual backup" };

/**
 * The servers open the backups for each request, so this view does not refresh itself.
 * @type {View}
 */
export async function restorePoints(body, parameters) {
  const { namespace = "default", name = "", into } = parameters;
  const target = { resource: "persistentvolumeclaims", namespace, name };
  body.append(h("div", { class: "controls" }, h("h1", {}, `Claim ${qualified(target)}`),
    link("objects", target, "Manifest"), link("timeline", target, "History"), link("claims", { namespace }, "All claims")));

  const { spec, status } = await api.get(api.pathOf("v1", target.resource, namespace, name));
  if (status.phase === "Pending") return body.append(card("Restore points", h("p", {}, "This claim has no volume yet.")));

  const waiting = body.appendChild(quiet("Reading the backups…"));
  const { points, failures, isCut } = await api.get("/kontiki/v1/restore-points", { volume: spec.volumeName }).finally(() => waiting.remove());

  /** @param {Json} point */
  const restore = ({ at }) => (into ? command`kontiki restore --volumes -n ${namespace} pvc/${name} --at ${at} --into=${into}`
    : command`kontiki restore --volumes -n ${namespace} pvc/${name} --at ${at}`);

  const effect = into ? "Each command puts the data into the new claim, and changes nothing else."
    : "Each command stops the pods of the claim, replaces its data, and prints how to undo that.";

  body.append(h("section", {},
    h("div", { class: "controls head" }, h("h2", {}, "Restore points"),
      points.length > 0 && field("claims", { namespace, name, into }, "Into a new claim", { id: "into", placeholder: "name" })),
    points.length > 0 && h("p", {}, effect, " It needs all permissions in the cluster."),
    warningList(failures.map((failure) => `The list may be incomplete: ${failure}.`)),
    table([
      ["Data of", ({ time }) => clock(time)],
      ["Source", ({ kind, node }) => (kind === "kept" ? `kept on ${node}` : KINDS[kind] ?? kind)],
      ["Size", (point) => point.bytes != null && bytes(point.bytes), "number"],
      ["Command", restore, "long wide plain"],
    ], points, "No backup of this claim was found. Only built-in volumes are backed up.", { paging: { view: "claims", parameters, size: PAGE_POINTS } }),
    isCut && h("p", { class: "quiet" }, `These are the newest ${counted(points.length, "point")}. An earlier time in the command finds an older one.`)));
}
