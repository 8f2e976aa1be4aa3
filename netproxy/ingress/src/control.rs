//! The ingress controller. `ingresses`, `gateways` and `routes` compute a `plan` for one object from the cached objects in a
//! `context`, and `write` executes it. `planner` selects the plans that a change affects, and `withdrawal` takes back the
//! status of an object that is no longer served.
//!
//! A key of the work queue has the namespace of its object, by which the keys take turns. Its name is the object's kind and key.

mod admissions;
mod annotations;
mod attach;
mod backend_tls;
mod budget;
mod claims;
mod context;
mod features;
mod fields;
mod gateways;
mod ingresses;
mod listener_sets;
mod listeners;
pub(crate) mod meaning;
mod plan;
mod planner;
mod protocols;
mod routes;
mod settings;
mod shared_hosts;
mod shares;
pub(crate) mod traits;
mod withdrawal;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use controller_runtime::events::EventApi;
use controller_runtime::{
    Action, Cache, Client, EventRecorder, EventType, ObjectKey, ObjectMetadata, ObjectPath, ObjectReference,
    PatchKind, Reconcile, ResourceType, WatchSource, WorkQueue, failure,
};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use json_tree::{Value, json};
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::shares::FairSemaphore;
use netproxy::views::{CacheGroup, NAMESPACES, SERVICES, UntypedObject, items};
use tasks::retry;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::config::{CompiledConfig, SOURCE};
pub(crate) use admissions::admissions;
pub(crate) use claims::wildcard;
use context::GATEWAY_GROUP;
pub(crate) use context::{CachedObject, PlanInputKind};
pub(crate) use ingresses::IngressPath;
pub use ingresses::foreign_because;
use plan::CLASS;
pub use plan::CONTROLLER;
#[cfg(test)]
pub(crate) use plan::name_of;
pub(crate) use planner::{IngressPlanner, ObjectPlan};
use withdrawal::WithdrawalCause;
pub use withdrawal::{NO_LONGER_SERVED, NOT_SERVED_SINCE, STATUS_MANAGER};
pub use write::ConfigState;
use write::PlanWriter;

const DEFINITIONS: ResourceType = ResourceType::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);

const COMPONENT: &str = "ingress-controller";
const WORKERS: usize = 4;
/// How often an object that does not fit beside the others of its namespace is planned again.
const CROWDED_RETRY: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(2);
/// A policy of the cluster may refuse a write for good, and each attempt lists all Ingresses.
const WITHDRAWAL_RETRY_MAX: Duration = Duration::from_secs(300);

/// The IngressClass of Kontiki. It is not marked as the default, which would take Ingresses from an installed controller.
pub fn ingress_class() -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": CLASS}, "spec": {"controller": CONTROLLER}})
}

/// Runs the controller until `stop`. It must run only once in a cluster.
pub fn control(client: Client, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(
        stop.clone()
            .run_until_cancelled_owned(run(client, stop))
            .map(drop),
    )
}

/// Deletes the entrances and the IngressClass, so that another controller can have their ports. The objects that were served
/// lose their addresses. Their events are written until `stop`.
pub async fn remove(client: Client, stop: CancellationToken) {
    retry::until_ok(
        retry::every(RETRY),
        || remove_class_of_k3s(&client),
        |error| tracing::debug!(%error, "failed to delete the IngressClass of k3s, retrying"),
    )
    .await;

    for (resource, name) in [
        (NAMESPACES, INGRESS_NAMESPACE),
        (PlanInputKind::IngressClass.resource(), CLASS),
    ] {
        let delete = || write::delete(&client, &resource, name);

        retry::until_ok(retry::every(RETRY), delete, |error| {
            tracing::debug!(%error, name, "failed to delete an object of the ingress controller, retrying");
        })
        .await;
    }

    let recorder = EventRecorder::start(client.clone(), COMPONENT, EventApi::Count, stop);
    let withdraw = || withdrawal::withdraw_all(&client, &recorder);

    retry::until_ok(retry::doubling(RETRY, WITHDRAWAL_RETRY_MAX), withdraw, |error| {
        tracing::warn!(%error, "failed to remove the addresses of Ingresses and Gateways, retrying");
    })
    .await;
}

/// The chart of Traefik refuses to install while another class has the name of its own, which the setting `k3s-classes` gives us.
async fn remove_class_of_k3s(client: &Client) -> Result<(), kube::Error> {
    let resource = PlanInputKind::IngressClass.resource();
    let name = ingresses::TRAEFIK;

    match client.get::<UntypedObject>(&resource, "", name).await {
        Ok(class) if class.spec["controller"] == plan::CONTROLLER => {
            write::delete(client, &resource, name).await
        }
        Err(error) if !controller_runtime::failure::is_not_found(&error) => Err(error),
        _ => Ok(()),
    }
}

