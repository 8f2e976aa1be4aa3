// Commands that the page prints, and that users paste into a shell. Tenants choose names, and administrators paste the commands
// about them. So a command is a template whose arguments are all quoted, and ESLint refuses one in any other string.

import { h, notify, problem } from "./dom.js";

/** A command begins an advice of the server or follows a colon or a semicolon. It ends at punctuation outside of quotes. */
const IN_ADVICE = /(?<=^|[:;] )((?:sudo )?(?:kubectl|kontiki|helm|journalctl|systemctl)\s(?:'[^']*'|\\.|,\S|[^;,'\\])+)/;

/**
 * The tag of a template. Quotes do not keep a program from reading "-x" as an option, so a text that the API has not validated
 * follows its resource or an equals sign.
 * @param {TemplateStringsArray} template
 * @param {(string | number)[]} values
 */
export function command(template, ...values) {
  return copyable(String.raw({ raw: template }, ...values.map((value) => quoted(String(value)))));
}

/**
 * The next step of a finding, which has words and commands. The server has quoted their arguments.
 * @param {string} text
 */
export const advice = (text) => h("p", { class: "advice" }, text.split(IN_ADVICE).map((part, index) => (index % 2 ? copyable(part) : part)));

/** @param {string} text */
function copyable(text) {
  const onclick = () => navigator.clipboard.writeText(text).then(() => notify("The command was copied."), (error) => notify(problem(error)));
  // The label comes from the style sheet, so that a selection does not contain it.
  return h("span", {}, h("code", { class: "command" }, text), h("button", { class: "copy", type: "button", "aria-label": "Copy the command", onclick }));
}

/**
 * One word that sh, bash, zsh and fish read as this text, as in lib/values/src/shell.rs.
 * @param {string} text
 */
function quoted(text) {
  // zsh replaces "=NAME" by the path of a program.
  if (/^(?!=)[\w\-./:=@+,%]+$/.test(text)) return text;

  // In fish, a backslash also escapes between single quotes.
  return `'${text.replace(/['\\]/g, "'\\$&'")}'`;
}
