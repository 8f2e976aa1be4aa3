// Edits the manifest of an object. The server reads the text in a dry run, the page shows the difference, and only then can
// the user save. Both requests name the resourceVersion that the text is based on.

import * as api from "./api.js";
import { lineDiff, merge } from "./diff.js";
import { card, code, h, link, problem, quiet, warningList } from "./dom.js";
import { qualified } from "./lists.js";
import { isSecret, manifestLines, overwrittenValues, unmasked } from "./manifest.js";

/** @typedef {{origin: Json, base: Json, text: string}} Draft The text was made from the version `origin`, and merged with `base`. */

/** @type {Map<string, Draft>} The unsaved texts by user and path. They outlast a change of the view, and stay out of any storage. */
const drafts = new Map();
addEventListener("beforeunload", (event) => drafts.size > 0 && event.preventDefault());

/** @param {Json} object */
const textOf = (object) => `${manifestLines(object).join("\n")}\n`;

/**
 * @param {HTMLElement} body
 * @param {Resource} resource
 * @param {ObjectName} target
 */
export async function editor(body, { groupVersion, plural, kind }, target) {
  const path = api.pathOf(groupVersion, plural, target.namespace, target.name);
  body.append(h("div", { class: "controls" }, h("h1", {}, `Edit ${kind} ${qualified(target)}`),
    link("objects", target, "Manifest"), link("timeline", target, "History")));
  const key = `${api.current().user} ${path}`;
  const base = drafts.get(key)?.base ?? await api.exact(path);
  body.append(new Editor(path, key, target, drafts.get(key) ?? { origin: base, base, text: textOf(base) }).element);
}

class Editor {
  /**
   * @param {string} path
   * @param {string} key
   * @param {ObjectName} target
   * @param {Draft} draft
   */
  constructor(path, key, target, { origin, base, text }) {
    this.path = path;
    this.key = key;
    this.target = target;
    this.origin = origin;
    this.base = base;
    const { edit } = api.current();
    this.input = h("textarea", { id: "manifest", "aria-label": "Manifest", wrap: "off", spellcheck: "false", autocapitalize: "off", autocomplete: "off" });
    this.input.value = text;
    this.input.oninput = () => this.changed();
    this.outcome = h("div", { id: "outcome", "aria-live": "polite" }, drafts.has(key) && quiet("This text has your unsaved changes."));
    const discard = () => {
      drafts.delete(key);
      location.hash = link("objects", target).getAttribute("href") ?? "";
    };
    this.element = card("Manifest",
      isSecret(base) && h("p", { class: "quiet" }, "A line with ", code("(hidden)"), " keeps its value. Enter new values in base64 below ",
        code("data"), ", or as text below ", code("stringData"), "."),
      this.input,
      h("p", { class: "controls" }, this.button("review", "Review changes", () => this.review(), !edit),
        h("button", { id: "discard", onclick: discard }, "Discard"), !edit && quiet("Switch on Edit first.")),
      this.outcome);
  }

  /** Keeps the text, and removes a review that no longer describes it. */
  changed() {
    if (this.input.value === textOf(this.base)) drafts.delete(this.key);
    else drafts.set(this.key, { origin: this.origin, base: this.base, text: this.input.value });
    this.outcome.replaceChildren();
  }

  /**
   * A button whose action returns the next content below the text. The text cannot change meanwhile.
   * @param {string} id
   * @param {string} label
   * @param {() => Promise<Child>} action
   */
  button(id, label, action, disabled = false) {
    const onclick = async () => {
      if (this.input.readOnly) return;
      this.input.readOnly = true;
      this.outcome.replaceChildren(quiet("Waiting for the server…"));
      this.outcome.replaceChildren(h("div", {}, await action().catch((error) => this.failure(error))));
      this.input.readOnly = false;
      this.outcome.scrollIntoView({ block: "nearest" });
    };
    return h("button", { id, disabled, onclick }, label);
  }

