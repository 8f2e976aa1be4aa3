// What the user may do in the cluster and in the namespace of the view. It decides only what the page offers; the server checks
// every request.

import * as api from "./api.js";

/** @typedef {{namespace?: string, ofCluster: Json, ofNamespace: Json}} Permissions Both have the status of a SelfSubjectRulesReview. */

const REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
/** No namespace has this name, so its rules are those for the whole cluster. */
const CLUSTER = "*";
const KEPT_SECONDS = 10;
/** Number of namespaces among which the page looks for one in which the user deploys. */
const CANDIDATES_MAX = 10;
/** The page then offers everything, as it does if a webhook decides. */
const UNKNOWN = { incomplete: true };

/** @type {Map<string, {time: number, rules: Json}>} By user and namespace. */
const kept = new Map();

/** @type {Permissions} */
let present = { ofCluster: UNKNOWN, ofNamespace: UNKNOWN };

/** @param {string} namespace */
async function rulesIn(namespace) {
  const key = `${api.current().user} ${namespace}`;
  const known = kept.get(key);
  if (known && Date.now() - known.time < KEPT_SECONDS * 1000) return known.rules;

  const rules = await api.change("POST", REVIEWS, { spec: { namespace } }).then(({ object }) => object.status, (error) => {
    if (!error.code || error.code === 401) throw error;
    return known?.rules ?? UNKNOWN;
  });

  kept.set(key, { time: Date.now(), rules });
  return rules;
}

/**
 * @param {string} [namespace]
 * @returns {Promise<Permissions>}
 */
export async function readPermissions(namespace) {
  const [ofCluster, own] = await Promise.all([rulesIn(CLUSTER), namespace ? rulesIn(namespace) : null]);
  return { namespace, ofCluster, ofNamespace: own ?? ofCluster };
}

/** @param {Permissions} permissions Those of the view that is shown next. */
export function usePermissions(permissions) {
  present = permissions;
}

/** @type {(list: string[] | undefined, item: string) => boolean} */
const has = (list, item) => !!list && (list.includes(item) || list.includes("*"));

/** @type {(rules: Json, verb: string, resource: string, name?: string) => boolean} */
function allows({ incomplete, resourceRules }, verb, resource, name) {
  const [, plural, group = "", subresource = ""] = /^([^./]*)(?:\.([^/]*))?(\/.*)?$/.exec(resource) ?? [];
  return incomplete || (resourceRules ?? []).some((rule) => has(rule.verbs, verb) && has(rule.apiGroups, group) &&
    (has(rule.resources, plural + subresource) || has(rule.resources, `*${subresource}`)) &&
    (!rule.resourceNames?.length || rule.resourceNames.includes(name)));
}

/**
 * Outside the namespace of the view, only permissions for the whole cluster count.
 * @param {string} verb
 * @param {string} resource Such as "pods" or "deployments.apps/scale".
 * @param {{namespace?: string, name?: string}} [object]
 */
export function may(verb, resource, { namespace, name } = {}) {
  return allows(namespace && namespace === present.namespace ? present.ofNamespace : present.ofCluster, verb, resource, name);
}

/** @type {(resource: string, object: {namespace?: string, name: string}) => boolean} The user may have a role in another namespace. */
export const isRefused = (resource, object) => (!object.namespace || object.namespace === present.namespace) && !may("get", resource, object);

/** Whether Edit is of any use. Every user may create reviews. */
export function mayEdit() {
  const { incomplete, resourceRules } = present.ofNamespace;
  /** @param {Json} rule */
  const writes = ({ verbs, resources }) =>
    ["create", "update", "patch", "delete"].some((verb) => has(verbs, verb)) && !resources.every((resource) => resource.endsWith("reviews"));
  return incomplete || (resourceRules ?? []).some(writes);
}

/** @param {string} endpoint One that needs the permission for its path, such as "status". */
export function mayRead(endpoint, { incomplete, nonResourceRules } = present.ofCluster) {
  const path = `/kontiki/v1/${endpoint}`;
  /** @param {string} pattern */
  const matches = (pattern) => (pattern.endsWith("*") ? path.startsWith(pattern.slice(0, -1)) : path === pattern);
  return incomplete || (nonResourceRules ?? []).some((rule) => has(rule.verbs, "get") && rule.nonResourceURLs.some(matches));
}

/** @returns {Promise<string[]>} Empty for a user who may list the pods of all namespaces. */
export const ownNamespaces = async () => (await api.get("/kontiki/v1/namespaces", { resource: "pods" })).names;

/**
 * The namespace of a view whose address names none: that of the user's kubeconfig, or else one in which the user deploys, or reads.
 * It is undefined if the view can show the whole cluster, or if the user has no namespace.
 * @param {string} view
 * @returns {Promise<string | undefined>}
 */
export async function homeOf(view) {
  const { namespace } = api.current();
  const ofCluster = await rulesIn(CLUSTER);
  if (view === "overview" && mayRead("status", ofCluster)) return undefined;
  if (allows(ofCluster, "list", "pods")) return view === "overview" ? namespace ?? "default" : undefined;
  if (namespace && allows(await rulesIn(namespace), "list", "pods")) return namespace;

  const names = (await ownNamespaces()).slice(0, CANDIDATES_MAX);
  const rules = await Promise.all(names.map(rulesIn));
  return names.find((_, index) => allows(rules[index], "create", "deployments.apps")) ?? names[0];
}
