//! Fills the scheduler's snapshot from the API server, and retries the pods that a change may help.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Cache, Client, ObjectKey, ObjectView as _, ReflectedObject, ResourceType, WatchSource,
};
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::devices::rules;
use super::devices::slice::ResourceSlice;
use super::queue::ClusterEvent;
use super::storage::{self, StorageInventory};
use super::view::{Node, PodDisruptionBudget, VolumeAttachment};
use super::{Scheduler, SchedulerState};
use crate::views::taint_rule::DeviceTaintRule;
use crate::views::{MetadataOnly, Service};
use crate::volumes::plan;
use crate::{DecodedPods, resources};

/// After this time, the pods without devices no longer wait for the DeviceTaintRules.
const RULES_WAIT_MAX: Duration = Duration::from_secs(2);

/// Tasks, and futures that end when the first lists have been read.
type StartedWatches = (Vec<JoinHandle<()>>, Vec<BoxFuture<'static, ()>>);

struct SchedulerWatches<'a> {
    scheduler: &'a Arc<Scheduler>,
    client: &'a Client,
    cancel: &'a CancellationToken,
    started: StartedWatches,
}

pub(super) fn start(
    scheduler: &Arc<Scheduler>,
    pods: &DecodedPods,
    client: &Client,
    cancel: &CancellationToken,
) -> StartedWatches {
    let mut all = SchedulerWatches {
        scheduler,
        client,
        cancel,
        started: (Vec::new(), Vec::new()),
    };

    let on_pod = Arc::downgrade(scheduler);

    scheduler.pods.on_change(move |change| {
        if let Some(scheduler) = on_pod.upgrade() {
            scheduler.pod_changed(change);
        }
    });

    let nodes = Cache::<Node>::new();
    let on_node = Arc::downgrade(scheduler);

    nodes.on_change(move |change| {
        if let Some(scheduler) = on_node.upgrade() {
            scheduler.node_changed(change);
        }
    });

    // What the filters read must be known before the first pod is scheduled.
    all.put::<MetadataOnly>(&resources::NAMESPACES, |state, key, namespace| {
        let labels = namespace.map(|namespace| (*namespace.metadata.labels).clone());
        state.snapshot.set_namespace(&key.name, labels);

        state
            .pending
            .on_event(ClusterEvent::Namespace, controller_runtime::clock::now());
    });

    all.put::<PodDisruptionBudget>(&resources::BUDGETS, |state, key, budget| {
        state.snapshot.set_budget(key, budget)
    });

    all.storage(&resources::CLAIMS, ClusterEvent::Claim, |storage| {
        &mut storage.claims
    });

    all.storage(&resources::VOLUMES, ClusterEvent::Volume, |storage| {
        &mut storage.volumes
    });

    all.storage(&resources::STORAGE_CLASSES, ClusterEvent::Volume, |storage| {
        &mut storage.classes
    });

    all.put::<storage::StorageObject>(&resources::CSI_DRIVERS, |state, key, driver| {
        state.snapshot.storage.drivers.remove(&key);

        state
            .snapshot
            .storage
            .drivers
            .extend(driver.map(|driver| (key, driver)));

        // A driver says whether its capacity counts, and whether pods wait for its registration.
        state
            .pending
            .on_event(ClusterEvent::Volume, controller_runtime::clock::now());

        state
            .pending
            .on_event(ClusterEvent::Drivers, controller_runtime::clock::now());
    });

    all.storage(&resources::CSI_CAPACITIES, ClusterEvent::Volume, |storage| {
        &mut storage.capacities
    });

    all.put::<storage::StorageObject>(&resources::CSI_NODES, |state, key, object| {
        state.snapshot.storage.set_limits(key.name, object.as_deref());

        state
            .pending
            .on_event(ClusterEvent::Drivers, controller_runtime::clock::now());
    });

    all.put::<VolumeAttachment>(&resources::ATTACHMENTS, |state, key, attachment| {
        state
            .snapshot
            .storage
            .set_attachment(key.name, attachment.as_deref());

        if attachment.is_none() {
            state
                .pending
                .on_event(ClusterEvent::Drivers, controller_runtime::clock::now());
        }
    });

    all.put::<Service>(&resources::SERVICES, |state, key, service| {
        state.snapshot.set_service(
            key,
            service
                .map(|service| service.spec.selector.clone())
                .unwrap_or_default(),
        );
    });

    all.devices();
    all.groups();

    all.started.0.push(tasks::spawn(pods.follow(
        &scheduler.pods,
        client.clone(),
        cancel.clone(),
    )));

    all.started.1.push(scheduler.pods.synced());
    all.follow(&nodes, &resources::NODES);
    all.started
}

