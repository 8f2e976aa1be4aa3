// Updates a part of the page in place. What has not changed stays, and with it a selection, the focus and a scrolled position.

import { h } from "./dom.js";

/** A kept element takes these over from its successor. So a listener must find its element as the target of the event. */
const LISTENERS = ["onclick", "onchange"];

/**
 * Makes the children of an element equal to the given ones. The attribute `data-key` identifies one that can move, such as a row.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function show(parent, ...children) {
  updateChildren(parent, h("div", {}, children));
}

/** @param {Node | null} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/** @type {(parent: Element, model: Element) => void} */
function updateChildren(parent, model) {
  const fresh = [...model.childNodes];
  const awaited = new Set(fresh.map(keyOf));
  let old = parent.firstChild;

  const drop = () => {
    const next = old?.nextSibling ?? null;
    old?.remove();
    old = next;
  };

  for (const node of fresh) {
    while (keyOf(old) !== null && !awaited.has(keyOf(old))) drop();
    awaited.delete(keyOf(node));

    if (old && isAlike(old, node)) {
      update(old, node);
      old = old.nextSibling;
    } else {
      parent.insertBefore(node, old);
      if (keyOf(old) === null && keyOf(node) === null) drop();
    }
  }

  while (old) drop();
}

/** @type {(old: Node, fresh: Node) => boolean} */
function isAlike(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) return old.nodeName === fresh.nodeName;

  // The content security policy refuses a style that is set as an attribute.
  return old.tagName === fresh.tagName && ["data-key", "id", "style"].every((name) => old.getAttribute(name) === fresh.getAttribute(name));
}

/** @type {(old: Node, fresh: Node) => void} */
function update(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }

  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    // What the user has folded or unfolded stays so.
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }

  for (const name of LISTENERS) old[name] = fresh[name];
  updateChildren(old, fresh);
}
