// Reads the end of the log of one container.

import { logLines } from "./ansi.js";
import * as api from "./api.js";

/** @typedef {{pod: string, path: string, container: string, previous: boolean}} LogSource */
/** @typedef {{tailLines: number, limitBytes: number}} TailLimits */

/** The API cuts the newest lines off an answer that is too large. So a reader asks for fewer lines until they fit. */
export class TailReader {
  /** @type {Map<string, number>} The number of lines that fitted last time, where that was less than the limit. */
  #fitting = new Map();

  /**
   * @param {LogSource} source
   * @param {TailLimits} limits
   * @returns {Promise<{lines: import("./ansi.js").LogLine[], isCut: boolean}>} `isCut` if the newest line alone is too large.
   */
  async read({ path, container, previous }, { tailLines: linesMax, limitBytes }) {
    const key = `${path} ${container} ${linesMax}`;

    for (let tailLines = this.#fitting.get(key) ?? linesMax; ; tailLines = Math.ceil(tailLines / 2)) {
      const content = await api.blob(`${path}/log`, { container, previous, timestamps: true, tailLines, limitBytes });
      const isCut = content.size >= limitBytes;
      if (isCut && tailLines > 1) continue;

      const next = content.size < limitBytes / 4 ? 2 * tailLines : tailLines;
      if (next < linesMax) this.#fitting.set(key, next);
      else this.#fitting.delete(key);
      return { lines: logLines(await content.text()), isCut };
    }
  }
}
