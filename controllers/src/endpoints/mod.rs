//! Publishes the endpoints of each Service as EndpointSlices and as an Endpoints object.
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
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use controller_runtime::{
    Action, Cache, CacheChange, Client, DeleteOptions, EventRecorder, EventType, Expectations, ObjectKey,
    ObjectMetadata, ObjectReference, ObjectView as _, Reconcile, WatchSource, WorkQueue, WritePacer, failure,
};
use futures::future::BoxFuture;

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

pub(crate) fn start(starter: &mut ControllerContext<'_>, pods: &Cache<Pod>, nodes: &Cache<Node>) {
    let sources = EndpointCaches {
        services: Cache::new(),
        pods: pods.clone(),
        nodes: nodes.clone(),
    };

    let slices = Cache::<WithText<SliceMetadata>>::new();
    let endpoints = Cache::<WithText<MetadataOnly>>::new();
    start_slices(starter, &sources, &slices);
    start_endpoints(starter, &sources, &endpoints);
    start_mirror(starter, &sources, &slices, &endpoints);
    starter.follow(&slices, WatchSource::all(&resources::ENDPOINT_SLICES));
    starter.follow(&endpoints, WatchSource::all(&resources::ENDPOINTS));
    starter.follow(&sources.services, WatchSource::all(&resources::SERVICES));
}

fn start_slices(
    starter: &mut ControllerContext<'_>,
    sources: &EndpointCaches,
    slices: &Cache<WithText<SliceMetadata>>,
) {
    let queue = WorkQueue::new();
    let pace = sources.feed(&queue);
    let touched = queue.clone();

    slices.on_change(move |change| {
        for slice in [change.old, change.new]
            .into_iter()
            .flatten()
            .filter(|slice| slices::is_managed(&slice.metadata))
        {
            if let Some(service) = slice.metadata.labels.get(SERVICE_NAME) {
                let is_copy = change.old.is_none() && slice.metadata.owner_references.is_empty();

                add(
                    &touched,
                    ObjectKey::new(slice.metadata.namespace.clone(), service.clone()),
                    is_copy,
                );
            }
        }
    });

    let cpus = Arc::<Mutex<ZoneCpus>>::default();
    let shifted = queue.clone();
    let counted = Arc::clone(&cpus);
    let services = sources.services.clone();

    sources.nodes.on_change(move |change| {
        let name = &change.latest().metadata.name;
        let new = change.new.map(Arc::as_ref);

        if counted
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .observe(name, new)
        {
            services
                .group(Service::ZONE_HINTS)
                .iter()
                .for_each(|service| shifted.add(service.metadata.key()));
        }
    });

    let client = starter.client("endpointslice-controller");
    let recorder = starter.recorder(&client, "endpoint-slice-controller");

    let controller = Arc::new(EndpointSliceController {
        writer: SliceWriter {
            client,
            written: Expectations::default(),
        },
        triggers: TriggerTimeTracker::default(),
        pace,
        reporter: SliceReporter::new(starter.metrics.clone(), recorder, slices.clone()),
        cpus,
        sources: sources.clone(),
        slices: slices.clone(),
    });

    starter.work(controller, queue, WORKERS, sources.synced_and(slices.synced()));
}

fn start_endpoints(
    starter: &mut ControllerContext<'_>,
    sources: &EndpointCaches,
    endpoints: &Cache<WithText<MetadataOnly>>,
) {
    let queue = WorkQueue::new();
    let pace = sources.feed(&queue);
    let touched = queue.clone();
    let services = sources.services.clone();

    endpoints.on_change(move |change| {
        let key = change.latest().metadata().key();
        let is_lost = change.new.is_none() && services.get(&key).is_some_and(|service| service.selects());

        if is_lost || subsets::is_managed(change.latest().metadata()) {
            let is_copy = change.old.is_none() && services.get(&key).is_none();
            add(&touched, key, is_copy);
        }
    });

    let client = starter.client("endpoint-controller");
    let recorder = starter.recorder(&client, "endpoint-controller");
    let written = Expectations::default();

    let controller = Arc::new(EndpointsController {
        client,
        triggers: TriggerTimeTracker::default(),
        pace,
        recorder,
        sources: sources.clone(),
        endpoints: endpoints.clone(),
        written,
    });

    starter.work(controller, queue, WORKERS, sources.synced_and(endpoints.synced()));
}