/// The Ingress of a stored configuration, and its hosts that no other namespace has.
pub fn held_hosts(secret: &UntypedObject) -> Option<(ObjectKey, BTreeSet<String>)> {
    Some((
        ingress_of(&secret.metadata)?,
        claims::held(&CompiledConfig::decode(secret)?),
    ))
}

fn ingress_of(secret: &ObjectMetadata) -> Option<ObjectKey> {
    let (namespace, name) = secret
        .annotations
        .get(SOURCE)?
        .strip_prefix("Ingress/")?
        .split_once('/')?;

    Some(ObjectKey::new(namespace, name))
}

/// Waits until one of the sources has an object.
async fn first_of(client: &Client, sources: Vec<WatchSource>) {
    let mut caches = CacheGroup::new(client.clone());

    for source in sources {
        caches.follow::<UntypedObject>(source, |_| true);
    }

    caches.changed().await;
}

async fn run(client: Client, stop: CancellationToken) {
    let defined =
        WatchSource::metadata(&DEFINITIONS).fields(&format!("metadata.name=gateways.{GATEWAY_GROUP}"));

    // A cluster that does not use this controller does not pay for its caches.
    first_of(
        &client,
        vec![
            PlanInputKind::Ingress.source(),
            WatchSource::all(&SERVICES).namespace(INGRESS_NAMESPACE),
            defined.clone(),
        ],
    )
    .await;

    admissions::admit_present_guests(&client).await;
    let queue = WorkQueue::with_retry_max(RETRY * 5);
    let recorder = EventRecorder::start(client.clone(), COMPONENT, EventApi::Count, stop.clone());

    let undefined = PlanInputKind::OPTIONAL
        .map(|kind| (kind, AtomicBool::new(false)))
        .into();

    let planner = Arc::new(IngressPlanner::new(&queue));
    let semaphore = FairSemaphore::new(1, 1);

    let controller = Arc::new(IngressController {
        client: client.clone(),
        recorder,
        planner,
        semaphore,
        undefined,
        needs_config_maps: Notify::new(),
    });

    let follow = |kind: PlanInputKind| {
        controller.planner.caches[&kind].follow(client.clone(), kind.source(), stop.clone())
    };

    let shared = &*controller;
    let follow = &follow;

    let follow_optional = |kind: PlanInputKind| async move {
        shared.until_defined(kind).await;
        follow(kind).await;
    };

    let config_maps = async {
        shared.needs_config_maps.notified().await;
        follow(PlanInputKind::ConfigMap).await;
    };

    let custom = async {
        first_of(&client, vec![defined]).await;

        tokio::join!(
            join_all(PlanInputKind::CUSTOM.map(follow)),
            join_all(PlanInputKind::OPTIONAL.map(follow_optional)),
            config_maps,
            create_class(&client)
        );
    };

    let working =
        controller_runtime::controller::run(controller.clone(), queue, WORKERS, Vec::new(), stop.clone());

    tokio::join!(join_all(PlanInputKind::BUILT_IN.map(follow)), custom, working);
}

async fn create_class(client: &Client) {
    let resource = PlanInputKind::GatewayClass.resource();
    let class = json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": CLASS}, "spec": {"controllerName": CONTROLLER}});

    while client
        .create(&resource, ObjectPath::COLLECTION, &class)
        .await
        .is_err_and(|error| !failure::is_already_exists(&error))
    {
        tokio::time::sleep(RETRY).await;
    }
}

struct IngressController {
    client: Client,
    recorder: EventRecorder,
    planner: Arc<IngressPlanner>,
    /// Plans run one at a time on another thread, because their patterns and keys can take a second.
    semaphore: FairSemaphore,
    /// Whether the API is known not to serve each optional kind. Plans then do not wait for its cache.
    undefined: BTreeMap<PlanInputKind, AtomicBool>,
    /// Few clusters name CAs in ConfigMaps, so these are cached only after a plan has asked for one.
    needs_config_maps: Notify,
}

impl IngressController {
    async fn until_defined(&self, kind: PlanInputKind) {
        let resource = kind.resource();
        let mut caches = CacheGroup::new(self.client.clone());
        let name = format!("metadata.name={}.{GATEWAY_GROUP}", resource.plural);

        let definitions =
            caches.follow::<UntypedObject>(WatchSource::metadata(&DEFINITIONS).fields(&name), |_| true);

        caches.listed().await;

        while let Err(error) = self.client.list_metadata(&resource, INGRESS_NAMESPACE).await {
            self.undefined[&kind].store(failure::is_not_found(&error), SeqCst);

            tokio::select! {
                () = caches.changed() => {}
                () = tokio::time::sleep(RETRY), if definitions.count() > 0 || !failure::is_not_found(&error) => {}
            }
        }

        self.undefined[&kind].store(false, SeqCst);
    }

