//! Discovery documents in the older and the aggregated format, generated from the catalog of served
//! resources.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/discovery`, `k8s.io/apiserver/pkg/endpoints/discovery/aggregated`.

use crate::handlers::connect::usage;
use crate::remote::{ApiService, RegisteredApiServices};
use crate::resources::catalog::{CUSTOM, Catalog, REGISTRATION, ServedKind, SubresourceInfo, priorities};
use crate::state::context::RequestContext;
use json_tree::{Map, json};
use kinds::resource::version_rank;
use schema::Tree;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// `/api`.
pub(super) fn core_group(context: &RequestContext) -> Tree {
    let config = &context.server.config;

    let address = (config.advertised)()
        .first()
        .map_or_else(|| "127.0.0.1".to_owned(), ToString::to_string);

    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": format!("{address}:{}", config.port)}],
    })
}

/// `/apis`.
pub(super) fn groups(context: &RequestContext) -> Tree {
    let registered = context.server.registered.load();

    let mut groups: Vec<Tree> = registered_groups(&context.catalog, &registered)
        .iter()
        .map(group_entry)
        .collect();

    groups.extend(usage_group(context));
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// A group version and its priorities.
struct PrioritizedVersion<'a> {
    group: &'a str,
    version: &'a str,
    group_priority: i64,
    version_priority: i64,
}

/// A group with its versions, starting with the preferred one.
type DiscoveryGroup<'a> = (&'a str, Vec<&'a str>);

/// All groups except the core group, in the order of their APIServices.
fn registered_groups<'a>(
    catalog: &'a Catalog,
    registered: &'a RegisteredApiServices,
) -> Vec<DiscoveryGroup<'a>> {
    let services = registered
        .services
        .iter()
        .filter(|service| !service.group.is_empty());

    let mut places: Vec<PrioritizedVersion<'a>> = services.map(|service| place(service)).collect();
    let known: HashSet<(&str, &str)> = places.iter().map(|place| (place.group, place.version)).collect();

    // Built-in groups without an APIService are hidden, but only after each of them had one.
    let is_complete = registered.services.iter().any(|service| service.group.is_empty());

    for (group, version) in catalog.groups() {
        let built_in = priorities(group, version);
        let is_hidden = group.is_empty() || group == REGISTRATION || (built_in.is_some() && is_complete);

        if !is_hidden && !known.contains(&(group.as_str(), version.as_str())) {
            let (group_priority, version_priority) = built_in.unwrap_or(CUSTOM);

            places.push(PrioritizedVersion {
                group,
                version,
                group_priority,
                version_priority,
            });
        }
    }

    let mut groups: Vec<DiscoveryGroup<'a>> = vec![(REGISTRATION, vec!["v1"])];
    groups.extend(sorted(places));
    groups
}

fn place(service: &ApiService) -> PrioritizedVersion<'_> {
    let ApiService {
        group,
        version,
        group_priority,
        version_priority,
        ..
    } = service;

    PrioritizedVersion {
        group,
        version,
        group_priority: *group_priority,
        version_priority: *version_priority,
    }
}

/// Sorts groups by the highest priority of their versions, and versions by their own.
fn sorted(mut places: Vec<PrioritizedVersion<'_>>) -> Vec<DiscoveryGroup<'_>> {
    places.sort_by_key(|place| (Reverse(place.group_priority), place.version, place.group));
    let mut order: HashMap<&str, usize> = HashMap::new();

    for place in &places {
        let next = order.len();
        order.entry(place.group).or_insert(next);
    }

    places.sort_by_key(|place| {
        let rank = Reverse(version_rank(place.version));

        (
            order[place.group],
            Reverse(place.version_priority),
            rank,
            place.version,
        )
    });

    let mut groups: Vec<DiscoveryGroup<'_>> = Vec::new();

    for place in places {
        match groups.last_mut() {
            Some((group, versions)) if *group == place.group => versions.push(place.version),
            _ => groups.push((place.group, vec![place.version])),
        }
    }

    groups
}

fn group_entry((name, versions): &DiscoveryGroup<'_>) -> Tree {
    let versions: Vec<Tree> = versions
        .iter()
        .map(|version| json!({"groupVersion": format!("{name}/{version}"), "version": version}))
        .collect();

    json!({"name": name, "preferredVersion": versions.first(), "versions": versions})
}

/// `/apis/GROUP`.
pub(super) fn group(context: &RequestContext, name: &str) -> Option<Tree> {
    let registered = context.server.registered.load();

    let own = registered
        .services
        .iter()
        .filter(|service| service.group == name && !name.is_empty());

    let versions = sorted(own.map(|service| place(service)).collect()).pop();

    let served = || {
        let versions: Vec<&str> = versions_of(&context.catalog, name).collect();
        (!versions.is_empty() && !name.is_empty()).then_some((name, versions))
    };

    let mut entry = match versions.or_else(served) {
        Some(group) => group_entry(&group),
        None => usage_group(context).filter(|_| name == usage::GROUP)?,
    };

    entry["kind"] = json!("APIGroup");
    entry["apiVersion"] = json!("v1");
    Some(entry)
}

/// Names of all groups of this cluster except the core group.
fn named_groups(catalog: &Catalog) -> Vec<&str> {
    let mut names: Vec<&str> = catalog.groups().iter().map(|(group, _)| group.as_str()).collect();
    names.retain(|name| !name.is_empty());
    names.dedup();
    names
}

/// Versions of a group that this cluster serves, starting with the preferred one.
fn versions_of<'a>(catalog: &'a Catalog, name: &'a str) -> impl Iterator<Item = &'a str> {
    let versions = catalog.groups().iter().filter(move |(group, _)| group == name);
    versions.map(|(_, version)| version.as_str())
}

/// The kinds of a group version, sorted by plural name.
fn kinds<'a>(catalog: &'a Catalog, group: &str, version: &str) -> Vec<&'a ServedKind> {
    let mut kinds: Vec<&ServedKind> = catalog
        .kinds()
        .iter()
        .map(|kind| &**kind)
        .filter(|kind| kind.resource.group == group && kind.resource.version == version)
        .collect();

    kinds.sort_by(|a, b| a.resource.plural.cmp(&b.resource.plural));
    kinds
}

