//! Publishes the endpoints of each Service as EndpointSlices and as an Endpoints object.
//!
//! Three controllers share the caches. Each takes the key of a Service and has a pure plan:
//!
//! - `EndpointSliceController` writes slices for the pods that a Service selects (`slices`).
//! - `EndpointsController` writes the Endpoints object for the same pods (`subsets`).
//! - `MirrorController` copies the Endpoints of a Service without a selector into slices (`mirror`).
//!
//! Upstream: `pkg/controller/endpointslice`, `pkg/controller/endpoint`, `pkg/controller/endpointslicemirroring`.

mod hints;
mod mirror;
mod ports;
mod report;
mod slices;
mod subsets;
mod trigger;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, CacheChange, Client, DeleteOptions, EventRecorder, EventType, Expectations, ObjectKey,
    ObjectMetadata, ObjectPath, ObjectReference, ObjectView as _, Reconcile, WatchSource, WorkQueue,
    WritePacer, clock, failure,
};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use self::hints::{ZoneCpus, ZoneShares};
use self::report::SliceReporter;
use self::trigger::TriggerTimeTracker;
use crate::views::service::{SERVICE_NAME, SliceMetadata, slices_of};
use crate::views::{EndpointSlice, Endpoints, MetadataOnly, Node, Pod, Service, WithText, WithTree};
use crate::{ControllerContext, resources};

/// Annotation with the time of the change that caused the last write.
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
const ZONE: &str = "topology.kubernetes.io/zone";
const WORKERS: usize = 5;
/// Pause until the next attempt if a cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);

/// The caches that the controllers share.
#[derive(Clone)]
struct EndpointCaches {
    services: Cache<Service>,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, pods: &Cache<Pod>, nodes: &Cache<Node>) {
    let caches = EndpointCaches {
        services: Cache::new(),
        pods: pods.clone(),
        nodes: nodes.clone(),
    };

    let slices = Cache::<WithText<SliceMetadata>>::new();
    let endpoints = Cache::<WithText<MetadataOnly>>::new();

    start_slices(context, &caches, &slices);
    start_endpoints(context, &caches, &endpoints);
    start_mirror(context, &caches, &slices, &endpoints);

    context.follow(&slices, WatchSource::all(&resources::ENDPOINT_SLICES));
    context.follow(&endpoints, WatchSource::all(&resources::ENDPOINTS));
    context.follow(&caches.services, WatchSource::all(&resources::SERVICES));
}

fn start_slices(
    context: &mut ControllerContext<'_>,
    caches: &EndpointCaches,
    slices: &Cache<WithText<SliceMetadata>>,
) {
    let queue = WorkQueue::new();
    let pacer = caches.queue_changes(&queue);
    let slice_queue = queue.clone();

    slices.on_change(move |change| {
        for slice in [change.old, change.new].into_iter().flatten() {
            if slices::is_managed(&slice.metadata)
                && let Some(key) = service_of(&slice.metadata)
            {
                let is_copy = change.old.is_none() && slice.metadata.owner_references.is_empty();
                enqueue(&slice_queue, key, is_copy);
            }
        }
    });

    let cpus = Arc::<Mutex<ZoneCpus>>::default();
    let node_queue = queue.clone();
    let node_cpus = Arc::clone(&cpus);
    let services = caches.services.clone();

    caches.nodes.on_change(move |change| {
        let name = &change.latest().metadata.name;
        let new = change.new.map(Arc::as_ref);

        let has_changed = node_cpus.lock().observe(name, new);

        // The hints of these Services depend on the CPUs of all zones.
        if has_changed {
            for service in services.group(Service::ZONE_HINTS) {
                node_queue.add(service.metadata.key());
            }
        }
    });

    let client = context.client("endpointslice-controller");
    let recorder = context.recorder(&client, "endpoint-slice-controller");

    let controller = Arc::new(EndpointSliceController {
        writer: SliceWriter {
            client,
            written: Expectations::default(),
        },
        triggers: TriggerTimeTracker::default(),
        pacer,
        reporter: SliceReporter::new(context.metrics.clone(), recorder, slices.clone()),
        cpus,
        caches: caches.clone(),
        slices: slices.clone(),
    });

    context.work(controller, queue, WORKERS, caches.synced_and(slices.synced()));
}