impl SchedulerWatches<'_> {
    fn follow<T: ReflectedObject + DeserializeOwned>(
        &mut self,
        cache: &Cache<T>,
        resource: &'static ResourceType,
    ) {
        let (tasks, synced) = &mut self.started;
        synced.push(cache.synced());

        let follow = cache.follow(
            self.client.clone(),
            WatchSource::all(resource),
            self.cancel.clone(),
        );

        tasks.push(tasks::spawn(follow));
    }

    /// Calls `put` with each new object of a kind, and with `None` for a deleted one.
    fn put<T: ReflectedObject + DeserializeOwned>(
        &mut self,
        resource: &'static ResourceType,
        put: impl Fn(&mut SchedulerState, ObjectKey, Option<Arc<T>>) + Send + Sync + 'static,
    ) {
        self.follow(&self.cache(put), resource);
    }

    fn cache<T: ReflectedObject>(
        &self,
        put: impl Fn(&mut SchedulerState, ObjectKey, Option<Arc<T>>) + Send + Sync + 'static,
    ) -> Cache<T> {
        let cache = Cache::<T>::new();
        let scheduler = Arc::downgrade(self.scheduler);

        cache.on_change(move |change| {
            if let Some(scheduler) = scheduler.upgrade() {
                let latest = change.latest();
                let quarantine = &scheduler.quarantine;
                let mut state = scheduler.lock();
                let new = change.new.filter(|new| !quarantine.has(new.uid())).cloned();
                quarantine.blaming(latest.uid(), latest.key(), || put(&mut state, latest.key(), new));
                drop(state);
                scheduler.claims_changed.send_replace(());
                scheduler.changed.notify_one();
            }
        });

        cache
    }

    /// PodGroups need a feature gate, so they are followed from the first pod on that names one.
    fn groups(&mut self) {
        let cache = self.cache::<storage::StorageObject>(|state, key, group| {
            let Some(group) = group else {
                return drop(state.groups.objects.remove(&key));
            };

            let uid = group.metadata.uid.clone();

            if state
                .groups
                .objects
                .insert(key.clone(), group)
                .is_none_or(|old| old.metadata.uid != uid)
            {
                state
                    .groups
                    .members(&key)
                    .for_each(|uid| state.pending.retry(uid, controller_runtime::clock::now()));
            }
        });

        let wanted = Arc::clone(&self.scheduler.has_groups);
        let cancel = self.cancel.clone();

        let follow = cache.follow(
            self.client.clone(),
            WatchSource::all(&resources::POD_GROUPS),
            cancel.clone(),
        );

        self.started.0.push(tasks::spawn(async move {
            if cancel.run_until_cancelled(wanted.notified()).await.is_some() {
                follow.await;
            }
        }));
    }

    fn taint_rules(&mut self, has_devices: Arc<Notify>) {
        let retry = |state: &mut SchedulerState| {
            state
                .pending
                .on_event(ClusterEvent::Devices, controller_runtime::clock::now())
        };

        let cache = self.cache::<DeviceTaintRule>(move |state, _, _| retry(state));

        self.scheduler.lock().snapshot.devices.rules = rules::DeviceTaintRules {
            cache: cache.clone(),
            are_unknown: true,
        };

        let scheduler = Arc::downgrade(self.scheduler);
        let known = CancellationToken::new();
        let first = known.clone().cancelled_owned();

        self.started.1.push(Box::pin(async move {
            tokio::time::timeout(RULES_WAIT_MAX, first)
                .await
                .unwrap_or_default()
        }));

        let set_known = move |are_known: bool| {
            let Some(scheduler) = scheduler.upgrade() else {
                return;
            };

            let mut state = scheduler.lock();

            if std::mem::replace(&mut state.snapshot.devices.rules.are_unknown, !are_known) && are_known {
                retry(&mut state);
                scheduler.changed.notify_one();
                known.cancel();
            }
        };

        let client = self.client.clone();
        let cancel = self.cancel.clone();

        self.started.0.push(tasks::spawn(async move {
            cancel
                .run_until_cancelled(rules::follow(cache, client, &has_devices, set_known))
                .await;
        }));
    }

    fn devices(&mut self) {
        let has_devices = Arc::new(Notify::new());
        self.taint_rules(has_devices.clone());

        self.put::<ResourceSlice>(&resources::RESOURCE_SLICES, move |state, key, slice| {
            has_devices.notify_one();
            state.snapshot.devices.set_slice(&key.name, slice);

            state
                .pending
                .on_event(ClusterEvent::Devices, controller_runtime::clock::now());
        });

        self.put::<storage::StorageObject>(&resources::DEVICE_CLASSES, |state, key, class| {
            state.snapshot.devices.classes.remove(&key);

            state
                .snapshot
                .devices
                .classes
                .extend(class.map(|class| (key, class)));

            state.snapshot.invalidate();

            state
                .pending
                .on_event(ClusterEvent::DeviceClass, controller_runtime::clock::now());
        });

        self.put::<storage::StorageObject>(&resources::RESOURCE_CLAIMS, |state, key, claim| {
            let position = claim.as_ref().map_or(0, |claim| claim.metadata.position());
            state.claims_position = state.claims_position.max(position);
            state.pending.on_claim(&key, controller_runtime::clock::now());

            if state.snapshot.devices.set_claim(key, claim) {
                state
                    .pending
                    .on_event(ClusterEvent::Devices, controller_runtime::clock::now());
            }
        });
    }

    fn storage(
        &mut self,
        resource: &'static ResourceType,
        event: ClusterEvent,
        objects: fn(
            &mut StorageInventory,
        ) -> &mut std::collections::BTreeMap<ObjectKey, Arc<storage::StorageObject>>,
    ) {
        self.put::<storage::StorageObject>(resource, move |state, key, object| {
            let known = objects(&mut state.snapshot.storage);
            let has_room = object.as_deref().and_then(storage::selected_node).is_some();

            let old = match object {
                Some(object) => known.insert(object.metadata().key(), object),
                None => known.remove(&key),
            };

            if !has_room
                && old
                    .is_some_and(|old| plan::is_waiting(&old.tree) && storage::selected_node(&old).is_some())
            {
                state
                    .pending
                    .on_event(ClusterEvent::Volume, controller_runtime::clock::now());
            }

            if event == ClusterEvent::Claim {
                state.pending.on_claim(&key, controller_runtime::clock::now());
            } else {
                state.pending.on_event(event, controller_runtime::clock::now());
            }
        });
    }
}
