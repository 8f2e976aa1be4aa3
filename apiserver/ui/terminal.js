// A shell in a container, over the WebSocket protocol of `kubectl exec`. A link never starts one; the user has to click.

import * as api from "./api.js";
import { h, quiet, styledText } from "./dom.js";
import { objectLink } from "./lists.js";
import { defaultContainer } from "./log.js";
import { Screen, SCROLLBACK_MAX } from "./screen.js";

/** The height of `.terminal pre` in the style sheet, in lines. */
const HEIGHT = 30;
const SHELL = ["sh", "-c", "export TERM=xterm; command -v bash >/dev/null && exec bash; exec sh"];
/** The first byte of a message. */
const CHANNELS = { input: 0, status: 3, size: 4 };
/** @type {Record<string, string>} */
const KEYS = { Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~" };
/** @type {Record<string, string>} */
const CURSOR_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };

/** @type {View} */
export async function terminal(body, { namespace = "default", pod = "", container }, signal) {
  const path = api.pathOf("v1", "pods", namespace, pod);
  const object = await api.get(path);
  const { status } = object;
  const wanted = container ?? defaultContainer(object) ?? object.spec.containers[0].name;
  const running = [status.containerStatuses, status.initContainerStatuses, status.ephemeralContainerStatuses].flat().filter((one) => one?.state.running);
  const obstacle = !running.length ? "No container is running." : !api.current().edit && "Switch on Edit first.";
  const containers = h("select", {}, running.map(({ name }) => h("option", { selected: name === wanted }, name)));
  const button = h("button", { id: "connect", disabled: !!obstacle }, "Open a shell");
  const [note, box] = [h("p", { role: "status" }, obstacle), h("div", { class: "terminal console" })];
  button.onclick = async () => {
    button.disabled = true;
    note.replaceChildren(quiet("Shift+Tab leaves the terminal. The connection ends when you leave this view."));
    const options = new URLSearchParams({ container: containers.value, stdin: "true", stdout: "true", tty: "true" });
    SHELL.forEach((word) => options.append("command", word));
    note.textContent = await run(box, api.socket(`${path}/exec?${options}`, "v5.channel.k8s.io"), signal);
    button.disabled = false;
  };
  body.append(h("div", { class: "controls" }, h("h1", {}, "Terminal in ", objectLink("pods", { namespace, name: pod })),
    h("label", {}, "Container ", containers), button), note, box);
}

/**
 * @param {HTMLElement} box
 * @param {WebSocket} socket
 * @param {AbortSignal} signal
 * @returns {Promise<string>} Why the shell has ended.
 */
function run(box, socket, signal) {
  /** @type {(text: string, channel?: number) => unknown} */
  const send = (text, channel = CHANNELS.input) =>
    socket.readyState === WebSocket.OPEN && socket.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
  const [screen, decoder] = [new Screen(80, HEIGHT, send), new TextDecoder()];
  const [earlier, present, ruler, input] = [h("div"), h("div"), h("div", { class: "ruler" }), keyboard(screen, send)];
  const output = h("pre", { onclick: () => getSelection()?.isCollapsed && input.focus() }, ruler, earlier, present);
  box.replaceChildren(output, input);
  input.focus();
  let frame = 0;
  const draw = () => {
    frame = 0;
    const follows = output.scrollHeight - output.scrollTop - output.clientHeight < 20;
    earlier.append(...screen.scrolled.splice(0).map((row) => line(row, -1)));
    while (earlier.childElementCount > SCROLLBACK_MAX) earlier.firstChild?.remove();
    present.replaceChildren(...screen.rows.map((row, y) => line(row, y === screen.y && screen.modes.has(25) ? screen.x : -1)));
    if (follows) output.scrollTop = output.scrollHeight;
  };
  const sizes = new ResizeObserver(() => {
    screen.resize(Math.max(20, Math.floor(present.clientWidth / ruler.getBoundingClientRect().width) || 0));
    send(JSON.stringify({ Width: screen.width, Height: HEIGHT }), CHANNELS.size);
  });
  // A browser does not tell why a WebSocket was refused.
  let outcome = "Cannot open a shell. It needs the permissions get and create for pods/exec, and a node that answers.";
  socket.binaryType = "arraybuffer";
  socket.onopen = () => {
    outcome = "The connection was lost.";
    sizes.observe(output);
  };
  socket.onmessage = ({ data }) => {
    const [[channel], content] = [new Uint8Array(data), data.slice(1)];
    if (channel !== CHANNELS.status) screen.write(decoder.decode(content, { stream: true }));
    else if (content.byteLength) outcome = JSON.parse(new TextDecoder().decode(content)).message ?? "The shell has ended.";
    frame ||= requestAnimationFrame(draw);
  };
  signal.addEventListener("abort", () => socket.close());
  socket.addEventListener("close", () => sizes.disconnect());
  return new Promise((resolve) => (socket.onclose = () => resolve(outcome)));
}

/**
 * An invisible field, so that pasting, composed characters and the keyboards of phones work.
 * @param {Screen} screen
 * @param {(text: string) => unknown} send
 */
function keyboard(screen, send) {
  const input = h("textarea", { "aria-label": "Input of the terminal", autocapitalize: "off", autocomplete: "off", spellcheck: "false" });
  const flush = () => {
    if (input.value) send(input.value);
    input.value = "";
  };
  input.addEventListener("input", (event) => (event instanceof InputEvent && event.isComposing) || flush());
  input.addEventListener("compositionend", flush);
  input.onpaste = (event) => {
    event.preventDefault();
    const text = (event.clipboardData?.getData("text") ?? "").replace(/\r?\n/g, "\r").replaceAll("\x1b", "");
    send(screen.modes.has(2004) ? `\x1b[200~${text}\x1b[201~` : text);
  };
  input.onkeydown = (event) => {
    const { key, ctrlKey, altKey, shiftKey, metaKey, isComposing } = event;
    if (isComposing || metaKey || (shiftKey && key === "Tab")) return;
    // Ctrl+V stays with the browser, which pastes.
    const control = ctrlKey && !altKey && !shiftKey && /^[a-uw-z[\\\]]$/i.test(key) && String.fromCharCode(key.charCodeAt(0) & 31);
    const text = control || KEYS[key] || (CURSOR_KEYS[key] && `\x1b${screen.modes.has(1) ? "O" : "["}${CURSOR_KEYS[key]}`);
    if (!text) return;
    event.preventDefault();
    send(text);
  };
  return input;
}

/**
 * @param {import("./screen.js").Cell[]} row
 * @param {number} cursor Its column, or -1.
 */
function line(row, cursor) {
  /** @type {import("./screen.js").Cell[]} */
  const runs = [];
  const end = row.findLastIndex(({ text, style }) => text !== " " || style.background || style.inverse);
  row.slice(0, Math.max(0, end, cursor) + 1).forEach(({ text, style }, x) => {
    const last = runs.at(-1);
    if (x !== cursor && last?.style === style) last.text += text;
    else runs.push({ text, style: x === cursor ? { ...style, inverse: !style.inverse } : style });
  });
  return h("div", {}, runs.map(({ text, style }) => styledText(text, style)));
}
