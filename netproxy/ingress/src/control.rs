//! The controller. `ingresses`, `gateways` and `routes` compute a `plan` for one object from the `world`, and `write` carries it
//! out. A key of the queue has the kind as its namespace, and the key of the object as its name.

mod attach;
mod gateways;
mod ingresses;
mod plan;
mod routes;
mod world;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{Caches, NAMESPACES, Object, SERVICES};
use runtime::events::Style;
use runtime::{
    Cache, Client, Key, Next, Queue, Reconcile, Recorder, Regarding, Resource, Severity, Source, failure,
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use plan::{CLASS, CONTROLLER, Plan};
use world::{Found, GATEWAY_GROUP, Kind, Readers, World};
use write::{SOURCE, Writer};

const DEFINITIONS: Resource =
    Resource::cluster("apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition");
const WORKERS: usize = 4;
const RETRY: Duration = Duration::from_secs(2);

/// The IngressClass of Kontiki. It is not marked as the default, which would take Ingresses from an installed controller.
pub fn ingress_class() -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": CLASS}, "spec": {"controller": CONTROLLER}})
}

/// Runs the controller until `stop`. It must run only once in a cluster.
pub fn control(client: Client, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(stop.clone().run_until_cancelled_owned(run(client, stop)).map(drop))
}

