// Signs in, and shows the view that the fragment of the address names, such as "#workloads?namespace=shop".

import * as api from "./api.js";
import { claims } from "./claims.js";
import { clients } from "./clients.js";
import { command } from "./command.js";
import { card, h, problem, query } from "./dom.js";
import { helm } from "./helm.js";
import { network } from "./network.js";
import { nodes } from "./nodes.js";
import { objects } from "./objects.js";
import * as oidc from "./oidc.js";
import { overview } from "./overview.js";
import { search } from "./search.js";
import { store } from "./store.js";
import { terminal } from "./terminal.js";
import { timeline } from "./timeline.js";
import { workloads } from "./workloads.js";

/** @type {Record<string, View>} */
const VIEWS = { overview, workloads, helm, nodes, network, claims, objects, timeline, store, clients, search, terminal };
/** The tabs that keep the namespace of the current view. */
const NAMESPACED = ["workloads", "helm", "network", "claims", "objects", "timeline"];
const find = (selector) => document.querySelector(selector);
let shown = new AbortController();

async function route() {
  shown.abort();
  const { signal } = (shown = new AbortController());
  const notice = await signIn().then(() => null, problem);
  if (signal.aborted) return;
  const session = api.current();
  find("nav").hidden = find("#session").hidden = find("#search").hidden = !session;
  const body = h("div", { class: "stack" }, notice);
  find("main").replaceChildren(body);
  if (!session) return body.append(await signInHelp());

  const [wanted, rest] = location.hash.slice(1).split("?");
  const name = Object.hasOwn(VIEWS, wanted) ? wanted : "overview";
  const parameters = Object.fromEntries(new URLSearchParams(rest));
  for (const tab of find("nav").children) {
    const [view] = tab.hash.slice(1).split("?");
    tab.ariaCurrent = view === name ? "page" : null;
    if (NAMESPACED.includes(view)) tab.setAttribute("href", `#${view}?${query({ namespace: parameters.namespace })}`);
  }
  document.title = `${name[0].toUpperCase()}${name.slice(1)} - Kontiki`;
  find("#user").textContent = session.user;
  find("#edit").checked = session.edit;
  find("#search").value = parameters.text ?? "";
  api.repeat(signal, 3, checkQuorum, (error) => banner(error.code ? "" : error.message));
  await VIEWS[name](body, parameters, signal).catch((error) => body.append(problem(error)));
}

/** Uses the code of `kontiki ui` or of an issuer, if the address has one. */
async function signIn() {
  const answer = new URLSearchParams(location.search);
  if (answer.has("state")) return oidc.finish(answer);
  if (!location.hash.startsWith("#code=")) return;
  const secret = location.hash.slice("#code=".length);
  history.replaceState(null, "", "#overview");
  await api.signIn(secret);
}

async function signInHelp() {
  banner("");
  return card(
    "Sign in",
    await oidc.signInButton(),
    h("p", {}, "To act as the user of your kubeconfig, run ", command`kontiki ui`, " and open the link that it prints."),
  );
}

async function checkQuorum() {
  const { hasQuorum, host } = await api.get("/kontiki/v1/store");
  banner(hasQuorum ? "" : `${host} has no quorum. The page shows what this server has, and nothing can be changed.`);
}

function banner(text) {
  Object.assign(find("#banner"), { textContent: text, hidden: !text });
}

find("#edit").addEventListener("change", ({ target }) => api.setEdit(target.checked).finally(route));
find("#sign-out").addEventListener("click", api.signOut);
find("#search").addEventListener("keydown", ({ key, target }) => {
  if (key === "Enter" && target.value.trim()) location.hash = `search?${query({ text: target.value.trim() })}`;
});
api.events.addEventListener("ended", route);
addEventListener("hashchange", route);
route();
