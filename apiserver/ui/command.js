// Commands that the page prints, and that users paste into a shell. Tenants choose names, and administrators paste the commands
// about them. So a command is a template whose arguments are all quoted, and ESLint refuses one in any other string.

import { h } from "./dom.js";

/**
 * The tag of a template. Quotes do not keep a program from reading "-x" as an option, so a text that the API has not validated
 * follows its resource or an equals sign.
 * @param {TemplateStringsArray} template
 * @param {(string | number)[]} values
 */
export function command(template, ...values) {
  return h("code", { class: "command" }, String.raw({ raw: template }, ...values.map((value) => quoted(String(value)))));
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
