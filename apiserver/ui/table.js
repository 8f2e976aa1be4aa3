// Tables, which a click on the title of a column sorts: ascending, descending, and then in their own order again.

import * as api from "./api.js";
import { h, link, number, quiet } from "./dom.js";
import { show } from "./show.js";

/**
 * @typedef {object} TableOptions
 * @property {string} [id] Tables with the same id have the same order. The default consists of the titles.
 * @property {Paging} [paging] Shows one page of the rows.
 * @property {boolean} [isPart] Whether the server has further pages.
 * @property {(row: any) => any[]} [expand] The rows that stand for a row, such as a workload and its pods.
 */

/** @typedef {{view: string, parameters: ViewParameters, key?: string, size?: number}} Paging The parameter `key` is the page. */

export const ROWS_MAX = 25;

/** The units of this page, and those of the ages that the server prints. */
const UNITS = {
  ms: 0.001, s: 1, m: 60, min: 60, h: 3600, d: 86400, y: 365 * 86400,
  B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40, Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40,
};
const TEXTS = new Intl.Collator("en", { numeric: true });

/** @type {Map<string, {title: string, direction: "ascending" | "descending"}>} By the id of a table. */
const orders = new Map();

/** @param {string} id */
export const isSorted = (id) => orders.has(id);

/**
 * A column that is false is left out.
 * @type {(columns: (Column | false)[], rows: any[], empty?: string, options?: TableOptions) => HTMLElement}
 */
export function table(given, rows, empty, options = {}) {
  if (!rows.length) return h("p", { class: "quiet" }, empty);

  const columns = given.filter((column) => column !== false);
  const { id = columns.map(([title]) => title).join(), paging, isPart, expand = (row) => [row] } = options;
  const order = orders.get(id);
  const column = columns.find(([title]) => title === order?.title);
  const all = column ? sorted(rows, column, order?.direction === "descending") : rows;
  const [shown, pager] = paging ? paged(paging, all) : [all, null];

  /** @type {(title: string, button: Element) => void} */
  const sortBy = (title, button) => {
    if (order?.title !== title) orders.set(id, { title, direction: "ascending" });
    else if (order.direction === "ascending") orders.set(id, { title, direction: "descending" });
    else orders.delete(id);

    show(/** @type {Element} */ (button.closest(".table")), [...table(given, rows, empty, options).childNodes]);
    // A view that names its table reads more or fewer rows with `isSorted`.
    if (options.id) api.refresh();
  };

  /** @param {Column} column */
  const head = ([title, , classes]) => {
    const isSortable = (rows.length > 1 || isPart) && classes !== "buttons";
    return h("th", { class: classes, scope: "col", "aria-sort": order?.title === title && order.direction },
      isSortable ? h("button", { type: "button", onclick: ({ target }) => sortBy(title, target) }, title) : title);
  };

  const line = (row) => h("tr", { "data-key": (row.object ?? row).metadata?.uid ?? row.path ?? row.revision },
    columns.map(([title, cell, classes]) => h("td", { class: classes, "data-title": title }, cell(row))));

  return h("div", { class: "table" },
    h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, columns.map(head))), h("tbody", {}, shown.flatMap(expand).map(line)))),
    column && isPart && h("p", { class: "warn" }, "The list has further objects, which this order does not include."), pager);
}

/** @type {(rows: any[], column: Column, isDescending: boolean) => any[]} */
function sorted(rows, [, cell, , value = cell], isDescending) {
  const keyed = rows.map((row) => {
    const text = h("div", {}, value(row)).textContent ?? "";
    return { row, text, amount: amountOf(text) };
  });

  // A cell without an amount, such as "not measured", counts as the smallest.
  const compare = (one, other) => (one.amount ?? -1) - (other.amount ?? -1) || TEXTS.compare(one.text, other.text);
  return keyed.sort(isDescending ? (one, other) => compare(other, one) : compare).map(({ row }) => row);
}

/**
 * The number, size, duration or time with which a text begins, such as "2.5 MiB" or "3h5m".
 * @param {string} text
 * @returns {number | null}
 */
export function amountOf(text) {
  const [, date = new Date().toLocaleDateString("sv-SE"), time] = /^(?:(\d{4}-\d\d-\d\d) )?(\d\d:\d\d:\d\d)/.exec(text) ?? [];
  if (time) return Date.parse(`${date}T${time}`);

  const [amount] = /^(?:\d+[smhdy]){2}$|^\d[\d,]*(?:\.\d+)?(?: [A-Za-z]+|[smhdy]|[KMGT]i)?(?=$| )/.exec(text) ?? [];
  if (!amount) return null;

  const parts = [...amount.replaceAll(",", "").matchAll(/([\d.]+) ?([A-Za-z]*)/g)];
  return parts.reduce((sum, [, digits, unit]) => sum + Number(digits) * (Object.hasOwn(UNITS, unit) ? UNITS[unit] : 1), 0);
}

/**
 * One page of rows that the browser has, and the links to the others.
 * @template T
 * @param {Paging} paging
 * @param {T[]} rows
 * @returns {[T[], Child]}
 */
export function paged({ view, parameters, key = "page", size = ROWS_MAX }, rows) {
  const last = Math.ceil(rows.length / size);
  const page = Math.max(1, Math.min(last, parseInt(parameters[key] ?? "") || 1));
  return [rows.slice((page - 1) * size, page * size), last > 1 && h("p", { class: "controls" },
    quiet(`Page ${page} of ${number(last)}`),
    page > 1 && link(view, { ...parameters, [key]: page - 1 }, "Previous page"),
    page < last && link(view, { ...parameters, [key]: page + 1 }, "Next page"))];
}