/// Velero restores copies of our objects, and patches each right after it has created it. If the copy were deleted at once, every
/// restore would warn of each Service. Upstream waits a second for slices, and leaves such Endpoints until it restarts.
fn add(queue: &WorkQueue, key: ObjectKey, is_copy: bool) {
    if is_copy {
        queue.add_after(key, LAG_PAUSE)
    } else {
        queue.add(key)
    }
}

fn start_mirror(
    starter: &mut ControllerContext<'_>,
    sources: &EndpointCaches,
    slices: &Cache<WithText<SliceMetadata>>,
    endpoints: &Cache<WithText<MetadataOnly>>,
) {
    let queue = WorkQueue::new();
    let changed = queue.clone();

    sources
        .services
        .on_change(move |change| changed.add(change.latest().metadata().key()));

    let changed = queue.clone();
    endpoints.on_change(move |change| changed.add(change.latest().metadata().key()));
    let touched = queue.clone();

    slices.on_change(move |change| {
        for slice in [change.old, change.new]
            .into_iter()
            .flatten()
            .filter(|slice| mirror::is_managed(&slice.metadata))
        {
            if let Some(service) = slice.metadata.labels.get(SERVICE_NAME) {
                touched.add(ObjectKey::new(slice.metadata.namespace.clone(), service.clone()));
            }
        }
    });

    let client = starter.client("endpointslicemirroring-controller");
    let recorder = starter.recorder(&client, "endpointslice-mirroring-controller");

    let controller = Arc::new(MirrorController {
        writer: SliceWriter {
            client,
            written: Expectations::default(),
        },
        recorder,
        services: sources.services.clone(),
        slices: slices.clone(),
        endpoints: endpoints.clone(),
    });

    starter.work(
        controller,
        queue,
        WORKERS,
        vec![sources.services.synced(), endpoints.synced(), slices.synced()],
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
    fn feed(&self, queue: &WorkQueue) -> Arc<WritePacer> {
        let pace = Arc::<WritePacer>::default();
        let changed = queue.clone();
        let hurried = Arc::clone(&pace);

        self.services.on_change(move |change| {
            let key = change.latest().metadata().key();
            hurried.hurry(&key);
            changed.add(key);
        });

        let touched = queue.clone();
        let services = self.services.clone();
        let hurried = Arc::clone(&pace);

        self.pods.on_change(move |change| {
            for key in services_of(change, &services) {
                if change.old.is_some_and(|old| old.ready() && old.active()) {
                    hurried.hurry(&key);
                }

                touched.add(key);
            }
        });

        let moved = queue.clone();
        let services = self.services.clone();
        let pods = self.pods.clone();

        self.nodes.on_change(move |change| {
            let zone =
                |node: Option<&Arc<Node>>| node.and_then(|node| node.metadata.labels.get(ZONE).cloned());

            if zone(change.old) != zone(change.new) {
                for pod in pods.group(&crate::views::pod::on_node(&change.latest().metadata.name)) {
                    for service in selecting(&services, &pod) {
                        moved.add(service);
                    }
                }
            }
        });

        pace
    }

    fn selected_pods(&self, service: &Service) -> Vec<Arc<Pod>> {
        self.pods
            .labelled(&service.metadata.namespace, &service.spec.selector)
    }

    fn zones(&self, pods: &[Arc<Pod>]) -> BTreeMap<String, String> {
        let zone = |name: &str| {
            Some(
                self.nodes
                    .get(&ObjectKey::new("", name))?
                    .metadata
                    .labels
                    .get(ZONE)?
                    .clone(),
            )
        };

        let names = pods.iter().map(|pod| pod.spec.node_name.clone());

        names
            .filter_map(|name| {
                zone(&name)
                    .filter(|zone| !zone.is_empty())
                    .map(|zone| (name, zone))
            })
            .collect()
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
    fn shown(pod: &Pod) -> impl PartialEq {
        let spec = &pod.spec;
        let life = (pod.ready(), pod.metadata.deleting(), pod.terminal());

        (
            pod.addresses(),
            life,
            &spec.node_name,
            &spec.hostname,
            &spec.subdomain,
            pod.labels(),
        )
    }

    if let (Some(old), Some(new)) = (change.old, change.new)
        // A new list can replace a pod with its successor in one change.
        && old.metadata.uid == new.metadata.uid
        && shown(old) == shown(new)
    {
        return Vec::new();
    }

    let endpoints = [change.old, change.new]
        .into_iter()
        .flatten()
        .filter(|pod| !pod.addresses().is_empty());

    endpoints.flat_map(|pod| selecting(services, pod)).collect()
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
    pace: Arc<WritePacer>,
    reporter: SliceReporter,
    cpus: Arc<Mutex<ZoneCpus>>,
    sources: EndpointCaches,
    slices: Cache<WithText<SliceMetadata>>,
}

impl Reconcile for EndpointSliceController {
    fn name(&self) -> &'static str {
        "endpointslice"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(service) = self.sources.services.get(key) else {
            self.writer.written.forget(key);
            self.triggers.forget(key);
            self.pace.forget(key);
            self.reporter.forget(key);
            return Ok(Action::AwaitChange);
        };

        if !service.selects() {
            self.reporter.forget(key);
            return Ok(Action::AwaitChange);
        }

        if !self
            .writer
            .written
            .satisfied(key, &self.slices, controller_runtime::clock::now())
        {
            self.reporter.synced("stale");
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        if let Some(pause) = self.pace.pause(key) {
            return Ok(Action::RequeueAfter(pause));
        }

        let pods = self.sources.selected_pods(&service);
        let slices = managed_slices(&self.slices, key, slices::is_managed);

        let view = slices::EndpointSliceView {
            service: &service,
            pods: &pods,
            zones: &self.sources.zones(&pods),
            shares: &self.shares(&service),
            slices: &slices,
            trigger: self.triggers.next(&service, &pods),
        };

        let plans = slices::plan(&view);
        self.reporter.planned(&service, &plans);
        let mut outcome = Ok(());

        for plan in &plans {
            outcome = outcome.and(self.execute(key, &plan.actions).await);
        }

        if outcome.is_err() {
            self.pace.hurry(key);
        } else if plans.iter().any(|plan| !plan.actions.is_empty()) {
            self.pace.wrote(key, pods.len());
        }

        let (result, next) = match outcome {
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

        self.reporter.synced(result);
        next
    }
}

impl EndpointSliceController {
    fn shares(&self, service: &Service) -> ZoneShares {
        if !service.wants_zone_hints() {
            return ZoneShares::new();
        }

        self.cpus.lock().unwrap_or_else(PoisonError::into_inner).shares()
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
                    .create(resource, (&key.namespace, "", ""), tree)
                    .await?
            }
            slices::EndpointSliceAction::Update { name, tree } => {
                self.client
                    .update(resource, (&key.namespace, name, ""), tree)
                    .await?
            }
            slices::EndpointSliceAction::Delete { name, uid } => {
                let answer = self
                    .client
                    .delete(resource, &key.namespace, name, &DeleteOptions::of(uid))
                    .await;

                let slice = ObjectKey::new(key.namespace.clone(), name.clone());

                self.written
                    .deleted(key, slice, uid.clone(), controller_runtime::clock::now());

                return match answer {
                    Err(error) if !failure::is_not_found(&error) => Err(error),
                    _ => Ok(()),
                };
            }
        };

        self.written
            .wrote(key, answer.metadata.position(), controller_runtime::clock::now());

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

        if !self
            .writer
            .written
            .satisfied(key, &self.slices, controller_runtime::clock::now())
        {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        // Most Services have a selector, and their Endpoints need not be parsed.
        let may_be_mirrored = service
            .as_ref()
            .is_some_and(|service| service.spec.selector.is_empty());

        let endpoints = endpoints
            .filter(|_| may_be_mirrored)
            .map(|cached| Endpoints::of(&cached));

        let plan = mirror::plan(endpoints.as_deref(), service.as_deref(), &slices);

        if let Some(endpoints) = &endpoints {
            self.record_events(endpoints, &plan);
        }

        for action in &plan.actions {
            match self.writer.execute(key, action).await {
                Err(error) if failure::is_namespace_terminating(&error) => return Ok(Action::AwaitChange),
                outcome => outcome?,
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
            let regarding = ObjectReference::new(&resources::ENDPOINTS, &endpoints.metadata);
            self.recorder.event(regarding, EventType::Warning, reason, text);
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
    pace: Arc<WritePacer>,
    recorder: EventRecorder,
    sources: EndpointCaches,
    endpoints: Cache<WithText<MetadataOnly>>,
    written: Expectations,
}

impl Reconcile for EndpointsController {
    fn name(&self) -> &'static str {
        "endpoints"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        if self.sources.services.is_unreadable(key) {
            return Ok(Action::Retry);
        }

        let current = self.endpoints.get(key);

        let Some(service) = self.sources.services.get(key) else {
            self.written.forget(key);
            self.triggers.forget(key);
            self.pace.forget(key);
            return self.remove(key, current.as_deref()).await;
        };

        if !service.selects() {
            return Ok(Action::AwaitChange);
        }

        if !self
            .written
            .satisfied(key, &self.endpoints, controller_runtime::clock::now())
        {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        if let Some(pause) = self.pace.pause(key) {
            return Ok(Action::RequeueAfter(pause));
        }

        let pods = self.sources.selected_pods(&service);
        let trigger = self.triggers.next(&service, &pods);
        let resource = &resources::ENDPOINTS;
        let current = current.map(|cached| Endpoints::of(&cached));

        let (answer, reason, what) = match subsets::plan(&service, &pods, current.as_ref(), trigger) {
            None => return Ok(Action::AwaitChange),
            Some(subsets::EndpointsAction::Create(tree)) => {
                let answer = self
                    .client
                    .create(resource, (&key.namespace, "", ""), &tree)
                    .await;

                (
                    answer,
                    "FailedToCreateEndpoint",
                    format!("Failed to create endpoint for service {key}"),
                )
            }
            Some(subsets::EndpointsAction::Update(tree)) => {
                let answer = self
                    .client
                    .update(resource, (&key.namespace, &key.name, ""), &tree)
                    .await;

                (
                    answer,
                    "FailedToUpdateEndpoint",
                    format!("Failed to update endpoint {key}"),
                )
            }
        };

        match answer.inspect_err(|_| self.pace.hurry(key)) {
            Ok(written) => {
                self.pace.wrote(key, pods.len());

                self.written
                    .wrote(key, written.metadata.position(), controller_runtime::clock::now());

                Ok(Action::AwaitChange)
            }
            Err(error) if failure::is_namespace_terminating(&error) => Ok(Action::AwaitChange),
            Err(error) if is_outdated(&error) => Ok(Action::Retry),
            Err(error) => {
                let text = format!("{what}: {}", failure::message(&error));
                let mut regarding = ObjectReference::new(resource, &service.metadata);

                if let Some(current) = &current {
                    regarding = ObjectReference::new(resource, &current.metadata);
                }

                self.recorder.event(regarding, EventType::Warning, reason, text);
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
