// The buttons that change the cluster. Each opens a dialog, which tries the request as a dry run with the permissions of the user,
// says what it will do, and sends it only after a second click.

import * as api from "./api.js";
import { h, problem, quiet, warningList } from "./dom.js";

/**
 * @typedef {object} Proposal
 * @property {Child} effect What the request will do.
 * @property {string[]} warnings
 * @property {() => Promise<string>} send Sends the request, and returns the sentence that reports it.
 */

/**
 * @typedef {object} Repair
 * @property {string} verb The text of both buttons.
 * @property {string} title
 * @property {() => Promise<Proposal>} propose Makes the dry run. It is called again when the user changes the field.
 * @property {() => Promise<Child>} [field]
 */

const NOTICE_SECONDS = 10;

/**
 * A view keeps a button that equals its successor, so `id` must name everything that the repair has captured.
 * @param {string} id
 * @param {Repair} repair
 */
export function repairButton(id, repair) {
  const { edit } = api.current();
  const attributes = { id, type: "button", disabled: !edit, title: edit ? repair.title : "Switch on Edit first." };
  return h("button", { ...attributes, onclick: () => ask(repair) }, repair.verb);
}

export const editHint = () => !api.current().edit && quiet("Switch on Edit to use the buttons.");

/** @param {Repair} repair */
async function ask({ verb, title, propose, field }) {
  const fields = h("div");
  const outcome = h("div", { "aria-live": "polite" }, quiet("Checking…"));
  const confirm = h("button", { id: "confirm", class: "primary", disabled: true }, verb);
  const cancel = h("button", { id: "cancel", autofocus: true }, "Cancel");
  const dialog = h("dialog", { "aria-label": title }, h("h2", {}, title), fields, outcome, h("p", { class: "controls" }, cancel, confirm));

  cancel.onclick = () => dialog.close();
  dialog.onclose = () => dialog.remove();
  document.querySelector("main")?.append(dialog);
  dialog.showModal();

  const fail = (error) => outcome.replaceChildren(problem(error));

  /** @param {Proposal} proposal */
  const carryOut = async ({ send }) => {
    // A request that is under way cannot be cancelled.
    confirm.disabled = dialog.inert = true;
    try {
      notify(await send());
      dialog.close();
    } catch (error) {
      fail(error);
      // The user may have closed the dialog with Escape.
      if (!dialog.open) notify(problem(error));
    }
    dialog.inert = false;
    api.events.dispatchEvent(new Event("changed"));
  };

  let rounds = 0;
  const check = async () => {
    const round = ++rounds;
    confirm.disabled = true;
    const proposal = await propose().catch((error) => error);
    // Only the answer about the present value of the field counts.
    if (round !== rounds) return;
    if (proposal instanceof Error) return fail(proposal);

    outcome.replaceChildren(h("div", {}, proposal.effect, warningList(proposal.warnings)));
    confirm.onclick = () => carryOut(proposal);
    confirm.disabled = false;
  };

  fields.oninput = check;
  try {
    if (field) fields.append(h("p", {}, await field()));
    await check();
  } catch (error) {
    fail(error);
  }
}

/** @param {Child} text */
function notify(text) {
  const notice = h("div", {}, text);
  document.querySelector("#notice")?.replaceChildren(notice);
  setTimeout(() => notice.remove(), NOTICE_SECONDS * 1000);
}