fn start_endpoints(
    context: &mut ControllerContext<'_>,
    caches: &EndpointCaches,
    endpoints: &Cache<WithText<MetadataOnly>>,
) {
    let queue = WorkQueue::new();
    let pacer = caches.queue_changes(&queue);
    let endpoints_queue = queue.clone();
    let services = caches.services.clone();

    endpoints.on_change(move |change| {
        let key = change.latest().metadata().key();
        let is_lost = change.new.is_none() && services.get(&key).is_some_and(|service| service.selects());

        if is_lost || subsets::is_managed(change.latest().metadata()) {
            let is_copy = change.old.is_none() && services.get(&key).is_none();
            enqueue(&endpoints_queue, key, is_copy);
        }
    });

    let client = context.client("endpoint-controller");
    let recorder = context.recorder(&client, "endpoint-controller");
    let written = Expectations::default();

    let controller = Arc::new(EndpointsController {
        client,
        triggers: TriggerTimeTracker::default(),
        pacer,
        recorder,
        caches: caches.clone(),
        endpoints: endpoints.clone(),
        written,
    });

    context.work(controller, queue, WORKERS, caches.synced_and(endpoints.synced()));
}

/// Velero restores copies of our objects, and patches each right after it has created it. If the copy were deleted at once, every
/// restore would warn of each Service. Upstream waits a second for slices, and leaves such Endpoints until it restarts.
fn enqueue(queue: &WorkQueue, key: ObjectKey, is_copy: bool) {
    if is_copy {
        queue.add_after(key, LAG_PAUSE)
    } else {
        queue.add(key)
    }
}

fn service_of(slice: &ObjectMetadata) -> Option<ObjectKey> {
    let name = slice.labels.get(SERVICE_NAME)?;
    Some(ObjectKey::new(slice.namespace.clone(), name.clone()))
}

fn start_mirror(
    context: &mut ControllerContext<'_>,
    caches: &EndpointCaches,
    slices: &Cache<WithText<SliceMetadata>>,
    endpoints: &Cache<WithText<MetadataOnly>>,
) {
    let queue = WorkQueue::new();
    let service_queue = queue.clone();

    caches
        .services
        .on_change(move |change| service_queue.add(change.latest().metadata().key()));

    let endpoints_queue = queue.clone();
    let services = caches.services.clone();

    endpoints.on_change(move |change| {
        let key = change.latest().metadata().key();

        // The Endpoints of a Service with a selector change with its pods, and are never mirrored.
        if services
            .get(&key)
            .is_none_or(|service| service.spec.selector.is_empty())
        {
            endpoints_queue.add(key);
        }
    });

    let slice_queue = queue.clone();

    slices.on_change(move |change| {
        for slice in [change.old, change.new].into_iter().flatten() {
            if mirror::is_managed(&slice.metadata)
                && let Some(key) = service_of(&slice.metadata)
            {
                slice_queue.add(key);
            }
        }
    });

    let client = context.client("endpointslicemirroring-controller");
    let recorder = context.recorder(&client, "endpointslice-mirroring-controller");

    let controller = Arc::new(MirrorController {
        writer: SliceWriter {
            client,
            written: Expectations::default(),
        },
        recorder,
        services: caches.services.clone(),
        slices: slices.clone(),
        endpoints: endpoints.clone(),
    });

    context.work(
        controller,
        queue,
        WORKERS,
        vec![caches.services.synced(), endpoints.synced(), slices.synced()],
    );
}