/// Deletes the entrances and the IngressClass, so that another controller can have their ports.
pub async fn remove(client: Client) {
    for (resource, name) in [(NAMESPACES, INGRESS_NAMESPACE), (Kind::IngressClass.resource(), CLASS)] {
        while let Err(error) = write::delete(&client, &resource, name).await {
            tracing::debug!(%error, name, "failed to delete an object of the ingress controller, retrying");
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Waits until one of the sources has an object.
async fn first_of(client: &Client, sources: Vec<Source>) {
    let mut caches = Caches::new(client.clone());
    for source in sources {
        caches.follow::<Object>(source, |_| true);
    }
    caches.changed().await;
}

async fn run(client: Client, stop: CancellationToken) {
    let defined = Source::metadata(&DEFINITIONS).fields(&format!("metadata.name=gateways.{GATEWAY_GROUP}"));
    // A cluster that does not use this controller does not pay for its caches.
    first_of(
        &client,
        vec![Kind::Ingress.source(), Source::all(&SERVICES).namespace(INGRESS_NAMESPACE), defined.clone()],
    )
    .await;
    let (queue, readers) = (Queue::with_retry_max(RETRY * 5), Arc::default());
    queue.add(queued(Kind::IngressClass, &Key::default()));
    let caches = Kind::BUILT_IN
        .into_iter()
        .chain(Kind::CUSTOM)
        .map(|kind| (kind, cache(kind, queue.clone(), Arc::clone(&readers))))
        .collect();
    let recorder = Recorder::start(client.clone(), "ingress-controller", Style::Count, stop.clone());
    let controller = Arc::new(Controller { client: client.clone(), recorder, caches, readers });
    let follow = |kind: Kind| controller.caches[&kind].follow(client.clone(), kind.source(), stop.clone());
    let custom = async {
        first_of(&client, vec![defined]).await;
        tokio::join!(join_all(Kind::CUSTOM.map(follow)), create_class(&client));
    };
    let working = runtime::shell::run(controller.clone(), queue, WORKERS, Vec::new(), stop.clone());
    tokio::join!(join_all(Kind::BUILT_IN.map(follow)), custom, working);
}

async fn create_class(client: &Client) {
    let resource = Kind::GatewayClass.resource();
    let class = json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": CLASS}, "spec": {"controllerName": CONTROLLER}});
    while client
        .create(&resource, ("", "", ""), &class)
        .await
        .is_err_and(|error| !failure::is_already_exists(&error))
    {
        tokio::time::sleep(RETRY).await;
    }
}

/// All IngressClasses have one plan, that of their entrance.
fn queued(kind: Kind, key: &Key) -> Key {
    Key::new(
        kind.resource().kind,
        if kind == Kind::IngressClass { CLASS.to_owned() } else { key.to_string() },
    )
}

/// A cache whose changes queue the plans that they concern.
fn cache(kind: Kind, queue: Queue, readers: Arc<Mutex<Readers>>) -> Cache<Found> {
    let cache = Cache::<Found>::new();
    cache.on_change(move |change| {
        for object in change.old.into_iter().chain(change.new) {
            let mut keys = readers.lock().expect("no plan panics").of(kind, object);
            keys.extend(Kind::PLANNED.contains(&kind).then(|| queued(kind, &object.metadata.key())));
            let source = object
                .metadata
                .annotations
                .get(SOURCE)
                .filter(|_| object.metadata.namespace == INGRESS_NAMESPACE);
            keys.extend(
                source.and_then(|source| source.split_once('/')).map(|(kind, key)| Key::new(kind, key)),
            );
            keys.into_iter().for_each(|key| queue.add(key));
        }
    });
    cache
}

struct Controller {
    client: Client,
    recorder: Recorder,
    caches: BTreeMap<Kind, Cache<Found>>,
    readers: Arc<Mutex<Readers>>,
}

/// An object, its entrance and its part.
type Present = [Option<Arc<Found>>; 3];

impl Controller {
    /// Returns `None` if the plan would rely on a cache that is not filled yet.
    fn plan(&self, queued: &Key, (kind, key): (Kind, &Key), name: &str) -> Option<(Plan, Present)> {
        let filled: Vec<&Kind> = self
            .caches
            .iter()
            .filter_map(|(kind, cache)| cache.synced().now_or_never().map(|()| kind))
            .collect();
        // While this lock is held, a change waits to look for its readers, and so finds this plan.
        let mut readers = self.readers.lock().expect("no plan panics");
        let world = World { caches: &self.caches, read: Default::default(), now: jiff::Timestamp::now() };
        let own = Key::new(INGRESS_NAMESPACE, name);
        let present = [world.get(kind, key), world.get(Kind::Service, &own), world.get(Kind::Part, &own)];
        let plan = match (kind, &present[0]) {
            (Kind::IngressClass, _) => Some(ingresses::entrance(&world)),
            (_, None) => None,
            (Kind::Ingress, Some(object)) => Some(ingresses::ingress(&world, object)),
            (Kind::GatewayClass, Some(object)) => Some(gateways::class(&world, object)),
            (Kind::Gateway, Some(object)) => Some(gateways::gateway(&world, object)),
            (_, Some(object)) => Some(routes::route(&world, kind, object)),
        };
        let read = world.read.into_inner();
        let is_complete = read.iter().all(|(kind, _)| filled.contains(&kind));
        readers.set(queued, if plan.is_some() { read } else { BTreeSet::new() });
        is_complete.then(|| (plan.unwrap_or_default(), present))
    }
}

impl Reconcile for Controller {
    fn name(&self) -> &'static str {
        "ingress"
    }

    async fn reconcile(&self, queued: &Key) -> Result<Next, kube::Error> {
        let Some(kind) = Kind::PLANNED.into_iter().find(|kind| kind.resource().kind == queued.namespace)
        else {
            return Ok(Next::Change);
        };
        let (namespace, name) = queued.name.split_once('/').unwrap_or(("", &queued.name));
        let (key, source, resource) = (Key::new(namespace, name), queued.to_string(), kind.resource());
        let name = plan::name_of(kind, &key);
        let Some((plan, present)) = self.plan(queued, (kind, &key), &name) else { return Ok(Next::Retry) };
        let [object, entrance, part] =
            present.each_ref().map(|found| found.as_deref().map(std::ops::Deref::deref));
        let writer = Writer { client: &self.client, name: &name, source: &source };
        let written = writer.entrance(&plan, entrance).await.and(writer.part(&plan, part).await);
        if let Some(object) = object {
            // The namespace is missing until the first entrance is created.
            let refused = written.as_ref().err().filter(|error| !failure::is_not_found(error));
            for (reason, message) in plan
                .warnings
                .iter()
                .cloned()
                .chain(refused.map(|error| ("SyncFailed", failure::message(error))))
            {
                self.recorder.event(
                    Regarding::new(&resource, &object.metadata),
                    Severity::Warning,
                    reason,
                    message,
                );
            }
            writer.status(&plan, &resource, object).await?;
        }
        written.map(|()| Next::Change)
    }
}
