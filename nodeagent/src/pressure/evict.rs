//! Measures the node periodically, sets its conditions, frees what no pod needs, and evicts one pod at a time.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};

use super::images::{self, ImageGarbageCollector};
use super::plan::{self, SignalObservations, ThresholdBreach, ThresholdHistory};
use super::storage::{self, PodStorageUsage, StorageLimitExcess, StorageMeter};
use crate::container::NODE_LABEL;
use crate::context::AgentContext;
use crate::events::EventType;
use crate::logs::cleanup;
use crate::metrics::evictions::EvictionCause;
use crate::model::failure::{PodFailure, PodFailureReason};
use crate::model::observed::RuntimePod;
use crate::model::termination::PodTermination;
use crate::model::{resources, spec};
use crate::pod_table::PodTable;
use crate::settings::EvictionSignal;
use crate::usage::cgroup::CgroupFiles;
use crate::usage::disk::{DiskUsage, file_system};
use crate::usage::machine;
use crate::volumes::datasets::{deleted, room};

/// Upstream's periods.
const CHECK_EVERY: Duration = Duration::from_secs(10);
const COLLECT_EVERY: Duration = Duration::from_mins(5);
/// Time for an evicted pod to stop before the next one is chosen.
const STOP_MAX: Duration = Duration::from_secs(30);
/// Where containerd keeps the files of sandboxes, beside the directory of its images.
const SANDBOXES: &str = "io.containerd.grpc.v1.cri/sandboxes";

type ObservedPod = (Arc<Pod>, Arc<RuntimePod>);

struct Evictor<'a> {
    context: &'a Arc<AgentContext>,
    pods: &'a PodTable,
    history: ThresholdHistory,
    images: ImageGarbageCollector,
    images_dir: Option<PathBuf>,
}

/// Runs until it is dropped.
pub async fn run(context: &Arc<AgentContext>, pods: &PodTable) {
    pods.listed().await;
    tokio::join!(watch_levels(context, pods), super::volumes::run(context, pods));
}

