//! Finds out whether the server behind an APIService answers, and writes that to its status.
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/controllers/status/remote`.

use super::{RESOURCE, describe};
use crate::handlers::connect::aggregated;
use crate::handlers::custom::write_status;
use crate::remote::services::ready_endpoints;
use crate::remote::{AggregatedServer, ApiService, BackendClient, EndpointResolver, url};
use crate::resources::clock;
use crate::resources::storage::objects::StoredObjectView;
use crate::state::ApiServerState;
use kinds::apiregistration::{AvailableCondition, is_available, with_condition};
use kinds::tree;
use mvcc::Revision;
use schema::Tree;
use schema::go::quote;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Time limit of a check.
const CHECK_MAX: Duration = Duration::from_secs(5);
/// Pause between two checks of a server that answers.
const INTERVAL: Duration = Duration::from_secs(30);
/// Pause between two checks of one that does not.
const INTERVAL_FAILED: Duration = Duration::from_secs(2);

/// The last check of a server.
#[derive(Default)]
pub(super) struct LastCheck {
    last: Option<(CheckInputs, Instant, bool)>,
}

/// What a check depends on.
#[derive(PartialEq)]
struct CheckInputs {
    spec: Tree,
    service: Option<Revision>,
    endpoints: Option<Revision>,
    slices: Vec<Revision>,
}

impl LastCheck {
    /// Checks the server if something has changed, or if the last check was long ago.
    pub(super) async fn refresh(&mut self, server: &Arc<ApiServerState>, service: &ApiService) {
        let Some(remote) = &service.remote else { return };
        let view = server.store.view();

        let revision = |resource: &str| {
            view.find(resource, &remote.namespace, &remote.service)
                .map(|entry| entry.revision)
        };

        let seen = CheckInputs {
            spec: remote.spec.clone(),
            service: revision("services"),
            endpoints: revision("endpoints"),
            slices: server
                .slices
                .of(&view, &remote.namespace, &remote.service)
                .iter()
                .map(|slice| slice.revision)
                .collect(),
        };

        drop(view);

        if let Some((last, at, passed)) = &self.last
            && *last == seen
            && at.elapsed() < if *passed { INTERVAL } else { INTERVAL_FAILED }
        {
            return;
        }

        let condition = condition(server, service, remote).await;

        if condition.status == "True" && !remote.is_available {
            describe::introduce(server, service, remote).await;
        }

        if note(server, service, &condition).await {
            self.last = Some((seen, Instant::now(), condition.status == "True"));
        }
    }
}

/// Writes the condition unless it is the same. Returns whether it is stored.
async fn note(server: &ApiServerState, service: &ApiService, condition: &AvailableCondition) -> bool {
    let catalog = server.catalog();
    let kind = catalog.find("apiregistration.k8s.io", "v1", "apiservices");
    let entry = server.store.view().find(RESOURCE, "", &service.name).cloned();

    let Some(kind) = kind else {
        return true;
    };

    let Some(entry) = entry else {
        return true;
    };

    let Ok(old) = server.codec.tree(kind, &entry, entry.revision) else {
        return true;
    };

    let new = with_condition(&old, condition, &clock::seconds(clock::now(&server.env)));
    let is_outage = is_available(&old) && !is_available(&new);
    let is_stored = new == old || write_status(server, kind, &entry, &old, new).await;

    if is_outage && is_stored {
        server
            .metrics
            .outages
            .count(&server.registered.load_full(), &service.name, condition.reason);
    }

    is_stored
}

async fn condition(
    server: &Arc<ApiServerState>,
    service: &ApiService,
    remote: &AggregatedServer,
) -> AvailableCondition {
    if let Some(problem) = unreachable(server, remote) {
        return problem;
    }

    let path = format!("/apis/{}/{}", service.group, service.version);
    let catalog = server.catalog();

    let services = EndpointResolver {
        store: &server.store,
        codec: &server.codec,
        catalog: &catalog,
        env: &server.env,
        slices: &server.slices,
        reach: server.reach(),
    };

    let failed = |why: String| AvailableCondition::new("False", "FailedDiscoveryCheck", why);

    let addresses = match services.addresses(&remote.namespace, &remote.service, remote.port) {
        Ok(addresses) => addresses,
        Err(why) => return failed(why),
    };

    let backend = match &remote.backend {
        Ok(backend) => backend,
        Err(why) => return failed(why.clone()),
    };

    // As in upstream, one endpoint that answers is enough.
    let mut checks = Vec::new();

    for address in &addresses {
        checks.push(Box::pin(check(backend, address, &path)));
    }

    match futures::future::select_ok(checks).await {
        Ok(_) => AvailableCondition::new("True", "Passed", "all checks passed"),
        Err(why) => failed(why),
    }
}

async fn check(backend: &Arc<BackendClient>, address: &(String, u16), path: &str) -> Result<(), String> {
    let url = format!("https://{}{path}", url::authority(&address.0, address.1));
    let asked = tokio::time::timeout(CHECK_MAX, aggregated::ask(backend, address, path, "*/*")).await;

    let why = match asked {
        Ok(Ok(response)) if response.status().is_success() => return Ok(()),
        Ok(Ok(response)) => format!("bad status from {url}: {}", response.status().as_u16()),
        Ok(Err(why)) => format!("Get {}: {why}", quote(&url)),
        Err(_) => format!("Get {}: context deadline exceeded", quote(&url)),
    };

    Err(format!("failing or missing response from {url}: {why}"))
}

/// Why no server can be reached through the Service.
fn unreachable(server: &ApiServerState, remote: &AggregatedServer) -> Option<AvailableCondition> {
    let AggregatedServer {
        namespace,
        service: name,
        port,
        ..
    } = remote;

    let catalog = server.catalog();
    let view = server.store.view();

    let objects = StoredObjectView {
        codec: &server.codec,
        catalog: &catalog,
        view: &view,
    };

    let place = format!("service/{name} in {}", quote(namespace));

    let Some(service) = objects.core("services", namespace, name) else {
        return Some(AvailableCondition::new(
            "False",
            "ServiceNotFound",
            format!("{place} is not present"),
        ));
    };

    if !matches!(tree::str_at(&service, "spec.type"), "" | "ClusterIP") {
        return None;
    }

    let mut ports = tree::list_at(&service, "spec.ports").iter();
    let found = ports.find(|own| tree::int_at(own, "port") == Some(*port));

    let Some(found) = found else {
        let text = format!("{place} is not listening on port {port}");
        return Some(AvailableCondition::new("False", "ServicePortError", text));
    };

    let port_name = tree::str_at(found, "name");

    let Some(ready) = ready_endpoints(&objects, &server.slices, &service, port_name) else {
        let text = format!("cannot find endpointslices for {place}");
        return Some(AvailableCondition::new("False", "EndpointsNotFound", text));
    };

    let text = format!(
        "endpointslices for {place} have no addresses with port name {}",
        quote(port_name)
    );

    ready
        .is_empty()
        .then(|| AvailableCondition::new("False", "MissingEndpoints", text))
}