  /** @param {RequestError} error */
  failure(error) {
    return [problem(error), error.code === 409 && h("p", { class: "controls" },
      this.button("merge", "Merge with the present version", () => this.merge()), quiet("Nothing was saved, and your changes are kept."))];
  }

  /** @param {ViewParameters} options */
  async send(options) {
    const { resourceVersion } = this.base.metadata;
    const text = this.input.value.endsWith("\n") ? this.input.value : `${this.input.value}\n`;
    const versions = [...text.matchAll(/^[^#\n]*?\bresourceVersion["']? *: *["']?([^\s"',}]*)/gm)].map(([, version]) => version);
    if (!resourceVersion) throw new Error("This object has no resourceVersion, so an edit could overwrite the changes of others.");
    if (!versions.includes(resourceVersion)) {
      throw new Error(`Keep resourceVersion: "${resourceVersion}" in the metadata. Without it, an edit could overwrite the changes of others.`);
    }
    return api.replace(this.path, unmasked(text, this.base), { fieldManager: "kontiki-ui", fieldValidation: "Strict", ...options });
  }

  async review() {
    const { object, warnings } = await this.send({ dryRun: "All" });
    // The server accepts a text without a version of its own, whatever it has stored meanwhile.
    if (object.metadata.resourceVersion !== this.base.metadata.resourceVersion) {
      throw Object.assign(new Error("The object has been modified since this text was loaded."), { code: 409 });
    }
    const difference = this.difference(object);
    if (!difference) return [h("p", {}, "The server would store the object unchanged."), warningList(warnings)];
    return [h("h3", {}, "The dry run has passed. Saving makes these changes:"), difference, warningList([...this.overwritten(object), ...warnings]),
      h("p", {}, this.button("save", "Save", () => this.save()))];
  }

  async save() {
    const { object, warnings } = await this.send({});
    const difference = this.difference(object);
    [this.origin, this.base, this.input.value] = [object, object, textOf(object)];
    this.changed();
    return [h("p", { class: "controls" }, "The object was saved.", link("objects", this.target, "Show the object")), difference, warningList(warnings)];
  }

  /** Bases the text on the present version of the object. */
  async merge() {
    const present = await api.exact(this.path);
    const difference = this.difference(present);
    const { lines, hasOverlap } = merge(textOf(this.base).split("\n"), this.input.value.split("\n"), textOf(present).split("\n"));
    /** @param {Json} object */
    const version = ({ metadata }) => `resourceVersion: "${metadata.resourceVersion}"`;
    this.input.value = lines.map((line) => (line.trim() === version(this.base) ? line.replace(version(this.base), version(present)) : line)).join("\n");
    this.base = present;
    this.changed();

    // Only the server parses the text. If it refuses it now, the review reports that, and warns later.
    const overwritten = isSecret(present) ? await this.send({ dryRun: "All" }).then(({ object }) => this.overwritten(object), () => []) : [];
    return [h("h3", {}, "Changes of other writers"), difference ?? h("p", {}, "Only the version has changed."),
      warningList(hasOverlap ? ["You have changed some of the same lines. The text keeps yours there.", ...overwritten] : overwritten),
      h("p", {}, "The text is now based on the present version. Review it again.")];
  }

  /** @param {Json} edited The result of a dry run. */
  overwritten(edited) {
    return overwrittenValues(this.origin, this.base, edited).map((path) => `You and another writer have both changed ${path}. The text keeps your value.`);
  }

  /**
   * Compares a version with the base, without the counters that change with each write.
   * @param {Json} object
   */
  difference(object) {
    /** @param {Json} version */
    const lines = (version) => {
      const metadata = { ...version.metadata };
      delete metadata.resourceVersion;
      delete metadata.generation;
      return manifestLines({ ...version, metadata }, this.base);
    };
    return lineDiff(lines(this.base), lines(object));
  }
}
