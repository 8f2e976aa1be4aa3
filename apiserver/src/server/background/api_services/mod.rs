//! APIServices: every server follows them, to know which group versions other servers answer for. The leader also registers
//! the group versions of this cluster ([`register`]) and finds out which other servers answer ([`availability`]).
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/apiserver`.

mod availability;
mod describe;
pub(super) mod front_proxy;
mod register;

use crate::remote::{AggregatedServer, ApiService, BackendClient, RegisteredApiServices};
use crate::state::ApiServerState;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kinds::{apiregistration, tree};
use mvcc::{Entry, Interest, Revision};
use schema::Tree;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// The name of these tasks in the count of panics.
const COMPONENT: &str = "api-services";
/// Name of APIServices in the store.
const RESOURCE: &str = "apiservices.apiregistration.k8s.io";
/// Pause before the next attempt when the store could not be watched or written.
const RETRY: Duration = Duration::from_millis(100);
/// Pause between two looks at the Service of another server.
const LOOK: Duration = Duration::from_millis(200);

/// Reads all APIServices, and starts to follow them.
pub(super) fn start(server: &Arc<ApiServerState>) {
    let mut after = panics::contain(COMPONENT, "", || load(server));
    let server = server.clone();

    tasks::spawn(panics::retrying(COMPONENT, move || {
        run(server.clone(), after.take().unwrap_or_else(|| load(&server)))
    }));
}

/// Reads the APIServices of the present view. Those that have not changed are kept.
pub(super) fn load(server: &ApiServerState) -> Revision {
    load_after(server, &server.registered.load_full())
}

fn load_after(server: &ApiServerState, known: &RegisteredApiServices) -> Revision {
    let catalog = server.catalog();
    let view = server.store.view();

    let Some(kind) = catalog.find("apiregistration.k8s.io", "v1", "apiservices") else {
        return view.revision();
    };

    let read = |entry: &Arc<Entry>| {
        let name = &entry.object.key.name;
        let place = known.services.binary_search_by(|service| service.name.cmp(name));
        let known = place.ok().map(|place| &known.services[place]);

        if let Some(known) = known.filter(|known| known.revision == entry.revision) {
            return Some(known.clone());
        }

        let object = server.codec.tree(kind, entry, entry.revision).ok()?;

        Some(Arc::new(service(
            server,
            entry,
            &object,
            known.map(|known| &**known),
        )))
    };

    let services: Vec<Arc<ApiService>> = view.list(RESOURCE, None, None).filter_map(read).collect();

    let remotes = services
        .iter()
        .filter(|service| service.remote.is_some())
        .cloned()
        .collect();

    server
        .registered
        .store(Arc::new(RegisteredApiServices { services, remotes }));

    view.revision()
}

fn service(server: &ApiServerState, entry: &Entry, object: &Tree, known: Option<&ApiService>) -> ApiService {
    let text = |path: &str| tree::str_at(object, path).to_owned();
    let number = |path: &str| tree::int_at(object, path).unwrap_or_default();
    let is_remote = tree::at(object, "spec.service").is_some();

    ApiService {
        name: entry.object.key.name.clone(),
        revision: entry.revision,
        group: text("spec.group"),
        version: text("spec.version"),
        group_priority: number("spec.groupPriorityMinimum"),
        version_priority: number("spec.versionPriority"),
        is_managed: entry
            .object
            .label(apiregistration::MANAGED)
            .is_some_and(|value| &**value == "true"),
        remote: is_remote.then(|| remote(server, object, known.and_then(|known| known.remote.as_ref()))),
    }
}

fn remote(server: &ApiServerState, object: &Tree, known: Option<&AggregatedServer>) -> AggregatedServer {
    let spec = tree::at(object, "spec").cloned().unwrap_or_default();
    let text = |path: &str| tree::str_at(&spec, path).to_owned();
    let namespace = text("service.namespace");
    let service = text("service.name");
    let known = known.filter(|known| known.spec == spec);

    let connect = || {
        let bundle = STANDARD.decode(text("caBundle")).unwrap_or_default();
        let bundle = String::from_utf8_lossy(&bundle).into_owned();
        let is_unverified = tree::bool_at(&spec, "insecureSkipTLSVerify") == Some(true);

        let client = server
            .front_proxy
            .load_full()
            .map(|front_proxy| front_proxy.identity());

        let bundle = (!is_unverified).then_some(bundle.as_str());
        BackendClient::new(bundle, format!("{service}.{namespace}.svc"), client).map(Arc::new)
    };

    AggregatedServer {
        port: tree::int_at(&spec, "service.port").unwrap_or_default(),
        backend: known.map_or_else(connect, |known| known.backend.clone()),
        described: known.map(|known| known.described.clone()).unwrap_or_default(),
        is_available: apiregistration::is_available(object),
        namespace,
        service,
        spec,
    }
}

async fn run(server: Arc<ApiServerState>, mut after: Revision) {
    let mut tended: HashMap<Arc<str>, AbortOnDropHandle<()>> = HashMap::new();
    let mut defined = server.defined.subscribe();
    let mut trusted = server.trusted.subscribe();
    let mut leadership = server.store.leadership();

    // The definitions and APIServices that are already there are looked at first.
    leadership.mark_changed();

    while !server.stopping.is_cancelled() {
        let Ok(mut watcher) = server.store.watch(Interest::Resource(RESOURCE.into()), after) else {
            tokio::time::sleep(RETRY).await;
            after = load(&server);
            continue;
        };

        let mut is_finished = true;

        loop {
            tokio::select! {
                changes = watcher.next() => if changes.is_err() { break },
                _ = defined.changed() => {}
                _ = leadership.changed() => {}
                // Open connections show the certificate of the last authority.
                _ = trusted.changed() => {
                    load_after(&server, &RegisteredApiServices::default());
                }
                () = tokio::time::sleep(RETRY), if !is_finished => {}
                () = server.stopping.cancelled() => return,
            }

            load(&server);
            tend(&server, &mut tended);

            is_finished = server.store.term().is_none()
                || server
                    .store
                    .until_rewind(register::all(&server))
                    .await
                    .unwrap_or(false);
        }

        // A store that has stopped ends every watch at once.
        tokio::time::sleep(RETRY).await;
        after = load(&server);
        leadership.mark_changed();
    }
}

/// Runs one task for each other server.
fn tend(server: &Arc<ApiServerState>, tended: &mut HashMap<Arc<str>, AbortOnDropHandle<()>>) {
    let registered = server.registered.load_full();
    tended.retain(|name, _| registered.remotes.iter().any(|service| service.name == *name));

    for service in &registered.remotes {
        let server = server.clone();
        let name = service.name.clone();
        let tending = panics::retrying(COMPONENT, move || tend_one(server.clone(), name.clone()));
        let start = || AbortOnDropHandle::new(tasks::spawn(tending));
        tended.entry(service.name.clone()).or_insert_with(start);
    }
}

/// Keeps what is known about another server up to date, until its APIService is deleted.
async fn tend_one(server: Arc<ApiServerState>, name: Arc<str>) {
    let mut checked = availability::LastCheck::default();
    let mut described = describe::LastRequest::default();

    while !server.stopping.is_cancelled() {
        let registered = server.registered.load_full();

        if let Some(service) = registered.remotes.iter().find(|service| service.name == name) {
            if server.store.term().is_some() {
                checked.refresh(&server, service).await;
            }

            described.refresh(&server, service).await;
        }

        tokio::time::sleep(LOOK).await;
    }
}