    /// Withdraws the status of an object that is not served. The cache lacks its managed fields, so it is read again.
    async fn withdraw(
        &self,
        kind: PlanInputKind,
        object: &UntypedObject,
        cause: WithdrawalCause<'_>,
    ) -> Result<(), kube::Error> {
        if !cause.was_compiled && !has_addresses(object) {
            return Ok(());
        }

        let ObjectMetadata {
            namespace,
            name,
            resource_version,
            ..
        } = &object.metadata;

        let whole: Value = self.client.get(&kind.resource(), namespace, name).await?;

        // A later version may have a class of Kontiki again. If it has not, its plan comes here too.
        if whole["metadata"]["resourceVersion"] != *resource_version {
            return Ok(());
        }

        withdrawal::withdraw((&self.client, &self.recorder), kind, &whole, cause).await
    }

    /// Removes [`NOT_SERVED_SINCE`] from an Ingress that Kontiki or another controller serves again.
    async fn unmark(&self, plan: &plan::ConfigPlan, ingress: &UntypedObject) -> Result<(), kube::Error> {
        let ObjectMetadata {
            namespace,
            name,
            annotations,
            ..
        } = &ingress.metadata;

        if !annotations.contains_key(NOT_SERVED_SINCE) || (plan.disowned.is_some() && !has_addresses(ingress))
        {
            return Ok(());
        }

        let version = &ingress.metadata.resource_version;

        let patch =
            json!({"metadata": {"resourceVersion": version, "annotations": {NOT_SERVED_SINCE: null}}});

        let resource = PlanInputKind::Ingress.resource();

        self.client
            .patch(
                &resource,
                ObjectPath::namespaced(namespace, name).status(),
                PatchKind::Merge,
                &patch,
            )
            .await
            .map(drop)
    }

    async fn plan(&self, queued: &ObjectKey) -> Option<ObjectPlan> {
        let turn = self
            .semaphore
            .take(&queued.namespace.as_str().into(), [0; 4].into())
            .await;

        let is_filled = |(kind, cache): (&PlanInputKind, &Cache<CachedObject>)| {
            cache.synced().now_or_never().map(|()| *kind)
        };

        let undefined = self
            .undefined
            .iter()
            .filter(|(_, is)| is.load(SeqCst))
            .map(|(kind, _)| *kind);

        let filled: Vec<PlanInputKind> = self
            .planner
            .caches
            .iter()
            .filter_map(is_filled)
            .chain(undefined)
            .collect();

        let planner = self.planner.clone();
        let queued = queued.clone();

        let planning = tasks::spawn_blocking(move || {
            let _turn = turn;
            planner.plan(&queued, &filled)
        });

        match planning.await {
            Ok(plan) => plan,
            Err(error) => std::panic::resume_unwind(error.try_into_panic().ok()?),
        }
    }
}

/// Whether the status of an Ingress or a Gateway has addresses.
fn has_addresses(UntypedObject { status, .. }: &UntypedObject) -> bool {
    [&status["loadBalancer"]["ingress"], &status["addresses"]]
        .iter()
        .any(|list| !items(list).is_empty())
}

impl Reconcile for IngressController {
    fn name(&self) -> &'static str {
        "ingress"
    }

    async fn reconcile(&self, queued: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(ObjectPlan {
            kind,
            name,
            plan,
            present,
            is_complete,
            lacks_room,
            reads_config_maps,
        }) = self.plan(queued).await
        else {
            return Ok(Action::AwaitChange);
        };

        if reads_config_maps {
            self.needs_config_maps.notify_one();
        }

        if !is_complete {
            return Ok(Action::Retry);
        }

        let source = queued.name.clone();
        let resource = kind.resource();

        let [object, entrance, config] = present
            .each_ref()
            .map(|found| found.as_deref().map(std::ops::Deref::deref));

        let writer = PlanWriter {
            client: &self.client,
            name: &name,
            source: &source,
        };

        let written = writer
            .entrance(&plan, entrance)
            .await
            .and(writer.config(&plan, config).await);

        if let Some(object) = object {
            // The namespace is missing until the first entrance is created.
            let refused = written
                .as_ref()
                .err()
                .filter(|error| !failure::is_not_found(error));

            for (reason, message) in plan
                .warnings
                .iter()
                .cloned()
                .chain(refused.map(|error| ("SyncFailed", failure::message(error))))
            {
                self.recorder.event(
                    ObjectReference::new(&resource, &object.metadata),
                    EventType::Warning,
                    reason,
                    message,
                );
            }

            if let Some(why) = &plan.disowned {
                self.withdraw(
                    kind,
                    object,
                    WithdrawalCause {
                        why,
                        was_compiled: config.is_some(),
                    },
                )
                .await?;
            }

            writer.status(&plan, &resource, object).await?;

            if kind == PlanInputKind::Ingress {
                self.unmark(&plan, object).await?;
            }
        }

        written.map(|()| {
            if lacks_room {
                Action::RequeueAfter(CROWDED_RETRY)
            } else {
                Action::AwaitChange
            }
        })
    }
}
