// Builds elements and formats values. A string always becomes a text node, so no text of a user can become markup.

const SVG = "http://www.w3.org/2000/svg";

/**
 * An element. An attribute whose name starts with "on" is a listener. Children that are false or null are left out.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Json} [attributes]
 * @param {Child[]} children
 */
export const h = (tag, attributes, ...children) => filled(document.createElement(tag), attributes, children);

/** @type {(tag: "svg" | "rect" | "path", attributes: Json, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes, ...children) => filled(document.createElementNS(SVG, tag), attributes, children);

/** @type {<T extends Element>(element: T, attributes: Json | undefined, children: any[]) => T} */
function filled(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name.startsWith("on")) element[name] = value;
    else if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== false && child != null));
  return element;
}

/** @type {(title: Child, ...children: Child[]) => HTMLElement} */
export const card = (title, ...children) => h("section", {}, h("h2", {}, title), children);
export const quiet = (text) => h("span", { class: "quiet" }, text);
export const code = (text) => h("code", {}, text);
export const problem = (error) => h("p", { class: "bad", role: "alert" }, error.message);

/** @param {string[]} [texts] */
export const warningList = (texts) => !!texts?.length && h("ul", { class: "warnings" }, texts.map((text) => h("li", {}, mark("warn", ""), text)));

const NOTICE_SECONDS = 10;

/** @param {Child} text Appears at the bottom of the window for a moment. */
export function notify(text) {
  const notice = h("div", {}, text);
  document.querySelector("#notice")?.replaceChildren(notice);
  setTimeout(() => notice.remove(), NOTICE_SECONDS * 1000);
}

/** The order of lists that show problems first. */
export const SEVERITY = { bad: 0, warn: 1, good: 2, quiet: 3 };

/**
 * A text in the colors that a program has chosen. Styles are set as properties, so no text of the program is parsed as CSS.
 * @type {(text: string, style: import("./screen.js").Style) => HTMLElement}
 */
export function styledText(text, { color = "var(--text)", background = "var(--code)", bold, underline, inverse }) {
  const span = h("span", {}, text);
  Object.assign(span.style, inverse ? { color: background, background: color } : { color, background },
    bold && { fontWeight: "bold" }, underline && { textDecoration: "underline" });
  return span;
}

/**
 * A state. Each tone has its own shape.
 * @type {(tone: Tone, text: Child) => HTMLElement}
 */
export const mark = (tone, text) => h("span", { class: `mark ${tone}` }, text);

/**
 * A state in a table, with the beginning of its reason.
 * @type {(state: {tone: Tone, text: string, why?: string}, more?: Child) => Child}
 */
export const stateCell = ({ tone, text, why }, more) => [mark(tone, text), more, h("p", { class: "quiet why", title: why }, why)];

export function tile(label, value, note, tone) {
  return h("div", { class: "tile" }, h("span", {}, label), h("strong", { class: tone }, value), h("span", {}, note));
}

/** @type {(used: number, total: number, format: (value: number) => string) => HTMLElement} */
export function gauge(used, total, format) {
  const meter = h("meter", { max: total, value: used, low: total * 0.8, high: total * 0.95, optimum: 0 });
  return h("span", { class: "gauge" }, meter, `${format(used)} of ${format(total)}`);
}

/**
 * A link to a view of this page.
 * @type {(view: string, parameters: Json, ...children: Child[]) => HTMLElement}
 */
export function link(view, parameters, ...children) {
  return h("a", { href: `#${view}?${query(parameters)}` }, children);
}

/** A query string without the parameters that are empty. */
export function query(parameters) {
  return new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null && value !== ""));
}

export const number = (value) => Math.round(value).toLocaleString("en-US");
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

export const cores = (count) => `${+count.toFixed(count < 1 ? 3 : 2)} ${count === 1 ? "core" : "cores"}`;

/** The value of a quantity of the API, such as "250m" or "2Gi". */
export function quantity(text = "0") {
  const [, digits, prefix = " ", binary] = /^(.*?)(?:([numkKMGTPE])(i)?)?$/.exec(text) ?? [];
  return Number(digits) * (binary ? 1024 : 1000) ** ("num kMGTPE".indexOf(prefix.replace("K", "k")) - 3);
}

export function bytes(count) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(count, 1)) / 10));
  const value = count / 1024 ** power;
  return `${value.toFixed(power && value < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(seconds) {
  if (seconds > 0 && seconds < 1) return `${+(seconds * 1000).toPrecision(2)} ms`;
  if (seconds < 10) return `${+seconds.toFixed(1)} s`;
  const [unit, size] = Object.entries({ d: 86400, h: 3600, min: 60 }).find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${number(Math.floor(seconds / size))} ${unit}`;
}

export const secondsSince = (time) => Math.round((Date.now() - Date.parse(time)) / 1000);
export const age = (time) => duration(Math.max(0, secondsSince(time)));
export const ago = (time) => `${age(time)} ago`;

/** The local time, with the date unless it is today. */
export function clock(time) {
  const date = new Date(time);
  const text = date.toLocaleString("sv-SE");
  return date.toDateString() === new Date().toDateString() ? text.slice(11) : text;
}

/** The groups of items that have the same key, the largest first. */
export function groups(items, key) {
  const found = new Map();
  for (const item of items) {
    if (!found.has(key(item))) found.set(key(item), []);
    found.get(key(item)).push(item);
  }
  return [...found].sort(([, one], [, other]) => other.length - one.length);
}