/// The verbs of a kind. Those of built-in kinds are sorted.
fn verbs(kind: &ServedKind) -> Vec<&String> {
    let mut list: Vec<&String> = kind.resource.verbs.iter().collect();

    if kind.custom.is_none() {
        list.sort();
    }

    list
}

/// Group and version of a kind in aggregated discovery. Those of built-in kinds are left out.
fn own_version(kind: &ServedKind) -> (&str, &str) {
    kind.custom.as_ref().map_or(("", ""), |_| {
        (kind.resource.group.as_str(), kind.resource.version.as_str())
    })
}

/// `/api/v1` and `/apis/GROUP/VERSION`.
pub(super) fn group_version(catalog: &Catalog, group: &str, version: &str) -> Option<Tree> {
    let kinds = kinds(catalog, group, version);

    if kinds.is_empty() {
        return None;
    }

    let mut resources = Vec::new();

    for kind in kinds {
        resources.push(resource(kind));
        resources.extend(kind.subresources.iter().map(|sub| subresource(kind, sub)));
    }

    let group_version = if group.is_empty() {
        version.to_owned()
    } else {
        format!("{group}/{version}")
    };

    let mut document =
        json!({"kind": "APIResourceList", "groupVersion": group_version, "resources": resources});

    if !group.is_empty() {
        document["apiVersion"] = json!("v1");
    }

    Some(document)
}

fn resource(kind: &ServedKind) -> Tree {
    let resource = &kind.resource;
    let mut entry = Map::new();
    entry.insert("name".into(), json!(resource.plural));
    entry.insert("singularName".into(), json!(resource.singular));
    entry.insert("namespaced".into(), json!(resource.namespaced));
    entry.insert("kind".into(), json!(resource.kind));
    entry.insert("verbs".into(), json!(verbs(kind)));

    if !resource.short_names.is_empty() {
        entry.insert("shortNames".into(), json!(resource.short_names));
    }

    if !resource.categories.is_empty() {
        entry.insert("categories".into(), json!(resource.categories));
    }

    if !resource.storage_hash.is_empty() {
        entry.insert("storageVersionHash".into(), json!(resource.storage_hash));
    }

    Tree::Object(entry)
}

fn subresource(kind: &ServedKind, sub: &SubresourceInfo) -> Tree {
    let mut entry = json!({
        "name": format!("{}/{}", kind.resource.plural, sub.name),
        "singularName": "",
        "namespaced": kind.resource.namespaced,
        "kind": sub.kind,
        "verbs": sub.verbs,
    });

    if !sub.kind_group.is_empty() {
        entry["group"] = json!(sub.kind_group);
        entry["version"] = json!(sub.kind_version);
    }

    entry
}

/// The entry of metrics.k8s.io, which has no kinds in the catalog.
fn usage_group(context: &RequestContext) -> Option<Tree> {
    is_usage_served(context).then(|| group_entry(&(usage::GROUP, usage::versions(context).to_vec())))
}

/// `/apis/metrics.k8s.io/VERSION`.
pub(super) fn usage_version(context: &RequestContext, group: &str, version: &str) -> Option<Tree> {
    let entry = |(name, kind, namespaced): &(&str, &str, bool)| json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": ["get", "list"]});
    let resources: Vec<Tree> = usage::RESOURCES.iter().map(entry).collect();

    let is_asked =
        group == usage::GROUP && usage::versions(context).contains(&version) && is_usage_served(context);

    is_asked.then(|| {
        json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{group}/{version}"), "resources": resources})
    })
}

