// Splits the text of a log into lines with their times and colors. It builds no elements, and drops all other control sequences.

import { styled } from "./screen.js";

/** @typedef {import("./screen.js").Cell} Run A text in one style. */
/** @typedef {{time?: string, text: string, runs: Run[]}} LogLine */

/** A command such as a color, a string such as a title, another escape sequence, or a control character other than the tab. */
// eslint-disable-next-line no-control-regex -- These are the characters that it looks for.
const CONTROL = /\x1b(?:\[([0-?]*)[ -/]*([@-~])|[\]PX^_][^\x07\x1b]*|[ -/]*[0-~])|[\x00-\x08\x0b-\x1f\x7f]/g;
const TIME = /^(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-][\d:]+)) /;
const COLOR_COMMAND = /^[\d;]{0,64}$/;
/** Each run becomes an element. The rest of a line with more has one style. */
const RUNS_MAX = 100;

/**
 * @param {string} log As the API returns it with `timestamps=true`.
 * @returns {LogLine[]}
 */
export function logLines(log) {
  /** @type {Run["style"]} As in a terminal, a color lasts beyond the end of a line. */
  let style = {};

  return (log ? log.replace(/\n$/, "").split("\n") : []).map((stamped) => {
    const [prefix = "", time] = TIME.exec(stamped) ?? [];
    const line = stamped.slice(prefix.length);
    /** @type {Run[]} */
    const runs = [];

    /** @param {string} text */
    const add = (text) => {
      const last = runs.at(-1);
      if (last && (last.style === style || runs.length === RUNS_MAX)) last.text += text;
      else if (text) runs.push({ text, style });
    };

    let position = 0;
    for (const { 0: sequence, 1: numbers, 2: name, index } of line.matchAll(CONTROL)) {
      add(line.slice(position, index));
      position = index + sequence.length;
      if (name === "m" && COLOR_COMMAND.test(numbers)) style = styled(style, numbers.split(";").map(Number));
    }
    add(line.slice(position));

    return { time, text: runs.map(({ text }) => text).join(""), runs };
  });
}
