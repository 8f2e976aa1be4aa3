// Reads JSON without rounding its numbers, and writes YAML that the server reads back equal. Only the server parses YAML.

/** A number whose digits JavaScript would change, such as a 64-bit integer. */
class ExactNumber {
  /** @param {string} digits */
  constructor(digits) {
    this.digits = digits;
  }
}

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
/** Control characters, and others that YAML refuses, takes for the end of a line, or that hide or reorder text. */
const UNPRINTABLE = /(?![\t\n])[\p{Cc}\p{Cs}\p{Zl}\p{Zp}\u200b\u202a-\u202e\u2066-\u2069\ufeff\ufffe\uffff]/gu;
/** A longer key needs the indicator "?". The limit of YAML is 1,024 characters. */
const KEY_LENGTH_MAX = 250;

/**
 * @param {string} text
 * @returns {Json}
 */
export function parseExact(text) {
  /** @type {string[]} */
  const numbers = [];
  const indexed = text.replace(STRING_OR_NUMBER, (token) => (token[0] === '"' ? token : String(numbers.push(token) - 1)));
  /** @param {string} digits */
  const exact = (digits) => (String(Number(digits)) === digits ? Number(digits) : new ExactNumber(digits));
  return JSON.parse(indexed, (_, value) => (typeof value === "number" ? exact(numbers[value]) : value));
}

/**
 * A string on one line. Text that could be read as anything else has quotes.
 * @param {string} text
 */
export function scalar(text) {
  if (/^[a-z/][\w./-]*$/i.test(text) && !/^(y|n|yes|no|on|off|true|false|null)$/i.test(text)) return text;
  return JSON.stringify(text).replace(UNPRINTABLE, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/** @param {unknown} value */
const isNested = (value) => !!value && typeof value === "object" && !(value instanceof ExactNumber) && Object.keys(value).length > 0;
/** @param {string} line */
const indented = (line) => line && `  ${line}`;

/**
 * The lines of a value as YAML.
 * @param {any} value
 * @returns {string[]}
 */
export function yaml(value) {
  if (typeof value === "string") return block(value) ?? [scalar(value)];
  if (!isNested(value)) return [value instanceof ExactNumber ? value.digits : JSON.stringify(value)];
  return Object.entries(value).flatMap(([key, item]) => {
    const [first, ...rest] = yaml(item);
    if (Array.isArray(value)) return [`- ${first}`, ...rest.map(indented)];
    const name = scalar(key);
    if (name.length > KEY_LENGTH_MAX) return [`? ${name}`, `: ${first}`, ...rest.map(indented)];
    return isNested(item) ? [`${name}:`, ...[first, ...rest].map(indented)] : [`${name}: ${first}`, ...rest.map(indented)];
  });
}

/**
 * Several lines as a literal block, unless white space at their ends would need further indicators.
 * @param {string} text
 */
function block(text) {
  const content = text.endsWith("\n") ? text.slice(0, -1) : text;
  if (!text.includes("\n") || !content || content !== content.trim() || text.search(UNPRINTABLE) >= 0) return null;
  return [content === text ? "|-" : "|", ...content.split("\n")];
}
