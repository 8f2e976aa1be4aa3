// Signs in, and shows the view that the fragment of the address names, such as "#workloads?namespace=shop".

import * as api from "./api.js";
import { claims } from "./claims.js";
import { clients } from "./clients.js";
import { command } from "./command.js";
import { card, h, notify, problem, query } from "./dom.js";
import { helm } from "./helm.js";
import { namespacePicker } from "./lists.js";
import { network } from "./network.js";
import { nodes } from "./nodes.js";
import { objects } from "./objects.js";
import * as oidc from "./oidc.js";
import { overview } from "./overview.js";
import { homeOf, may, mayEdit, mayRead, readPermissions, usePermissions } from "./permissions.js";
import { search } from "./search.js";
import { borrow, sessionEvents, stored } from "./session.js";
import { store } from "./store.js";
import { terminal } from "./terminal.js";
import { timeline } from "./timeline.js";
import { workloads } from "./workloads.js";

/** @type {Record<string, View>} */
const VIEWS = { overview, workloads, helm, nodes, network, claims, objects, timeline, store, clients, search, terminal };
/** The views that show one namespace or all. */
const NAMESPACED = ["overview", "workloads", "helm", "network", "claims", "objects", "timeline"];

/** @type {Record<string, (place: {namespace?: string}) => boolean>} The tabs that need a permission. */
const NEEDS = {
  workloads: (place) => may("list", "pods", place),
  helm: (place) => may("list", "secrets", place),
  nodes: () => may("list", "nodes"),
  network: (place) => may("list", "services", place),
  claims: (place) => may("list", "persistentvolumeclaims", place),
  store: () => mayRead("store"),
  clients: () => mayRead("clients"),
};

const RETRY_SECONDS = 3;
const ANSWER_SECONDS_MAX = 10;
const OUTDATED = "What the page shows may be out of date.";

const find = (selector) => document.querySelector(selector);
const report = (error) => notify(problem(error));
let shown = new AbortController();

async function route() {
  shown.abort();
  const { signal } = (shown = new AbortController());
  const notice = await signIn().then(() => null, problem);
  if (signal.aborted) return;

  const session = stored();
  find("#session").hidden = find("#search").hidden = !session;
  const body = h("div", { class: "stack" }, notice);
  find("main").replaceChildren(body);
  if (!session) return body.append(await signInHelp());

  find("#user").textContent = session.user;
  find("#edit").checked = session.edit;
  await open(body, signal).catch((error) => {
    if (signal.aborted) return;
    body.append(problem(error));
    if (!error.code) banner(`${error.message} ${OUTDATED}`);
    if (!error.code || error.code === 429 || error.code >= 500) setTimeout(() => signal.aborted || route(), RETRY_SECONDS * 1000);
  });
}

/** @type {(body: HTMLElement, signal: AbortSignal) => Promise<void>} */
async function open(body, signal) {
  const [wanted, rest] = location.hash.slice(1).split("?");
  const name = Object.hasOwn(VIEWS, wanted) ? wanted : "overview";
  /** @type {ViewParameters} */
  const parameters = Object.fromEntries(new URLSearchParams(rest));

  // An object that has a name and no namespace belongs to the cluster.
  const needsHome = NAMESPACED.includes(name) && !parameters.namespace && !parameters.name;
  const readAll = async () => readPermissions(parameters.namespace || (needsHome ? await homeOf(name) : undefined));
  const permissions = await readAll();
  if (signal.aborted) return;

  usePermissions(permissions);
  if (needsHome && permissions.namespace) {
    parameters.namespace = permissions.namespace;
    history.replaceState(null, "", `#${name}?${query(parameters)}`);
  }

  showHeader(name, parameters);
  api.repeat(signal, 3, checkServer, (error) => banner(error.code ? "" : `${error.message} ${OUTDATED}`));

  const followPermissions = async () => {
    const hasChanged = JSON.stringify(await readAll()) !== JSON.stringify(permissions);
    if (hasChanged && !signal.aborted) route();
  };
  // The banner reports a failure.
  api.repeat(signal, 5, followPermissions, () => {});

  const needsNamespace = name === "overview" ? !mayRead("status") : name === "workloads" && !may("list", "pods");
  if (needsHome && needsNamespace && !parameters.namespace) return body.append(withoutNamespace(name));
  await VIEWS[name](body, parameters, signal);
}

/** @type {(name: string, parameters: ViewParameters) => void} */
function showHeader(name, { namespace, text }) {
  // A view without a namespace, such as the search, does not tell what a developer may do in one.
  const isDecided = namespace || may("list", "pods") || name === "overview";

  for (const tab of find("nav").children) {
    const [view] = tab.hash.slice(1).split("?");
    const keepsNamespace = view === "overview" ? !mayRead("status") : NAMESPACED.includes(view);
    tab.ariaCurrent = view === name ? "page" : null;
    tab.setAttribute("href", `#${view}?${query({ namespace: keepsNamespace ? namespace : "" })}`);
    if (isDecided || !NAMESPACED.includes(view)) tab.hidden = NEEDS[view]?.({ namespace }) === false;
  }

  find("nav").hidden = false;
  find("#edit").parentElement.hidden = !mayEdit() && !api.current().edit;
  find("#search").value = text ?? "";
  document.title = `${name[0].toUpperCase()}${name.slice(1)} - Kontiki`;
}

/** @param {string} view */
function withoutNamespace(view) {
  return card("No namespace was found in which you may list pods",
    h("p", {}, "Ask for the role view in one. If you have other permissions in a namespace, enter its name."),
    h("p", {}, namespacePicker(view, {})));
}

/** Uses the code of `kontiki ui` or of an issuer, if the address has one. */
async function signIn() {
  const answer = new URLSearchParams(location.search);
  if (answer.has("state")) return oidc.finish(answer);
  if (!location.hash.startsWith("#code=")) return;

  const secret = location.hash.slice("#code=".length);
  history.replaceState(null, "", `${location.pathname}#overview`);
  await api.signIn(secret, answer.get("namespace") ?? undefined);
}

async function signInHelp() {
  banner("");
  find("nav").hidden = true;
  return card(
    "Sign in",
    await oidc.signInButton(),
    h("p", {}, "To act as the user of your kubeconfig, run ", command`kontiki ui`, " and open the link that it prints."),
  );
}

async function checkServer() {
  if (!mayRead("store")) return banner(await api.isReady(ANSWER_SECONDS_MAX) ? "" : `The server is not ready. ${OUTDATED}`);

  const { hasQuorum, host } = await api.getWithin(ANSWER_SECONDS_MAX, "/kontiki/v1/store");
  banner(hasQuorum ? "" : `${host} has no quorum. The page shows what this server has, and nothing can be changed.`);
}

/** @param {string} text */
function banner(text) {
  const element = find("#banner");
  if (element.textContent === text) return;

  Object.assign(element, { textContent: text, hidden: !text });
  // The views must not keep their state from before an outage, nor their errors after it.
  api.refresh();
}

find("#edit").addEventListener("change", ({ target }) => api.setEdit(target.checked).catch(report).finally(route));
find("#sign-out").addEventListener("click", () => api.signOut().catch(report));
find("#search").addEventListener("keydown", ({ key, target }) => {
  if (key === "Enter" && target.value.trim()) location.hash = `search?${query({ text: target.value.trim() })}`;
});
sessionEvents.addEventListener("replaced", route);
addEventListener("hashchange", route);

const hasCode = location.hash.startsWith("#code=") || new URLSearchParams(location.search).has("state");
if (!stored() && !hasCode) await borrow();
route();
