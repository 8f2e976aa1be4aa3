// Compares and merges lists of lines.

import { h } from "./dom.js";

/** @typedef {{start: number, end: number, lines: string[]}} Hunk Replaces the lines from `start` to before `end`. */

/** The search needs memory by the square of this number. With more edits, one hunk replaces all lines. */
const EDITS_MAX = 2000;
const CONTEXT_LINES = 3;

/**
 * The fewest changes that turn one list into the other, by the greedy algorithm of Myers.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Hunk[]}
 */
export function hunks(before, after) {
  /** @typedef {{x: number, y: number, isRemoval: boolean, previous?: Edit}} Edit Its position is that before the edit. */
  /** @type {Map<number, {x: number, last?: Edit}>} The longest path on each diagonal x - y. */
  const paths = new Map();
  for (let count = 0; count <= EDITS_MAX; count++) {
    for (let diagonal = -count; diagonal <= count; diagonal += 2) {
      const [left, above] = [paths.get(diagonal - 1), paths.get(diagonal + 1)];
      const isRemoval = !!left && (!above || left.x >= above.x);
      const from = isRemoval ? left : above;
      const last = from && { x: from.x, y: from.x - diagonal + (isRemoval ? 1 : -1), isRemoval, previous: from.last };
      let x = (from?.x ?? 0) + Number(isRemoval);
      while (x < before.length && before[x] === after[x - diagonal]) x++;
      paths.set(diagonal, { x, last });
      if (x < before.length || x - diagonal < after.length) continue;
      /** @type {Hunk[]} */
      const found = [];
      for (let edit = last; edit; edit = /** @type {any} */ (edit.previous)) {
        const end = edit.x + Number(edit.isRemoval);
        if (found[0]?.start !== end) found.unshift({ start: end, end, lines: [] });
        found[0].start = edit.x;
        if (!edit.isRemoval) found[0].lines.unshift(after[edit.y]);
      }
      return found;
    }
  }
  return [{ start: 0, end: before.length, lines: after }];
}

/**
 * Applies the changes of both sides to their base. Where both have changed the same lines, `ours` wins.
 * @param {string[]} base
 * @param {string[]} ours
 * @param {string[]} theirs
 */
export function merge(base, ours, theirs) {
  const [own, other] = [hunks(base, ours), hunks(base, theirs)].map((all) => all.flatMap(byLine));
  /** @type {(one: Hunk, two: Hunk) => boolean} */
  const overlap = (one, two) => (one.start < two.end && two.start < one.end) ||
    // Two insertions at one place are both kept, unless they are equal.
    (one.start === two.start && one.end === two.end && one.lines.join("\n") === two.lines.join("\n"));
  const free = other.filter((hunk) => !own.some((one) => overlap(one, hunk)));
  let position = 0;
  const lines = [...own, ...free].sort((one, two) => one.start - two.start || one.end - two.end).flatMap((hunk) => {
    const kept = base.slice(position, hunk.start);
    position = hunk.end;
    return kept.concat(hunk.lines);
  });
  return { lines: lines.concat(base.slice(position)), hasOverlap: free.length < other.length };
}

/**
 * Splits a hunk that replaces line by line, so that a change of one field does not collide with that of its neighbour.
 * @param {Hunk} hunk
 * @returns {Hunk[]}
 */
function byLine(hunk) {
  const { start, end, lines } = hunk;
  if (end - start !== lines.length || lines.length > EDITS_MAX) return [hunk];
  return lines.map((line, index) => ({ start: start + index, end: start + index + 1, lines: [line] }));
}

/**
 * The changed lines with some lines around them; null if nothing differs.
 * @param {string[]} before
 * @param {string[]} after
 */
export function lineDiff(before, after) {
  const all = hunks(before, after);
  /** @param {string} line */
  const same = (line) => h("div", {}, `  ${line}`);
  /** @type {(index: number) => Child} The unchanged lines before a hunk. */
  const gap = (index) => {
    const lines = before.slice(all[index - 1]?.end ?? 0, all[index]?.start);
    const [head, tail] = [index > 0 ? CONTEXT_LINES : 0, index < all.length ? CONTEXT_LINES : 0];
    if (lines.length <= head + tail + 1) return lines.map(same);
    return [lines.slice(0, head).map(same), h("div", { class: "quiet" }, "  …"), lines.slice(lines.length - tail).map(same)];
  };
  if (!all.length) return null;
  return h("pre", { class: "diff wrap tall", tabindex: 0 }, all.map(({ start, end, lines }, index) => [gap(index),
    h("del", {}, before.slice(start, end).map((line) => `- ${line}\n`).join("")),
    h("ins", {}, lines.map((line) => `+ ${line}\n`).join(""))]), gap(all.length));
}
