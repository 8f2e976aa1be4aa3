//! Creates the objects of every cluster: system namespaces, bootstrap roles, the
//! range of Service addresses, the `kubernetes` Service with its endpoints, the
//! objects of priority and fairness. Creates missing objects and restores rules
//! and subjects that were removed from default roles and bindings. Never removes
//! or changes what users added.
//!
//! Upstream: `pkg/controlplane/controller/systemnamespaces`, `pkg/controlplane/controller/defaultservicecidr`,
//! `pkg/controlplane/controller/kubernetesservice`, `pkg/controlplane/controller/clusterauthenticationtrust`,
//! `pkg/controlplane/controller/legacytokentracking`, `pkg/registry/rbac/rest`.

use crate::handlers::admission::service_addresses;
use crate::remote::FRONT_PROXY_NAME;
use crate::resources::clock;
use crate::server::background::api_services::front_proxy;
use crate::server::background::flow_objects;
use crate::server::background::key_secrets;
use crate::server::background::objects::{AUTHENTICATION, RETRY_MS, TOKEN_TRACKING, ensure};
use crate::server::background::standalone;
use crate::state::ApiServerState;
use futures::StreamExt;
use json_tree::json;
use kinds::networking::service_cidr;
use mvcc::Revision;
use schema::Tree;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Objects created at the same time: enough to share flushes of the log, few enough not to delay requests.
const CONCURRENT_MAX: usize = 64;
/// Name of the Service of the API servers and of its endpoints.
const SERVICE: &str = "kubernetes";

/// Creates all objects: first the namespaces, then the objects in them.
pub(crate) async fn run(server: &Arc<ApiServerState>) {
    let mut first = access::bootstrap::namespaces();
    first.extend(service_range(server));
    each(server, first).await;
    let mut objects = access::bootstrap::objects();

    match &server.config.server_options.standalone {
        Some(given) => standalone::prepare(server, given, &mut objects).await,
        None if server.config.is_front_proxy => front_proxy::prepare(server).await,
        None => {}
    }

    objects.push(authentication_config(server));
    objects.push(token_tracking(server));
    objects.extend(server.config.bootstrap_objects.iter().cloned());
    objects.extend(kinds::scheduling::priorityclass::system_objects());
    objects.extend(flow_objects::shipped());

    // This waits for a quorum, so the members and the objects are current afterwards.
    let addresses = missing_addresses(server).await;

    if !leader_keeps_endpoints(server) {
        objects.extend(kubernetes_service(server));
    }

    for stage in [addresses, objects] {
        each(server, stage).await;
    }

    if !server.config.server_options.is_standalone() {
        key_secrets::label_all(server).await;
    }
}

/// Creates objects that do not depend on each other.
async fn each(server: &Arc<ApiServerState>, objects: Vec<Tree>) {
    let creating = futures::stream::iter(objects);

    creating
        .for_each_concurrent(CONCURRENT_MAX, |object| ensure(server, object))
        .await;
}

/// The state of the endpoints of the API servers at their last update. If it is the same at the next call, there is nothing to
/// do.
#[derive(Debug, PartialEq, Eq)]
pub struct PublishedEndpoints {
    advertised: Vec<IpAddr>,
    revisions: [Option<Revision>; 3],
}

impl PublishedEndpoints {
    fn now(server: &ApiServerState) -> Self {
        let view = server.store.view();

        let stored = |resource: &str| {
            view.find(resource, "default", SERVICE)
                .map(|entry| entry.revision)
        };

        Self {
            advertised: (server.config.advertised)(),
            revisions: ["services", "endpoints", "endpointslices.discovery.k8s.io"].map(stored),
        }
    }
}

/// Updates the endpoints of the API servers, unless nothing has changed since `seen`.
pub(crate) async fn advertise(server: &Arc<ApiServerState>, seen: &mut Option<PublishedEndpoints>) {
    let now = PublishedEndpoints::now(server);

    if seen.as_ref() == Some(&now) {
        return;
    }

    for object in kubernetes_service(server) {
        ensure(server, object).await;
    }

    // The state before the update is kept, so writes in the meantime are noticed by the next call.
    *seen = Some(now);
}

/// Whether the `kubernetes` Service exists with its endpoints, in a cluster whose leader keeps them up to date. A server that
/// starts does not know which of the others respond, and they may be promoted while it writes.
fn leader_keeps_endpoints(server: &ApiServerState) -> bool {
    let exist = PublishedEndpoints::now(server)
        .revisions
        .iter()
        .all(Option::is_some);

    exist && server.store.members().len() > 1
}

