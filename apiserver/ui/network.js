// Ingresses and Services with the backends that their requests reach.

import * as api from "./api.js";
import { card, code, groups, h, mark, number, quiet } from "./dom.js";
import { isPart, live, namespacePicker, objectLink, qualified, serverPager } from "./lists.js";
import { may } from "./permissions.js";
import { ROWS_MAX, table } from "./table.js";

const SERVICE_NAME = "kubernetes.io/service-name";
const PROXY_NAME = "service.kubernetes.io/service-proxy-name";
const INGRESS_NAMESPACE = "kontiki-ingress";
/** Number of backends of a Service, and of paths of an Ingress, that a row names. */
const LISTED_MAX = 5;

/** @type {View} */
export async function network(body, parameters, signal) {
  body.append(h("div", { class: "controls" }, h("h1", {}, "Network"), namespacePicker("network", { namespace: parameters.namespace })),
    live(signal, 10, () => ingresses(parameters)), live(signal, 10, () => services(parameters)));
}

/** @param {ViewParameters} parameters */
async function services(parameters) {
  const list = await api.page(api.pathOf("v1", "services", parameters.namespace), { limit: ROWS_MAX, continue: parameters.after });
  const backendsOf = await readBackends(parameters.namespace, list.items);
  const backend = ({ targetRef, addresses, conditions }) => h("div", {},
    targetRef?.kind === "Pod" && [objectLink("pods", targetRef, targetRef.name), " "], quiet(addresses[0]), conditions?.ready === false && " not ready");
  const port = ({ port, protocol, targetPort, nodePort }) => h("div", {}, `${port}/${protocol} → ${targetPort}`, nodePort && quiet(` node port ${nodePort}`));
  return card("Services", table([
    ["Service", ({ metadata }) => objectLink("services", metadata), "long"],
    ["Type", ({ spec }) => spec.type],
    ["Address", (service) => [service.spec.clusterIP, addresses(service)]],
    ["Ports", ({ spec }) => listed(spec.ports ?? [], port)],
    ["Backends", (service) => [health(service, backendsOf(service)), listed(backendsOf(service), backend)], "long"],
  ], list.items, "There are no Services.", { isPart: isPart(list, parameters.after) }), serverPager("network", parameters, list));
}

/** @param {ViewParameters} parameters */
async function ingresses(parameters) {
  if (!may("list", "ingresses.networking.k8s.io", { namespace: parameters.namespace })) return null;

  const list = await api.page(api.pathOf("networking.k8s.io/v1", "ingresses", parameters.namespace), { limit: ROWS_MAX, continue: parameters.ingress });
  const paths = [...new Set(list.items.flatMap((ingress) => routes(ingress).slice(0, LISTED_MAX).flatMap(({ path }) => path ?? [])))];
  const found = await Promise.all(paths.map(api.optional));
  const backendsOf = await readBackends(parameters.namespace, found.filter((service) => service !== null));
  const destination = ({ path, backend }) => {
    if (!path) return `${backend.resource.kind} ${backend.resource.name}`;
    const [service, { name, port }] = [found[paths.indexOf(path)], backend.service];
    if (!service) return [name, " ", mark("bad", "no such Service")];
    const hasPort = service.spec.externalName || service.spec.ports?.some((one) => (port.name ? one.name === port.name : one.port === port.number));
    return [objectLink("services", service.metadata, `${name}:${port.name ?? port.number}`), " ",
      hasPort ? health(service, backendsOf(service)) : mark("bad", "no such port")];
  };
  return card("Ingresses", table([
    ["Ingress", ({ metadata }) => objectLink("ingresses.networking.k8s.io", metadata), "long"],
    ["Class", ({ spec }) => spec.ingressClassName],
    ["Address", addresses],
    ["Backends", (ingress) => listed(routes(ingress), (route) => h("div", {}, code(route.match), " → ", destination(route))), "long"],
  ], list.items, "There are no Ingresses.", { isPart: isPart(list, parameters.ingress) }), serverPager("network", parameters, list, "ingress"));
}

/**
 * @param {Json} ingress
 * @returns {{match: string, backend: Json, path?: string}[]} `path` is that of the Service in the API.
 */
function routes({ metadata, spec }) {
  const all = (spec.rules ?? []).flatMap(({ host = "*", http }) => (http?.paths ?? []).map(({ path = "/", backend }) => ({ match: host + path, backend })));
  if (spec.defaultBackend) all.push({ match: "default", backend: spec.defaultBackend });
  return all.map((one) => ({ ...one, path: one.backend.service && api.pathOf("v1", "services", metadata.namespace, one.backend.service.name) }));
}

/**
 * Returns a function for the endpoints of each of the Services, those that are not ready first.
 * @param {string | undefined} namespace
 * @param {Json[]} all
 * @returns {Promise<(service: Json) => Json[]>}
 */
async function readBackends(namespace, all) {
  if (!all.length) return () => [];
  const labelSelector = `${SERVICE_NAME} in (${all.map(({ metadata }) => metadata.name)})`;
  const { items } = await api.get(api.pathOf("discovery.k8s.io/v1", "endpointslices", namespace), { labelSelector });
  const slices = new Map(groups(items, ({ metadata }) => `${metadata.namespace}/${metadata.labels[SERVICE_NAME]}`));
  return ({ metadata }) => {
    const endpoints = (slices.get(qualified(metadata)) ?? []).flatMap(({ endpoints, ports }) => (endpoints ?? []).map((one) => ({ ...one, ports })));
    // A pod with two address families is in two slices.
    const distinct = groups(endpoints, (one) => one.targetRef?.uid ?? one.addresses[0]).map(([, [first]]) => first);
    return distinct.sort((one, other) => (one.conditions?.ready ?? true) - (other.conditions?.ready ?? true));
  };
}

/**
 * @param {Json} service
 * @param {Json[]} backends
 */
function health({ metadata, spec }, backends) {
  if (spec.externalName) return quiet(spec.externalName);

  // Each node answers at these addresses itself, so they need no endpoints.
  const isBuiltIn = metadata.labels?.[PROXY_NAME] === "kontiki-dns" || metadata.namespace === INGRESS_NAMESPACE;
  if (isBuiltIn && !spec.selector) return quiet("built into each node");

  const selector = Object.entries(spec.selector ?? {}).map((pair) => pair.join("=")).join(",");
  if (!backends.length) return mark("bad", selector ? `no running pod matches ${selector}` : "no endpoints");

  // The endpoints lack a port whose `targetPort` is a name that no container has.
  const unserved = spec.ports?.find(({ name = "" }) => !backends.some(({ ports }) => ports?.some((port) => (port.name ?? "") === name)));
  if (selector && unserved) return mark("bad", `no pod has the port ${unserved.targetPort}`);

  const ready = backends.filter(({ conditions }) => conditions?.ready !== false).length;
  return mark(ready === backends.length ? "good" : ready ? "warn" : "bad", `${number(ready)} of ${number(backends.length)} ready`);
}

/** @param {Json} object */
function addresses({ status }) {
  return listed(status?.loadBalancer?.ingress ?? [], ({ ip, hostname }) => h("div", {}, ip ?? hostname));
}

/**
 * @param {Json[]} items
 * @param {(item: any) => Child} line
 */
function listed(items, line) {
  return [items.slice(0, LISTED_MAX).map(line), items.length > LISTED_MAX && quiet(`and ${number(items.length - LISTED_MAX)} more`)];
}
