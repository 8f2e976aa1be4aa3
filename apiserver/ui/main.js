// Signs in, and shows the view that the fragment of the address names, such as "#workloads?namespace=shop".

import * as api from "./api.js";
import { card, code, h, problem } from "./dom.js";
import { clients } from "./clients.js";
import { overview } from "./overview.js";
import { store } from "./store.js";
import { timeline } from "./timeline.js";
import { workloads } from "./workloads.js";

const VIEWS = new Map(Object.entries({ overview, workloads, store, clients, timeline }));
const find = (selector) => document.querySelector(selector);
let shown = new AbortController();

async function route() {
  shown.abort();
  const { signal } = (shown = new AbortController());
  let notice = "";
  if (location.hash.startsWith("#code=")) {
    const secret = location.hash.slice("#code=".length);
    history.replaceState(null, "", "#overview");
    notice = await api.signIn(secret).catch(() => "The server does not answer.");
  }
  const session = api.current();
  find("nav").hidden = find("#session").hidden = !session;
  const body = h("div", { class: "stack" });
  find("main").replaceChildren(body);
  if (!session) return body.append(signInHelp(notice));

  const [wanted, search] = location.hash.slice(1).split("?");
  const name = VIEWS.has(wanted) ? wanted : "overview";
  for (const tab of document.querySelectorAll("nav a")) {
    tab.ariaCurrent = tab.hash === `#${name}` ? "page" : null;
  }
  document.title = `${find("nav [aria-current]").textContent} - Kontiki`;
  find("#user").textContent = session.user;
  find("#edit").checked = session.edit;
  api.repeat(signal, 3, checkQuorum, (error) => banner(error.code ? "" : error.message));
  const parameters = Object.fromEntries(new URLSearchParams(search));
  await VIEWS.get(name)(body, parameters, signal).catch((error) => body.append(problem(error)));
}

function signInHelp(notice) {
  banner("");
  return card(
    "Sign in",
    notice && h("p", { class: "bad" }, notice),
    h("p", {}, "Run ", code("kontiki ui"), " and open the link that it prints."),
    h("p", { class: "quiet" }, "The page then acts as the user of your kubeconfig."),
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
api.events.addEventListener("ended", route);
addEventListener("hashchange", route);
route();