/// The group metrics.k8s.io in aggregated form.
fn aggregated_usage(context: &RequestContext) -> Option<Tree> {
    let versions = usage::versions(context).iter().map(|version| {
        let resources = usage::RESOURCES.iter().map(|(name, kind, namespaced)| {
            let scope = if *namespaced { "Namespaced" } else { "Cluster" };
            let kind = json!({"group": usage::GROUP, "version": version, "kind": kind});
            json!({"resource": name, "responseKind": kind, "scope": scope, "singularResource": "", "verbs": ["get", "list"]})
        });

        json!({"version": version, "freshness": "Current", "resources": resources.collect::<Tree>()})
    });

    is_usage_served(context)
        .then(|| json!({"metadata": {"name": usage::GROUP}, "versions": versions.collect::<Tree>()}))
}

/// Whether this server answers for metrics.k8s.io itself, and no aggregated API server does.
fn is_usage_served(context: &RequestContext) -> bool {
    let path = format!("/apis/{}/{}", usage::GROUP, usage::VERSION);
    usage::is_served(context) && context.server.registered.load().remote(&path).is_none()
}

/// `/api` in aggregated form.
pub(super) fn aggregated_core(context: &RequestContext) -> Tree {
    let version = aggregated_version(&context.catalog, "", "v1");
    list(vec![json!({"metadata": {}, "versions": [version]})])
}

/// `/apis` in aggregated form: the groups of this cluster, and those of other servers in the order of their priorities.
pub(super) fn aggregated_groups(context: &RequestContext) -> Tree {
    let catalog = &context.catalog;
    let priority = |group: &str| priorities(group, "").unwrap_or(CUSTOM).0;
    let own = named_groups(catalog).into_iter();

    let mut groups: Vec<(i64, &str, Vec<Tree>)> = own
        .map(|name| {
            let versions =
                versions_of(catalog, name).map(|version| aggregated_version(catalog, name, version));

            (priority(name), name, versions.collect())
        })
        .collect();

    let registered = context.server.registered.load();
    let mut remotes: Vec<&Arc<ApiService>> = registered.remotes.iter().collect();

    remotes.sort_by_key(|service| {
        (
            Reverse(service.version_priority),
            Reverse(version_rank(&service.version)),
        )
    });

    for service in remotes {
        let version = remote_version(service);

        match groups.iter_mut().find(|(_, name, _)| *name == service.group) {
            Some((priority, _, versions)) => {
                *priority = (*priority).max(service.group_priority);
                versions.push(version);
            }
            None => groups.push((service.group_priority, &service.group, vec![version])),
        }
    }

    if !registered.remotes.is_empty() {
        groups.sort_by_key(|(priority, name, _)| (Reverse(*priority), *name));
    }

    let groups = groups.into_iter();
    let groups = groups.map(|(_, name, versions)| json!({"metadata": {"name": name}, "versions": versions}));
    list(groups.chain(aggregated_usage(context)).collect())
}

/// What another server has said about a version.
fn remote_version(service: &ApiService) -> Tree {
    let Some(described) = service.described() else {
        return json!({"version": service.version, "freshness": "Stale"});
    };

    json!({"version": service.version, "freshness": "Current", "resources": described.resources})
}

fn list(items: Vec<Tree>) -> Tree {
    json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items})
}

fn aggregated_version(catalog: &Catalog, group: &str, version: &str) -> Tree {
    let resources: Vec<Tree> = kinds(catalog, group, version)
        .into_iter()
        .map(aggregated_resource)
        .collect();

    json!({"version": version, "freshness": "Current", "resources": resources})
}

fn aggregated_resource(kind: &ServedKind) -> Tree {
    let resource = &kind.resource;
    let (group, version) = own_version(kind);

    let mut entry = json!({
        "resource": resource.plural,
        "responseKind": {"group": group, "version": version, "kind": resource.kind},
        "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": resource.singular,
        "verbs": verbs(kind),
    });

    if !resource.short_names.is_empty() {
        entry["shortNames"] = json!(resource.short_names);
    }

    if !resource.categories.is_empty() {
        entry["categories"] = json!(resource.categories);
    }

    if !kind.subresources.is_empty() {
        let subs: Vec<Tree> = kind
            .subresources
            .iter()
            .map(|sub| aggregated_subresource(kind, sub))
            .collect();

        entry["subresources"] = Tree::Array(subs);
    }

    entry
}

fn aggregated_subresource(kind: &ServedKind, sub: &SubresourceInfo) -> Tree {
    let (group, version) = if sub.kind_group.is_empty() {
        own_version(kind)
    } else {
        (sub.kind_group, sub.kind_version)
    };

    json!({
        "subresource": sub.name,
        "responseKind": {"group": group, "version": version, "kind": sub.kind},
        "verbs": sub.verbs,
    })
}
