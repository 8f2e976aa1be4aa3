// The screen of a terminal: the control sequences of ECMA-48 and xterm that shells, editors and pagers use. It builds no
// elements. Titles, links, the clipboard and unknown sequences are dropped, and each character takes one cell.

/** @typedef {{color?: string, background?: string, bold?: boolean, underline?: boolean, inverse?: boolean}} Style */
/** @typedef {{text: string, style: Style}} Cell */

export const SCROLLBACK_MAX = 1000;
const SEQUENCE_CHARS_MAX = 64;
const COLORS = [
  "#12161a", "#e5675f", "#4fb877", "#d6a53c", "#5c9fe6", "#c183dd", "#45b8c4", "#d0d6db",
  "#7b8794", "#f58a82", "#7fdca3", "#f0cd75", "#8fc3f8", "#daa8f0", "#7ddbe4", "#ffffff",
];
/** The characters j to x in the character set for lines. */
const LINES = "┘┐┌└┼⎺⎻─⎼⎽├┤┴┬│";
/** @type {Cell} */
const BLANK = { text: " ", style: {} };

/** @type {(value: number, least: number, most: number) => number} */
const clamp = (value, least, most) => Math.max(least, Math.min(most, value));

export class Screen {
  x = 0;
  y = 0;
  /** The private modes that are set: 1 for application keys, 7 for wrapping, 25 for the cursor, 2004 for marked pastes. */
  modes = new Set([7, 25]);
  /** @type {Cell[][]} The lines that have left the top. The reader takes them out. */
  scrolled = [];
  /** @type {Style} */
  #style = {};
  /** @type {Cell[][] | null} The normal screen, while a program uses the alternate one. */
  #normal = null;
  /** @type {string | null} What has followed an escape character. */
  #sequence = null;
  #saved = [0, 0];
  #drawsLines = false;
  #inserts = false;

  /**
   * @param {number} width
   * @param {number} height
   * @param {(text: string) => void} answer Sends a report to the program.
   */
  constructor(width, height, answer) {
    this.width = width;
    this.height = height;
    this.answer = answer;
    this.top = 0;
    this.bottom = height - 1;
    this.rows = this.#emptyRows(height);
  }

