// The buttons that change the cluster. Each opens a dialog, which tries the request as a dry run with the permissions of the user,
// says what it will do, and sends it only after a second click.

import * as api from "./api.js";
import { h, notify, problem, quiet, warningList } from "./dom.js";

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
 * @property {boolean} [hasPreview] Whether the server makes the dry run also without Edit.
 */

/**
 * @param {string} id
 * @param {Repair} repair
 */
export function repairButton(id, repair) {
  const isEnabled = api.current().edit || repair.hasPreview;
  const attributes = { id, type: "button", disabled: !isEnabled, title: isEnabled ? repair.title : "Switch on Edit first." };
  return h("button", { ...attributes, onclick: () => ask(repair) }, repair.verb);
}

/** @param {Child[]} buttons Those that the user may not use are null. */
export const withEditHint = (...buttons) => [!api.current().edit && buttons.some(Boolean) && quiet("Switch on Edit to use the buttons."), buttons];

/** @param {Repair} repair */
async function ask({ verb, title, propose, field }) {
  const { edit } = api.current();
  const fields = h("div");
  const outcome = h("div", { "aria-live": "polite" }, quiet("Checking…"));
  const confirm = h("button", { id: "confirm", class: "primary", disabled: true }, verb);
  const cancel = h("button", { id: "cancel", autofocus: true }, "Cancel");
  const dialog = h("dialog", { "aria-label": title }, h("h2", {}, title), fields, outcome,
    h("p", { class: "controls" }, !edit && quiet("Switch on Edit first."), cancel, confirm));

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
    api.refresh();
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
    confirm.disabled = !edit;
  };

  fields.oninput = check;
  try {
    if (field) fields.append(h("p", {}, await field()));
    await check();
  } catch (error) {
    fail(error);
  }
}