impl EndpointCaches {
    fn synced_and(&self, written: BoxFuture<'static, ()>) -> Vec<BoxFuture<'static, ()>> {
        vec![
            self.services.synced(),
            self.pods.synced(),
            self.nodes.synced(),
            written,
        ]
    }

    /// Queues the Services whose endpoints a change may affect. Returns the pace of their writes, which delays neither a change
    /// of the Service nor the loss of a ready endpoint.
    fn queue_changes(&self, queue: &WorkQueue) -> Arc<WritePacer> {
        let pacer = Arc::<WritePacer>::default();
        let service_queue = queue.clone();
        let service_pacer = Arc::clone(&pacer);

        self.services.on_change(move |change| {
            let key = change.latest().metadata().key();
            service_pacer.hurry(&key);
            service_queue.add(key);
        });

        let pod_queue = queue.clone();
        let services = self.services.clone();
        let pod_pacer = Arc::clone(&pacer);

        self.pods.on_later_change(move |change| {
            for key in services_of(change, &services) {
                if change.old.is_some_and(|old| old.ready() && old.active()) {
                    pod_pacer.hurry(&key);
                }

                pod_queue.add(key);
            }
        });

        let node_queue = queue.clone();
        let services = self.services.clone();
        let pods = self.pods.clone();

        self.nodes.on_later_change(move |change| {
            let zone =
                |node: Option<&Arc<Node>>| node.and_then(|node| node.metadata.labels.get(ZONE).cloned());

            if zone(change.old) == zone(change.new) {
                return;
            }

            let node_name = &change.latest().metadata.name;

            for pod in pods.group(&crate::views::pod::on_node(node_name)) {
                for service in selecting(&services, &pod) {
                    node_queue.add(service);
                }
            }
        });

        pacer
    }

    fn selected_pods(&self, service: &Service) -> Vec<Arc<Pod>> {
        self.pods
            .labelled(&service.metadata.namespace, &service.spec.selector)
    }

    /// The zone of each node that has one of the pods, by the name of the node.
    fn zones(&self, pods: &[Arc<Pod>]) -> BTreeMap<String, String> {
        let no_namespace = "";
        let mut zones = BTreeMap::new();

        for pod in pods {
            let node_name = pod.spec.node_name.as_str();

            if let Some(node) = self.nodes.get(&ObjectKey::new(no_namespace, node_name))
                && let Some(zone) = node.metadata.labels.get(ZONE)
                && !zone.is_empty()
            {
                zones.insert(node_name.to_owned(), zone.clone());
            }
        }

        zones
    }
}

fn selecting(services: &Cache<Service>, pod: &Pod) -> Vec<ObjectKey> {
    let selecting = services.selecting(&pod.metadata.namespace, pod.labels());

    selecting
        .iter()
        .filter(|service| service.selects())
        .map(|service| service.metadata().key())
        .collect()
}

fn services_of(change: &CacheChange<'_, Pod>, services: &Cache<Service>) -> Vec<ObjectKey> {
    if let (Some(old), Some(new)) = (change.old, change.new)
        // A new list can replace a pod with its successor in one change.
        && old.metadata.uid == new.metadata.uid
        && is_same_endpoint(old, new)
    {
        return Vec::new();
    }

    let endpoints = [change.old, change.new]
        .into_iter()
        .flatten()
        .filter(|pod| !pod.addresses().is_empty());

    endpoints.flat_map(|pod| selecting(services, pod)).collect()
}

/// Most changes of a pod concern none of the fields that an endpoint shows.
fn is_same_endpoint(old: &Pod, new: &Pod) -> bool {
    old.addresses() == new.addresses()
        && old.ready() == new.ready()
        && old.metadata.deleting() == new.metadata.deleting()
        && old.terminal() == new.terminal()
        && old.spec.node_name == new.spec.node_name
        && old.spec.hostname == new.spec.hostname
        && old.spec.subdomain == new.spec.subdomain
        && old.labels() == new.labels()
}

/// The slices of a Service that one controller manages.
fn managed_slices(
    cache: &Cache<WithText<SliceMetadata>>,
    key: &ObjectKey,
    is_managed: fn(&ObjectMetadata) -> bool,
) -> Vec<Arc<WithTree<EndpointSlice>>> {
    let all = cache.group(&slices_of(&key.namespace, &key.name));

    all.iter()
        .filter(|slice| is_managed(&slice.metadata))
        .map(|slice| Arc::new(EndpointSlice::of(slice)))
        .collect()
}

struct EndpointSliceController {
    writer: SliceWriter,
    triggers: TriggerTimeTracker,
    pacer: Arc<WritePacer>,
    reporter: SliceReporter,
    cpus: Arc<Mutex<ZoneCpus>>,
    caches: EndpointCaches,
    slices: Cache<WithText<SliceMetadata>>,
}

impl Reconcile for EndpointSliceController {
    fn name(&self) -> &'static str {
        "endpointslice"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(service) = self.caches.services.get(key) else {
            self.writer.written.forget(key);
            self.triggers.forget(key);
            self.pacer.forget(key);
            self.reporter.forget(key);
            return Ok(Action::AwaitChange);
        };

        if !service.selects() {
            self.reporter.forget(key);
            return Ok(Action::AwaitChange);
        }