  /** @param {number} width */
  resize(width) {
    this.width = width;
    this.x = Math.min(this.x, width - 1);
    // Text beyond a narrower window stays, and is visible again in a wider one.
    for (const row of [...this.rows, ...(this.#normal ?? [])]) {
      while (row.length < width) row.push(BLANK);
    }
  }

  /** @param {string} text May end within a sequence. */
  write(text) {
    for (const character of text) {
      if (character === "\x1b") this.#sequence = "";
      else if (this.#sequence !== null) this.#continue(this.#sequence, character);
      else if (character < " " || character === "\x7f") this.#control(character);
      else this.#print(character);
    }
  }

  /** @param {string} character */
  #print(character) {
    if (this.x >= this.width && this.modes.has(7)) this.write("\r\n");
    this.x = Math.min(this.x, this.width - 1);
    if (this.#inserts) this.#edit("@", 1);
    const text = (this.#drawsLines && LINES[character.charCodeAt(0) - "j".charCodeAt(0)]) || character;
    this.rows[this.y][this.x++] = { text, style: this.#style };
  }

  /** @param {string} character */
  #control(character) {
    if (character === "\r") this.x = 0;
    else if (character === "\b") this.#move(Math.min(this.x, this.width - 1) - 1, this.y);
    else if (character === "\t") this.#move((this.x | 7) + 1, this.y);
    else if (!"\n\v\f".includes(character)) return;
    else if (this.y !== this.bottom) this.#move(this.x, this.y + 1);
    else {
      if (!this.#normal && this.top === 0 && this.scrolled.push(this.rows[0]) > SCROLLBACK_MAX) this.scrolled.shift();
      this.#scroll(this.top, 1);
    }
  }

  /**
   * @param {string} begun
   * @param {string} character
   */
  #continue(begun, character) {
    if (/^[\]PX^_]/.test(begun)) {
      // A string, such as a title, lasts until a bell or the next escape character.
      if (character === "\x07") this.#sequence = null;
    } else if (character < " ") this.#control(character);
    else if (character < (begun[0] === "[" ? "@" : "0") || (!begun && "[]PX^_".includes(character))) {
      this.#sequence = (begun + character).slice(0, SEQUENCE_CHARS_MAX);
    } else {
      this.#sequence = null;
      const numbers = begun.replace(/^\[\??/, "").split(";").map(Number);
      if (/^\[[\d;]*$/.test(begun)) this.#command(character, numbers);
      else if (begun.startsWith("[?") && "hl".includes(character)) numbers.forEach((mode) => this.#mode(mode, character === "h"));
      else this.#escape(begun + character);
    }
  }

  /** @param {string} name */
  #escape(name) {
    if (name === "7") this.#saved = [this.x, this.y];
    else if (name === "8") this.#move(this.#saved[0], this.#saved[1]);
    else if (name === "D" || name === "E") this.write(name === "D" ? "\n" : "\r\n");
    else if (name === "M") this.#command(this.y === this.top ? "T" : "A", [1]);
    else if (name === "c") this.write("\x1b[?1;1049;2004l\x1b[?7;25h\x1b[4l\x1b(B\x1b[m\x1b[r\x1b[2J");
    else if (name[0] === "(") this.#drawsLines = name === "(0";
  }

  /**
   * @param {string} name
   * @param {number[]} numbers
   */
  #command(name, numbers) {
    const [x, y, count] = [Math.min(this.x, this.width - 1), this.y, numbers[0] || 1];
    switch (name) {
      case "A": return this.#move(x, y - count);
      case "B": return this.#move(x, y + count);
      case "C": return this.#move(x + count, y);
      case "D": return this.#move(x - count, y);
      case "E": return this.#move(0, y + count);
      case "F": return this.#move(0, y - count);
      case "G": return this.#move(count - 1, y);
      case "d": return this.#move(x, count - 1);
      case "H": case "f": return this.#move((numbers[1] || 1) - 1, count - 1);
      case "J": case "K": return this.#erase(name, numbers[0]);
      case "L": return this.#scroll(y, -count);
      case "M": return this.#scroll(y, count);
      case "S": return this.#scroll(this.top, count);
      case "T": return this.#scroll(this.top, -count);
      case "@": case "P": case "X": return this.#edit(name, Math.min(count, this.width));
      case "b": return this.write((this.rows[y][this.x - 1] ?? BLANK).text.repeat(Math.min(count, this.width)));
      case "s": return this.#escape("7");
      case "u": return this.#escape("8");
      case "n": return count === 6 && this.answer(`\x1b[${y + 1};${x + 1}R`);
      case "c": return this.answer("\x1b[?6c");
      case "h": case "l":
        if (count === 4) this.#inserts = name === "h";
        return;
      case "m":
        this.#style = styled(this.#style, numbers);
        return;
      case "r":
        this.bottom = clamp(numbers[1] || this.height, 1, this.height) - 1;
        this.top = Math.min(count - 1, this.bottom);
        return this.#move(0, 0);
    }
  }

  /**
   * @param {number} mode
   * @param {boolean} isSet
   */
  #mode(mode, isSet) {
    if ([1, 7, 25, 2004].includes(mode)) this.modes[isSet ? "add" : "delete"](mode);
    if (![47, 1047, 1049].includes(mode) || isSet === !!this.#normal) return;
    this.#escape(isSet ? "7" : "8");
    [this.rows, this.#normal] = this.#normal ? [this.#normal, null] : [this.#emptyRows(this.height), this.rows];
  }

  /**
   * @param {number} x
   * @param {number} y
   */
  #move(x, y) {
    [this.x, this.y] = [clamp(x, 0, this.width - 1), clamp(y, 0, this.height - 1)];
  }

  /**
   * @param {"J" | "K"} name The screen or the line.
   * @param {number} part After the cursor, before it, or both.
   */
  #erase(name, part) {
    if (part > 2) return;
    const blank = { text: " ", style: { background: this.#style.background } };
    this.rows[this.y].fill(blank, part === 0 ? this.x : 0, part === 1 ? this.x + 1 : Infinity);
    if (name === "J") this.rows.slice(part === 0 ? this.y + 1 : 0, part === 1 ? this.y : this.height).forEach((row) => row.fill(blank));
  }

  /**
   * @param {"@" | "P" | "X"} name Inserts, deletes or erases characters.
   * @param {number} count
   */
  #edit(name, count) {
    const [row, blanks] = [this.rows[this.y], Array(count).fill(BLANK)];
    row.length = this.width;
    row.splice(this.x, name === "@" ? 0 : count, ...(name === "P" ? [] : blanks));
    row.push(...blanks);
    row.length = this.width;
  }

  /**
   * @param {number} first The first line that moves.
   * @param {number} up Negative for down.
   */
  #scroll(first, up) {
    if (first < this.top || first > this.bottom) return;
    const count = Math.min(Math.abs(up), this.bottom + 1 - first);
    const last = this.bottom + 1 - count;
    this.rows.splice(up > 0 ? first : last, count);
    this.rows.splice(up > 0 ? last : first, 0, ...this.#emptyRows(count));
  }

  /**
   * @param {number} length
   * @returns {Cell[][]}
   */
  #emptyRows(length) {
    return Array.from({ length }, () => Array(this.width).fill(BLANK));
  }
}

/**
 * The style after a command that sets colors.
 * @param {Style} before
 * @param {number[]} numbers
 */
export function styled(before, numbers) {
  let style = { ...before };
  const next = () => numbers.shift() ?? 0;
  while (numbers.length) {
    const code = next();
    const [tens, digit] = [Math.floor(code / 10), code % 10];
    if (code === 0) style = {};
    else if (code === 1 || code === 22) style.bold = code === 1;
    else if (code === 4 || code === 24) style.underline = code === 4;
    else if (code === 7 || code === 27) style.inverse = code === 7;
    else if ([3, 4, 9, 10].includes(tens)) {
      const extended = () => (next() === 5 ? indexed(next()) : `rgb(${[next(), next(), next()]})`);
      style[tens % 2 ? "color" : "background"] = digit === 9 ? undefined : digit === 8 ? extended() : COLORS[digit + (tens > 4 ? 8 : 0)];
    }
  }
  return style;
}

/** @param {number} index One of 16 named colors, a cube of 216, and 24 grays. */
function indexed(index) {
  const levels = [36, 6, 1].map((step) => Math.floor((index - 16) / step) % 6).map((level) => level && 55 + 40 * level);
  return COLORS[index] ?? `rgb(${index < 232 ? levels : Array(3).fill(8 + 10 * (index - 232))})`;
}
