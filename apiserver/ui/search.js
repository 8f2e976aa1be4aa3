// The objects of all resources whose names contain a text.

import * as api from "./api.js";
import { card, groups, h, link, quiet } from "./dom.js";
import { live, namespacePicker, objectLink } from "./lists.js";

/** @type {View} */
export async function search(body, { text, namespace }, signal) {
  body.append(h("div", { class: "controls" }, h("h1", {}, `Search for “${text ?? ""}”`), namespacePicker("search", { text, namespace })));

  body.append(live(signal, 30, async () => {
    const { items, incomplete } = await api.get("/kontiki/v1/search", { text, namespace });
    const cards = groups(items, (item) => item.resource).reverse()
      .map(([resource, found]) => card(found[0].kind, found.map((item) => h("p", {}, objectLink(resource, item)))));
    const more = incomplete.map((resource) =>
      h("p", { class: "quiet" }, "There may be more ", link("objects", { resource, namespace }, resource), ". Enter more of the name, or a namespace."));
    return [!items.length && quiet("No object that you may list has this in its name."), more, h("div", { class: "columns" }, cards)];
  }));
}