        if !self.writer.written.satisfied(key, &self.slices, clock::now()) {
            self.reporter.synced("stale");
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        if let Some(pause) = self.pacer.pause(key) {
            return Ok(Action::RequeueAfter(pause));
        }

        let pods = self.caches.selected_pods(&service);
        let slices = managed_slices(&self.slices, key, slices::is_managed);

        let view = slices::EndpointSliceView {
            service: &service,
            pods: &pods,
            zones: &self.caches.zones(&pods),
            shares: &self.shares(&service),
            slices: &slices,
            trigger: self.triggers.next(&service, &pods),
        };

        let plans = slices::plan(&view);
        self.reporter.planned(&service, &plans);

        // A failure in one IP family does not stop the writes of the other. The first error is reported.
        let mut outcome = Ok(());

        for plan in &plans {
            let executed = self.execute(key, &plan.actions).await;

            if outcome.is_ok() {
                outcome = executed;
            }
        }

        if outcome.is_err() {
            self.pacer.hurry(key);
        } else if plans.iter().any(|plan| !plan.actions.is_empty()) {
            self.pacer.wrote(key, pods.len());
        }

        let (result_label, action) = match outcome {
            Ok(()) => ("success", Ok(Action::AwaitChange)),
            Err(error) if failure::is_namespace_terminating(&error) => ("success", Ok(Action::AwaitChange)),
            Err(error) if is_outdated(&error) => ("stale", Ok(Action::Retry)),
            Err(error) => {
                let text = format!(
                    "Error updating Endpoint Slices for Service {key}: {}",
                    failure::message(&error)
                );

                self.reporter
                    .event(&service, EventType::Warning, "FailedToUpdateEndpointSlices", text);

                ("error", Err(error))
            }
        };

        self.reporter.synced(result_label);
        action
    }
}

impl EndpointSliceController {
    fn shares(&self, service: &Service) -> ZoneShares {
        if !service.wants_zone_hints() {
            return ZoneShares::new();
        }

        self.cpus.lock().shares()
    }

    async fn execute(
        &self,
        key: &ObjectKey,
        actions: &[slices::EndpointSliceAction],
    ) -> Result<(), kube::Error> {
        for action in actions {
            self.writer.execute(key, action).await?;
            self.reporter.wrote(action);
        }

        Ok(())
    }
}

/// Writes slices, and records which writes the cache must contain.
struct SliceWriter {
    client: Client,
    written: Expectations,
}

impl SliceWriter {
    async fn execute(
        &self,
        key: &ObjectKey,
        action: &slices::EndpointSliceAction,
    ) -> Result<(), kube::Error> {
        let resource = &resources::ENDPOINT_SLICES;

        let answer = match action {
            slices::EndpointSliceAction::Create(tree) => {
                self.client
                    .create(resource, ObjectPath::collection_in(&key.namespace), tree)
                    .await?
            }
            slices::EndpointSliceAction::Update { name, tree } => {
                self.client
                    .update(resource, ObjectPath::namespaced(&key.namespace, name), tree)
                    .await?
            }
            slices::EndpointSliceAction::Delete { name, uid } => {
                let answer = self
                    .client
                    .delete(resource, &key.namespace, name, &DeleteOptions::of(uid))
                    .await;

                let slice = ObjectKey::new(key.namespace.clone(), name.clone());

                self.written.deleted(key, slice, uid.clone(), clock::now());

                return match answer {
                    Err(error) if !failure::is_not_found(&error) => Err(error),
                    _ => Ok(()),
                };
            }
        };

        self.written.wrote(key, answer.metadata.position(), clock::now());

        Ok(())
    }
}

struct MirrorController {
    writer: SliceWriter,
    recorder: EventRecorder,
    services: Cache<Service>,
    slices: Cache<WithText<SliceMetadata>>,
    endpoints: Cache<WithText<MetadataOnly>>,
}

impl Reconcile for MirrorController {
    fn name(&self) -> &'static str {
        "endpointslicemirroring"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        if self.endpoints.is_unreadable(key) || self.services.is_unreadable(key) {
            return Ok(Action::Retry);
        }

        let endpoints = self.endpoints.get(key);
        let service = self.services.get(key);
        let slices = managed_slices(&self.slices, key, mirror::is_managed);

        if endpoints.is_none() && slices.is_empty() {
            self.writer.written.forget(key);
            return Ok(Action::AwaitChange);
        }

