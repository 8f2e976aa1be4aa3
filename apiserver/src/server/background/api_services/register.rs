//! Creates the APIServices of the group versions that the cluster serves itself. Those of built-in groups are created when a
//! server starts to lead, and users can then change or delete them. Those of definitions and of feature gates always exist.
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/controllers/autoregister`, `pkg/controlplane/controller/crdregistration`.

use super::RESOURCE;
use crate::resources::catalog::{CUSTOM, Catalog, REGISTRATION, priorities};
use crate::server::background::objects::{ensure, replace};
use crate::state::ApiServerState;
use futures::StreamExt as _;
use json_tree::json;
use kinds::apiregistration::MANAGED;
use mvcc::WriteOperation;
use schema::Tree;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Number of APIServices that are created at the same time.
const CONCURRENT_MAX: usize = 16;

/// Creates missing APIServices and deletes those of removed definitions. Returns whether nothing is left to do.
pub(super) async fn all(server: &Arc<ApiServerState>) -> bool {
    let catalog = server.catalog();

    if !server.has_registered.swap(true, Ordering::AcqRel) {
        create(server, built_in(&catalog)).await;

        // Created last: it shows that all others existed.
        create(server, vec![object("", "v1", "onstart")]).await;
    }

    let registered = server.registered.load_full();
    let names: HashSet<&str> = registered.services.iter().map(|service| &*service.name).collect();

    let served: HashSet<String> = custom(&catalog)
        .map(|(group, version)| format!("{version}.{group}"))
        .collect();

    let missing =
        custom(&catalog).filter(|(group, version)| !names.contains(format!("{version}.{group}").as_str()));

    let missing: Vec<Tree> = missing
        .map(|(group, version)| object(group, version, "true"))
        .collect();

    let is_finished = missing.is_empty();
    create(server, missing).await;
    let mut is_clean = true;

    for service in registered
        .services
        .iter()
        .filter(|service| service.is_managed && !served.contains(&*service.name))
    {
        let entry = server.store.view().find(RESOURCE, "", &service.name).cloned();

        if let Some(entry) = entry.filter(|entry| entry.revision == service.revision) {
            is_clean &= replace(server, &entry, WriteOperation::Delete(entry.object.key.clone()))
                .await
                .is_ok();
        }
    }

    is_finished && is_clean
}

async fn create(server: &Arc<ApiServerState>, objects: Vec<Tree>) {
    let creating = futures::stream::iter(objects);

    creating
        .for_each_concurrent(CONCURRENT_MAX, |object| ensure(server, object))
        .await;
}

/// The group versions that can come and go.
fn custom(catalog: &Catalog) -> impl Iterator<Item = (&str, &str)> {
    let groups = catalog
        .groups()
        .iter()
        .map(|(group, version)| (group.as_str(), version.as_str()));

    groups.filter(|(group, version)| !is_permanent(group, version))
}

fn is_permanent(group: &str, version: &str) -> bool {
    let mut resources = kinds::resource::catalogue().iter();
    let is_gated = |resource| !kinds::FeatureGates::default().serves(resource);
    resources.any(|resource| resource.group == group && resource.version == version && !is_gated(resource))
}

fn built_in(catalog: &Catalog) -> Vec<Tree> {
    let groups = catalog
        .groups()
        .iter()
        .filter(|(group, _)| !group.is_empty() && group != REGISTRATION);

    let known = groups.filter(|(group, version)| is_permanent(group, version));

    known
        .map(|(group, version)| object(group, version, "onstart"))
        .collect()
}

fn object(group: &str, version: &str, managed: &str) -> Tree {
    let (group_priority, version_priority) = priorities(group, version).unwrap_or(CUSTOM);

    json!({
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": {"name": format!("{version}.{group}"), "labels": {MANAGED: managed}},
        "spec": {
            "group": group,
            "version": version,
            "groupPriorityMinimum": group_priority,
            "versionPriority": version_priority,
        },
    })
}