/// The IPAddress objects that Services of an older data directory lack.
async fn missing_addresses(server: &ApiServerState) -> Vec<Tree> {
    while !server.stopping.is_cancelled() {
        match server.store.linearizable().await {
            Ok(view) => return service_addresses::missing(&server.catalog(), &server.codec, &view),
            Err(_) => tokio::time::sleep(Duration::from_millis(RETRY_MS)).await,
        }
    }

    Vec::new()
}

/// The default ServiceCIDR.
fn service_range(server: &ApiServerState) -> Option<Tree> {
    let ranges = &server.config.service_cidrs;

    let cidrs: Vec<String> = ranges
        .iter()
        .map(|(base, length)| format!("{base}/{length}"))
        .collect();

    (!cidrs.is_empty()).then(|| {
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": service_cidr::DEFAULT},
            "spec": {"cidrs": cidrs},
        })
    })
}

/// The ConfigMap from which aggregated API servers read whose certificates they accept.
fn authentication_config(server: &ApiServerState) -> Tree {
    let rotated = server
        .trusted
        .borrow()
        .as_ref()
        .map(|trusted| trusted.pem.clone());

    let mut data = json!({"client-ca-file": rotated.as_ref().unwrap_or(&server.config.authority_pem)});

    if let Some(given) = &server.config.server_options.standalone {
        data = json!(given.authentication);
    } else if let Some(front_proxy) = server.front_proxy.load_full() {
        let list = |name: &str| json!([name]).to_string();
        data["requestheader-allowed-names"] = json!(list(FRONT_PROXY_NAME));
        data["requestheader-client-ca-file"] = json!(front_proxy.authority_pem);
        data["requestheader-extra-headers-prefix"] = json!(list("X-Remote-Extra-"));
        data["requestheader-group-headers"] = json!(list("X-Remote-Group"));
        data["requestheader-uid-headers"] = json!(list("X-Remote-Uid"));
        data["requestheader-username-headers"] = json!(list("X-Remote-User"));
    }

    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": AUTHENTICATION, "namespace": "kube-system"},
        "data": data,
    })
}

/// The ConfigMap with the date since which the use of tokens in Secrets is recorded.
fn token_tracking(server: &ApiServerState) -> Tree {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": TOKEN_TRACKING, "namespace": "kube-system"},
        "data": {"since": clock::now(&server.env).strftime("%Y-%m-%d").to_string()},
    })
}

/// The `kubernetes` Service with its Endpoints and its EndpointSlice.
fn kubernetes_service(server: &ApiServerState) -> Vec<Tree> {
    let config = &server.config;

    let Some(address) = config
        .service_cidrs
        .first()
        .and_then(|(base, _)| first_address(*base))
    else {
        return Vec::new();
    };

    let labels = json!({"component": "apiserver", "provider": "kubernetes"});

    let mut objects = vec![json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": SERVICE, "namespace": "default", "labels": labels},
        "spec": {
            "clusterIP": address, "clusterIPs": [address], "type": "ClusterIP", "sessionAffinity": "None",
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": config.port}],
        },
    })];

    let advertised = (config.advertised)();

    if advertised.is_empty() {
        return objects;
    }

    let mirror = "endpointslice.kubernetes.io/skip-mirror";
    let addresses: Vec<String> = advertised.iter().map(ToString::to_string).collect();
    let list: Vec<Tree> = addresses.iter().map(|ip| json!({"ip": ip})).collect();

    objects.push(json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {"name": SERVICE, "namespace": "default", "labels": {mirror: "true"}},
        "subsets": [{"addresses": list, "ports": [{"name": "https", "port": config.port, "protocol": "TCP"}]}],
    }));

    // Proxies use only the first address of an endpoint.
    let endpoints: Vec<Tree> = addresses
        .iter()
        .map(|ip| json!({"addresses": [ip], "conditions": {"ready": true}}))
        .collect();

    let family = if advertised[0].is_ipv4() { "IPv4" } else { "IPv6" };

    objects.push(json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": SERVICE, "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"}},
        "addressType": family,
        "endpoints": endpoints,
        "ports": [{"name": "https", "port": config.port, "protocol": "TCP"}],
    }));

    objects
}

/// The first usable address of a range.
fn first_address(base: IpAddr) -> Option<String> {
    Some(match base {
        IpAddr::V4(ip) => IpAddr::from(u32::from(ip).checked_add(1)?.to_be_bytes()).to_string(),
        IpAddr::V6(ip) => IpAddr::from(u128::from(ip).checked_add(1)?.to_be_bytes()).to_string(),
    })
}