        if !self.writer.written.satisfied(key, &self.slices, clock::now()) {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        // Most Services have a selector, and their Endpoints need not be parsed.
        let may_be_mirrored = service
            .as_ref()
            .is_some_and(|service| service.spec.selector.is_empty());

        let endpoints = match endpoints {
            Some(cached) if may_be_mirrored => Some(Endpoints::of(&cached)),
            _ => None,
        };

        let plan = mirror::plan(endpoints.as_deref(), service.as_deref(), &slices);

        if let Some(endpoints) = &endpoints {
            self.record_events(endpoints, &plan);
        }

        for action in &plan.actions {
            match self.writer.execute(key, action).await {
                Err(error) if failure::is_namespace_terminating(&error) => return Ok(Action::AwaitChange),
                Err(error) => return Err(error),
                Ok(()) => {}
            }
        }

        Ok(Action::AwaitChange)
    }
}

/// Whether a write has failed because a cache lags behind, as after a restore. That is no reason to warn the user.
fn is_outdated(error: &kube::Error) -> bool {
    failure::is_already_exists(error) || failure::is_conflict(error)
}

impl MirrorController {
    /// Records events about addresses that are not mirrored.
    fn record_events(&self, endpoints: &Endpoints, plan: &mirror::MirrorPlan) {
        let record = |reason, text| {
            let reference = ObjectReference::new(&resources::ENDPOINTS, &endpoints.metadata);
            self.recorder.event(reference, EventType::Warning, reason, text);
        };

        let invalid = plan.invalid;
        let skipped = plan.skipped;
        let max = mirror::ADDRESSES_MAX;

        if invalid > 0 {
            record(
                "InvalidIPAddress",
                format!("Skipped {invalid} invalid IP addresses when mirroring to EndpointSlices"),
            );
        }

        if skipped > 0 {
            let skipped = invalid + skipped;

            record(
                "TooManyAddressesToMirror",
                format!(
                    "A max of {max} addresses can be mirrored to EndpointSlices per Endpoints subset. {skipped} addresses were skipped"
                ),
            );
        }
    }
}

struct EndpointsController {
    client: Client,
    triggers: TriggerTimeTracker,
    pacer: Arc<WritePacer>,
    recorder: EventRecorder,
    caches: EndpointCaches,
    endpoints: Cache<WithText<MetadataOnly>>,
    written: Expectations,
}

impl Reconcile for EndpointsController {
    fn name(&self) -> &'static str {
        "endpoints"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        if self.caches.services.is_unreadable(key) {
            return Ok(Action::Retry);
        }

        let current = self.endpoints.get(key);

        let Some(service) = self.caches.services.get(key) else {
            self.written.forget(key);
            self.triggers.forget(key);
            self.pacer.forget(key);
            return self.remove(key, current.as_deref()).await;
        };

        if !service.selects() {
            return Ok(Action::AwaitChange);
        }

        if !self.written.satisfied(key, &self.endpoints, clock::now()) {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        if let Some(pause) = self.pacer.pause(key) {
            return Ok(Action::RequeueAfter(pause));
        }

        let pods = self.caches.selected_pods(&service);
        let trigger = self.triggers.next(&service, &pods);
        let resource = &resources::ENDPOINTS;
        let current = current.map(|cached| Endpoints::of(&cached));

        let (answer, reason, operation) = match subsets::plan(&service, &pods, current.as_ref(), trigger) {
            None => return Ok(Action::AwaitChange),
            Some(subsets::EndpointsAction::Create(tree)) => {
                let answer = self
                    .client
                    .create(resource, ObjectPath::collection_in(&key.namespace), &tree)
                    .await;

                (
                    answer,
                    "FailedToCreateEndpoint",
                    format!("Failed to create endpoint for service {key}"),
                )
            }
            Some(subsets::EndpointsAction::Update(tree)) => {
                let answer = self.client.update(resource, key.path(), &tree).await;

                (
                    answer,
                    "FailedToUpdateEndpoint",
                    format!("Failed to update endpoint {key}"),
                )
            }
        };

        // A retry must not wait for the pace of successful writes.
        if answer.is_err() {
            self.pacer.hurry(key);
        }

        match answer {
            Ok(written) => {
                self.pacer.wrote(key, pods.len());

                self.written.wrote(key, written.metadata.position(), clock::now());

                Ok(Action::AwaitChange)
            }
            Err(error) if failure::is_namespace_terminating(&error) => Ok(Action::AwaitChange),
            Err(error) if is_outdated(&error) => Ok(Action::Retry),
            Err(error) => {
                let text = format!("{operation}: {}", failure::message(&error));

                let reference = match &current {
                    Some(current) => ObjectReference::new(resource, &current.metadata),
                    None => ObjectReference::new(resource, &service.metadata),
                };

                self.recorder.event(reference, EventType::Warning, reason, text);
                Err(error)
            }
        }
    }
}

impl EndpointsController {
    /// Deletes the Endpoints object of a deleted Service.
    async fn remove(
        &self,
        key: &ObjectKey,
        current: Option<&WithText<MetadataOnly>>,
    ) -> Result<Action, kube::Error> {
        let Some(current) = current else {
            return Ok(Action::AwaitChange);
        };

        let options = DeleteOptions::of(&current.metadata.uid);

        match self
            .client
            .delete(&resources::ENDPOINTS, &key.namespace, &key.name, &options)
            .await
        {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}
