//! Asks another server which resources it serves, for the discovery documents of this one.
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/apiserver`, `k8s.io/kube-aggregator/pkg/controllers/openapi`,
//! `k8s.io/kube-aggregator/pkg/controllers/openapiv3`.

use crate::handlers::connect::aggregated;
use crate::handlers::discovery;
use crate::remote::{AggregatedServer, ApiService, BackendClient, EndpointResolver, RemoteDiscovery};
use crate::resources::catalog::Catalog;
use crate::state::ApiServerState;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, Limited};
use json_tree::{Map, json};
use kinds::tree;
use schema::Tree;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Time limit of a request.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Size limit of a document.
const BYTES_MAX: usize = 16 << 20;
/// Pause between two requests to a server that answers.
const INTERVAL: Duration = Duration::from_secs(60);
/// Pause between two requests to one that does not.
const INTERVAL_FAILED: Duration = Duration::from_secs(2);
/// The format of aggregated discovery.
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The last request to a server.
#[derive(Default)]
pub(super) struct LastRequest {
    last: Option<(Tree, Instant, bool)>,
}

impl LastRequest {
    /// Asks the server if it was not asked yet, or long ago.
    pub(super) async fn refresh(&mut self, server: &Arc<ApiServerState>, service: &ApiService) {
        let Some(remote) = service.remote.as_ref().filter(|remote| remote.is_available) else {
            self.last = None;
            return;
        };

        if let Some((spec, at, succeeded)) = &self.last
            && *spec == remote.spec
            && at.elapsed() < if *succeeded { INTERVAL } else { INTERVAL_FAILED }
        {
            return;
        }

        let found = match place(server, remote) {
            Ok((backend, address)) => described(backend, &address, service, &server.catalog()).await,
            Err(why) => Err(why),
        };

        self.last = Some((remote.spec.clone(), Instant::now(), found.is_ok()));

        match found {
            Ok(found) => remote.described.store(Some(Arc::new(found))),
            Err(why) => {
                tracing::debug!(service = %service.name, %why, "failed to read the resources of a server")
            }
        }
    }
}

/// Reads the resources of a server that is about to be reported as available: clients look for them at once.
pub(super) async fn introduce(server: &Arc<ApiServerState>, service: &ApiService, remote: &AggregatedServer) {
    let found = match place(server, remote) {
        Ok((backend, address)) => resources(backend, &address, service).await,
        Err(why) => Err(why),
    };

    match found {
        Ok(resources) => {
            let known = remote
                .described
                .load_full()
                .map(|known| (*known).clone())
                .unwrap_or_default();

            remote
                .described
                .store(Some(Arc::new(RemoteDiscovery { resources, ..known })));
        }
        Err(why) => {
            tracing::debug!(service = %service.name, %why, "failed to read the resources of a new server")
        }
    }
}

/// How to connect to a server, and its address.
fn place<'r>(
    server: &ApiServerState,
    remote: &'r AggregatedServer,
) -> Result<(&'r Arc<BackendClient>, (String, u16)), String> {
    let catalog = server.catalog();

    let services = EndpointResolver {
        store: &server.store,
        codec: &server.codec,
        catalog: &catalog,
        env: &server.env,
        slices: &server.slices,
        reach: server.reach(),
    };

    let address = services.address(&remote.namespace, &remote.service, remote.port)?;
    Ok((remote.backend.as_ref().map_err(Clone::clone)?, address))
}

async fn described(
    backend: &Arc<BackendClient>,
    address: &(String, u16),
    service: &ApiService,
    catalog: &Catalog,
) -> Result<RemoteDiscovery, String> {
    let ApiService { group, version, .. } = service;
    let own = format!("apis/{group}/{version}");
    let resources = resources(backend, address, service).await?;

    // A server without such documents is described by its resources alone.
    let index = read(backend, address, "/openapi/v3", "application/json")
        .await
        .map(|(_, index)| index);

    let openapi = index.ok().and_then(|index| {
        let url = index
            .get("paths")?
            .get(&own)?
            .get("serverRelativeURL")?
            .as_str()?;

        url.starts_with(&format!("/openapi/v3/{own}"))
            .then(|| url.to_owned())
    });

    let whole = read(backend, address, "/openapi/v2", "application/json").await;

    let part = whole.map_or(Tree::Null, |(_, whole)| {
        discovery::part(&whole, &format!("/{own}/"))
    });

    let hash = hex::encode_upper(Sha256::digest(part.to_string()));
    let known = service.described().filter(|known| known.hash == hash);
    let adapted = || discovery::adapted(&discovery::built_in(catalog), part, &service.name);
    let openapi_v2 = known.map_or_else(adapted, |known| known.openapi_v2.clone());

    Ok(RemoteDiscovery {
        resources,
        openapi,
        openapi_v2,
        hash,
    })
}

/// The resources of a group version in the form of aggregated discovery.
async fn resources(
    backend: &Arc<BackendClient>,
    address: &(String, u16),
    service: &ApiService,
) -> Result<Tree, String> {
    let ApiService { group, version, .. } = service;

    match read(backend, address, "/apis", AGGREGATED).await {
        Ok((media, document)) if media.contains("apidiscovery.k8s.io") => {
            Ok(aggregated_version(&document, group, version))
        }
        _ => {
            let path = format!("/apis/{group}/{version}");
            let (_, list) = read(backend, address, &path, "application/json").await?;
            Ok(converted(&list))
        }
    }
}

/// Content type and content of a JSON document.
async fn read(
    backend: &Arc<BackendClient>,
    address: &(String, u16),
    path: &str,
    accept: &str,
) -> Result<(String, Tree), String> {
    let reading = async {
        let response = aggregated::ask(backend, address, path, accept).await?;

        if !response.status().is_success() {
            return Err(format!("{path}: {}", response.status()));
        }

        let media = response
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|media| media.to_str().ok());

        let media = media.unwrap_or_default().to_owned();
        let body = Limited::new(response.into_body(), BYTES_MAX).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();

        Ok((
            media,
            serde_json::from_slice(&body).map_err(|error| format!("{path}: {error}"))?,
        ))
    };

    tokio::time::timeout(ANSWER_MAX, reading)
        .await
        .map_err(|_| format!("{path}: no response in time"))?
}

/// The resources of a version in an aggregated document.
fn aggregated_version(document: &Tree, group: &str, version: &str) -> Tree {
    let groups = tree::list_at(document, "items").iter();
    let mut groups = groups.filter(|item| tree::str_at(item, "metadata.name") == group);

    let versions = groups
        .next()
        .map(|group| tree::list_at(group, "versions"))
        .unwrap_or_default();

    let found = versions
        .iter()
        .find(|item| tree::str_at(item, "version") == version);

    found
        .and_then(|version| version.get("resources"))
        .cloned()
        .unwrap_or_default()
}

/// The resources of an APIResourceList in the form of aggregated discovery.
fn converted(list: &Tree) -> Tree {
    let kind = |item: &Tree| {
        let text = |name: &str| tree::str_at(item, name);
        json!({"group": text("group"), "version": text("version"), "kind": text("kind")})
    };

    let items = tree::list_at(list, "resources");

    let subresources = |name: &str| -> Vec<Tree> {
        let own = items.iter().filter_map(|item| {
            let (parent, sub) = tree::str_at(item, "name").split_once('/')?;

            (parent == name)
                .then(|| json!({"subresource": sub, "responseKind": kind(item), "verbs": item["verbs"]}))
        });

        own.collect()
    };

    let resources = items
        .iter()
        .filter(|item| !tree::str_at(item, "name").contains('/'))
        .map(|item| {
            let name = tree::str_at(item, "name");
            let is_namespaced = tree::bool_at(item, "namespaced") == Some(true);
            let mut resource = Map::new();
            resource.insert("resource".into(), json!(name));
            resource.insert("responseKind".into(), kind(item));

            resource.insert(
                "scope".into(),
                json!(if is_namespaced { "Namespaced" } else { "Cluster" }),
            );

            resource.insert(
                "singularResource".into(),
                json!(tree::str_at(item, "singularName")),
            );

            resource.insert("verbs".into(), item["verbs"].clone());

            for field in ["shortNames", "categories"] {
                if let Some(value) = item.get(field) {
                    resource.insert(field.into(), value.clone());
                }
            }

            let subresources = subresources(name);

            if !subresources.is_empty() {
                resource.insert("subresources".into(), Tree::Array(subresources));
            }

            Tree::Object(resource)
        });

    Tree::Array(resources.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_discovery_is_converted() {
        let list = json!({"resources": [
            {"name": "tides", "singularName": "tide", "namespaced": false, "kind": "Tide", "verbs": ["get"], "shortNames": ["td"]},
            {"name": "tides/status", "singularName": "", "namespaced": false, "kind": "Tide", "verbs": ["patch"]},
        ]});

        let kind = json!({"group": "", "version": "", "kind": "Tide"});

        let expect = json!([{"resource": "tides", "responseKind": kind, "scope": "Cluster", "singularResource": "tide",
            "verbs": ["get"], "shortNames": ["td"],
            "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["patch"]}]}]);

        assert_eq!(converted(&list), expect);
    }
}