async fn watch_levels(context: &Arc<AgentContext>, pods: &PodTable) {
    let mut guard = Evictor {
        context,
        pods,
        history: ThresholdHistory::default(),
        images: ImageGarbageCollector::default(),
        images_dir: None,
    };

    let mut collected: Option<Instant> = None;

    loop {
        if collected.is_none_or(|at| at.elapsed() >= COLLECT_EVERY) {
            collected = Some(Instant::now());
            guard.collect_by_threshold().await;
        }

        guard.enforce_limits().await;
        guard.relieve().await;
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

impl Evictor<'_> {
    async fn collect_by_threshold(&mut self) {
        let disk = self.context.runtime.image_disk().await.ok().flatten();
        self.images_dir = disk.and_then(|disk| Some(disk.fs_id?.mountpoint.into()));

        self.images_dir
            .iter()
            .for_each(|dir| self.context.options.metrics.set_images_dir(dir));

        let settings = &self.context.options.kubelet;

        let disk = self
            .images_dir
            .as_deref()
            .and_then(file_system)
            .unwrap_or_default();

        let bytes = images::surplus(disk.capacity, disk.available, settings);
        let freed = self.collect(bytes).await;

        if let Some(message) = images::shortfall(bytes, freed) {
            self.warn("FreeDiskSpaceFailed", message);
        }
    }

    /// Returns the bytes that were freed.
    async fn collect(&mut self, bytes: u64) -> u64 {
        self.images
            .collect(self.context, self.pods, bytes)
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to remove unused images");
                0
            })
    }

    fn warn(&self, reason: &str, message: String) {
        let mut node = Node::default();
        node.metadata.name = Some(self.context.options.node_name.clone());

        self.context
            .recorder
            .node(&node, EventType::Warning, reason, message);
    }

    /// The pods end at the same time, so that many of them do not delay the next measurement of the node.
    async fn enforce_limits(&self) {
        let limited = self
            .evictable()
            .into_iter()
            .filter(|(pod, _)| storage::is_limited(pod));

        let measured = self.storage(limited.collect()).await;

        let evictions = measured.iter().filter_map(|(pod, (_, excess))| {
            let (cause, message) = excess.clone()?;
            Some(self.evict(pod, cause, (message, BTreeMap::new()), 1, None))
        });

        futures::future::join_all(evictions.collect::<Vec<_>>()).await;
    }

    /// Gives up the data of deleted volumes before the node reports pressure, or a store refuses writes, but not for a
    /// shortage of another disk.
    async fn make_room(&self) {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());

        let is_short = |path: &Path| {
            let Some(disk) = file_system(path) else {
                return false;
            };

            let space = (disk.available, disk.capacity);
            let inodes = (disk.inodes_free, disk.inodes);

            let mut levels = SignalObservations::from([
                (EvictionSignal::NodeSpace, space),
                (EvictionSignal::NodeInodes, inodes),
            ]);

            if self
                .images_dir
                .as_deref()
                .is_some_and(|images| device(images) == device(path))
            {
                levels.extend([
                    (EvictionSignal::ImageSpace, space),
                    (EvictionSignal::ImageInodes, inodes),
                ]);
            }

            disk.available < room::STORE_BYTES || plan::is_short(&levels, &self.context.options.kubelet)
        };

        if let Err(error) = deleted::make_room(self.context, "disk pressure", is_short).await {
            tracing::warn!(%error, "failed to remove the data of deleted volumes");
        }
    }

    async fn relieve(&mut self) {
        self.make_room().await;
        let Some(mut breach) = self.measure() else { return };
        let resource = plan::names(breach.signal).1;

        self.warn(
            "EvictionThresholdMet",
            format!("Attempting to reclaim {resource}"),
        );

        let (of_images, of_pods) = self.disks(breach.signal);

        if of_images || of_pods {
            self.remove_ended().await;

            if of_images {
                self.collect(u64::MAX).await;
            }

            let Some(remaining) = self.measure() else { return };
            breach = remaining;
        }

        let resource = plan::names(breach.signal).1;
        let usage = self.usage(breach.signal).await.into_iter();

        let Some((pod, _, containers)) = usage.min_by_key(|(pod, used, _)| plan::rank(pod, resource, *used))
        else {
            return;
        };

        let grace = breach.grace(&self.context.options.kubelet);
        let cause = EvictionCause::Shortage(breach.signal);

        self.evict(
            &pod,
            cause,
            breach.explain(&pod, &containers),
            grace,
            Some(Timestamp::now()),
        )
        .await;
    }

    /// See [`plan::disks`]. Unless the disks are known to be separate, they count as one.
    fn disks(&self, signal: EvictionSignal) -> (bool, bool) {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());

        let both = self
            .images_dir
            .as_deref()
            .and_then(device)
            .zip(device(&self.context.options.pods_dir));

        plan::disks(signal, both.is_some_and(|(images, pods)| images != pods))
    }

    /// What each pod that may be evicted uses of the resource of a signal, and what its containers use.
    async fn usage(&self, signal: EvictionSignal) -> Vec<(Arc<Pod>, u64, Vec<(String, u64)>)> {
        let disks = self.disks(signal);

        if disks != (false, false) {
            let amount = |size: DiskUsage| {
                if plan::names(signal).1 == "inodes" {
                    size.inodes
                } else {
                    size.bytes
                }
            };

            let sizes = self.storage(self.evictable()).await.into_iter();

            return sizes
                .map(|(pod, (usage, _))| (pod, amount(usage.on(disks)), usage.containers))
                .collect();
        }

        let cgroups = &self.context.cgroups;
        let used = |path| self.in_cgroup(path, signal).unwrap_or(0);

        let of_pod = |(pod, observed): ObservedPod| {
            let containers = observed
                .running()
                .map(|one| (one.name.clone(), used(cgroups.container(&pod, &one.id))));

            (Arc::clone(&pod), used(cgroups.pod(&pod)), containers.collect())
        };

        self.evictable().into_iter().map(of_pod).collect()
    }

    /// Updates the conditions of the node, and returns the threshold that demands an eviction.
    fn measure(&mut self) -> Option<ThresholdBreach> {
        let breach = self
            .history
            .on_levels(&self.levels(), &self.context.options.kubelet, Timestamp::now());

        let conditions = self.history.conditions();

        if conditions != self.context.node_pressure.borrow().conditions {
            tracing::warn!(?conditions, "resource pressure on the node changed");

            self.context
                .node_pressure
                .send_modify(|node_pressure| node_pressure.conditions = conditions);
        }

        breach
    }

    fn levels(&self) -> SignalObservations {
        let mut levels = SignalObservations::new();
        let facts = &self.context.facts;
        let of_pods = self.in_cgroup(self.context.cgroups.all(), EvictionSignal::Memory);
        let for_pods = facts.memory_bytes.saturating_sub(facts.reserved.memory_bytes);
        let memory = plan::memory_left(machine::available_memory(), for_pods, of_pods);
        levels.extend(memory.map(|available| (EvictionSignal::Memory, (available, facts.memory_bytes))));

        if let (Some(max), Some(used)) = machine::tasks() {
            levels.insert(EvictionSignal::Pids, (max.saturating_sub(used), max));
        }

        for (path, space, inodes) in [
            (
                Some(&self.context.options.pods_dir),
                EvictionSignal::NodeSpace,
                EvictionSignal::NodeInodes,
            ),
            (
                self.images_dir.as_ref(),
                EvictionSignal::ImageSpace,
                EvictionSignal::ImageInodes,
            ),
        ] {
            if let Some(disk) = path.and_then(|path| file_system(path)) {
                levels.extend([
                    (space, (disk.available, disk.capacity)),
                    (inodes, (disk.inodes_free, disk.inodes)),
                ]);
            }
        }

        // Some file systems have no fixed number of inodes.
        levels.retain(|_, (_, capacity)| *capacity > 0);
        levels
    }

    /// The memory or the number of tasks in a cgroup.
    fn in_cgroup(&self, path: Option<String>, signal: EvictionSignal) -> Option<u64> {
        let locate = |controller: &str| self.context.cgroups.directory(controller, path.as_ref()?);

        if signal == EvictionSignal::Pids {
            CgroupFiles(&locate).tasks()
        } else {
            Some(CgroupFiles(&locate).memory()?.working_set)
        }
    }

    fn evictable(&self) -> Vec<ObservedPod> {
        self.pods
            .active()
            .into_iter()
            .filter(|(pod, _)| !resources::is_critical(pod))
            .collect()
    }

    async fn storage(
        &self,
        pods: Vec<ObservedPod>,
    ) -> Vec<(Arc<Pod>, (PodStorageUsage, Option<StorageLimitExcess>))> {
        if pods.is_empty() {
            return Vec::new();
        }

        let context = Arc::clone(self.context);

        let written = context
            .runtime
            .written((NODE_LABEL.to_owned(), context.options.node_name.clone()))
            .await;

        let written = written.into_iter().flatten().map(|(id, usage)| {
            (
                id,
                DiskUsage {
                    bytes: usage.used_bytes.unwrap_or_default().value,
                    inodes: usage.inodes_used.unwrap_or_default().value,
                },
            )
        });

        let sandboxes = self.images_dir.as_ref().map(|dir| dir.with_file_name(SANDBOXES));

        let read = move || {
            let meter = StorageMeter {
                options: &context.options,
                written: &written.collect(),
                sandboxes: sandboxes.as_deref(),
            };

            pods.iter()
                .map(|(pod, observed)| (Arc::clone(pod), meter.read(pod, observed)))
                .collect()
        };

        tasks::spawn_blocking(read).await.unwrap_or_default()
    }

    /// Removes the containers and logs of pods that have ended.
    async fn remove_ended(&self) {
        for (pod, observed) in self.pods.observed() {
            if !spec::is_finished(&pod) || observed.running().next().is_some() {
                continue;
            }

            // What cannot be removed is tried again while the pressure lasts.
            for container in &observed.containers {
                let _ = self.context.runtime.remove_container(container.id.clone()).await;
            }

            let context = Arc::clone(self.context);

            let _ =
                tasks::spawn_blocking(move || cleanup::remove_logs(&context.options, spec::uid(&pod))).await;
        }
    }

    async fn evict(
        &self,
        pod: &Pod,
        cause: EvictionCause,
        (message, annotations): (String, BTreeMap<String, String>),
        grace: i64,
        disrupted: Option<Timestamp>,
    ) {
        tracing::warn!(
            pod = spec::full_name(pod),
            reason = message.trim(),
            "evicting pod"
        );

        self.context.options.metrics.evicted(cause);

        self.context
            .recorder
            .annotated(pod, "Evicted", message.clone(), annotations);

        let ending = PodTermination {
            why: PodFailure {
                reason: PodFailureReason::Evicted,
                message,
            },
            grace,
            disrupted,
        };

        let _ = tokio::time::timeout(
            STOP_MAX + Duration::from_secs(grace.unsigned_abs()),
            self.pods.end(spec::uid(pod), ending),
        )
        .await;
    }
}
