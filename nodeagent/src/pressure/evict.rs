//! Measures the node periodically, sets its conditions, frees what no pod needs, and evicts one pod at a time.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::images::Collector;
use super::plan::{self, Breach, History, Levels};
use super::storage::{self, Meter, shown};
use crate::container::NODE_LABEL;
use crate::events::Severity;
use crate::pod::ending::Ending;
use crate::pod::failure::{PodFailure, Reason};
use crate::pod::observed::Observed;
use crate::pod::pods::Pods;
use crate::pod::{remains, resources, spec};
use crate::settings::Signal;
use crate::shared::Shared;
use crate::usage::cgroup::Files;
use crate::usage::disk::{Size, file_system};
use crate::usage::machine;
use crate::volumes::reclaim;

/// Upstream's periods.
const CHECK_EVERY: Duration = Duration::from_secs(10);
const COLLECT_EVERY: Duration = Duration::from_mins(5);
/// Time for an evicted pod to stop before the next one is chosen.
const STOP_MAX: Duration = Duration::from_secs(30);
/// Where containerd keeps the files of sandboxes, beside the directory of its images.
const SANDBOXES: &str = "io.containerd.grpc.v1.cri/sandboxes";

type ObservedPod = (Arc<Pod>, Arc<Observed>);

struct Evictor<'a> {
    shared: &'a Arc<Shared>,
    pods: &'a Pods,
    history: History,
    images: Collector,
    images_dir: Option<PathBuf>,
}

/// Runs until it is dropped.
pub async fn run(shared: &Arc<Shared>, pods: &Pods) {
    pods.listed().await;
    let mut guard =
        Evictor { shared, pods, history: History::default(), images: Collector::default(), images_dir: None };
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
        let disk = self.shared.runtime.image_disk().await.ok().flatten();
        self.images_dir = disk.and_then(|disk| Some(disk.fs_id?.mountpoint.into()));
        let (settings, disk) = (
            &self.shared.options.kubelet,
            self.images_dir.as_deref().and_then(file_system).unwrap_or_default(),
        );
        let above = |percent: u64| {
            disk.capacity.saturating_sub(disk.available).saturating_sub(disk.capacity / 100 * percent)
        };
        let is_due = settings.image_percent_high < 100 && above(settings.image_percent_high) > 0;
        self.collect(if is_due { above(settings.image_percent_low) } else { 0 }).await;
    }

    async fn collect(&mut self, bytes: u64) {
        if let Err(error) = self.images.collect(self.shared, self.pods, bytes).await {
            tracing::warn!(%error, "failed to remove unused images");
        }
    }

    async fn enforce_limits(&self) {
        let limited = self.evictable().into_iter().filter(|(pod, _)| storage::is_limited(pod));
        for (pod, (_, excess)) in self.storage(limited.collect()).await {
            if let Some(message) = excess {
                self.evict(&pod, message, 1, None).await;
            }
        }
    }

    /// Gives up the data of deleted volumes before the node reports pressure, but not for a shortage of another disk.
    async fn make_room(&self) {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        let is_short = |path: &Path| {
            let Some(disk) = file_system(path) else { return false };
            let (space, inodes) = ((disk.available, disk.capacity), (disk.inodes_free, disk.inodes));
            let mut levels = Levels::from([(Signal::NodeSpace, space), (Signal::NodeInodes, inodes)]);
            if self.images_dir.as_deref().is_some_and(|images| device(images) == device(path)) {
                levels.extend([(Signal::ImageSpace, space), (Signal::ImageInodes, inodes)]);
            }
            plan::is_short(&levels, &self.shared.options.kubelet)
        };
        if let Err(error) = reclaim::make_room(self.shared, is_short).await {
            tracing::warn!(%error, "failed to remove the data of deleted volumes");
        }
    }

    async fn relieve(&mut self) {
        self.make_room().await;
        let is_disk = |breach: &Breach| !matches!(breach.signal, Signal::Memory | Signal::Pids);
        let mut breach = self.measure();
        if breach.as_ref().is_some_and(is_disk) {
            self.remove_ended().await;
            self.collect(u64::MAX).await;
            breach = self.measure();
        }
        let Some(breach) = breach else { return };
        let resource = plan::names(breach.signal).1;
        let usage: Vec<(Arc<Pod>, u64)> = if is_disk(&breach) {
            let sizes = self.storage(self.evictable()).await.into_iter();
            sizes
                .map(|(pod, (size, _))| (pod, if resource == "inodes" { size.inodes } else { size.bytes }))
                .collect()
        } else {
            let used = |pod: &Pod| self.in_cgroup(self.shared.cgroups.pod(pod), breach.signal).unwrap_or(0);
            self.evictable().iter().map(|(pod, _)| (Arc::clone(pod), used(pod))).collect()
        };
        let Some((pod, _)) = usage.into_iter().min_by_key(|(pod, used)| plan::rank(pod, resource, *used))
        else {
            return;
        };
        let (threshold, available) = (shown(breach.threshold), shown(breach.available));
        let message = format!(
            "The node was low on resource: {resource}. Threshold quantity: {threshold}, available: {available}. "
        );
        let grace =
            if breach.is_soft { self.shared.options.kubelet.eviction_max_pod_grace_period.into() } else { 1 };
        self.evict(&pod, message, grace, Some(Timestamp::now())).await;
    }

    /// Updates the conditions of the node, and returns the threshold that demands an eviction.
    fn measure(&mut self) -> Option<Breach> {
        let breach = self.history.on_levels(&self.levels(), &self.shared.options.kubelet, Timestamp::now());
        let conditions = self.history.conditions();
        if conditions != self.shared.node_pressure.borrow().conditions {
            tracing::warn!(?conditions, "resource pressure on the node changed");
            self.shared.node_pressure.send_modify(|node_pressure| node_pressure.conditions = conditions);
        }
        breach
    }

    fn levels(&self) -> Levels {
        let (mut levels, facts) = (Levels::new(), &self.shared.facts);
        let of_pods = self.in_cgroup(self.shared.cgroups.all(), Signal::Memory);
        let for_pods =
            of_pods.map(|used| facts.memory_bytes.saturating_sub(facts.reserved.memory_bytes + used));
        let memory = for_pods.into_iter().chain(machine::available_memory()).min();
        levels.extend(memory.map(|available| (Signal::Memory, (available, facts.memory_bytes))));
        if let (Some(max), Some(used)) = machine::tasks() {
            levels.insert(Signal::Pids, (max.saturating_sub(used), max));
        }
        for (path, space, inodes) in [
            (Some(&self.shared.options.pods_dir), Signal::NodeSpace, Signal::NodeInodes),
            (self.images_dir.as_ref(), Signal::ImageSpace, Signal::ImageInodes),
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
    fn in_cgroup(&self, path: Option<String>, signal: Signal) -> Option<u64> {
        let locate = |controller: &str| self.shared.cgroups.directory(controller, path.as_ref()?);
        if signal == Signal::Pids {
            Files(&locate).tasks()
        } else {
            Some(Files(&locate).memory()?.working_set)
        }
    }

    fn evictable(&self) -> Vec<ObservedPod> {
        self.pods.active().into_iter().filter(|(pod, _)| !resources::is_critical(pod)).collect()
    }

    async fn storage(&self, pods: Vec<ObservedPod>) -> Vec<(Arc<Pod>, (Size, Option<String>))> {
        if pods.is_empty() {
            return Vec::new();
        }
        let shared = Arc::clone(self.shared);
        let written = shared.runtime.written((NODE_LABEL.to_owned(), shared.options.node_name.clone())).await;
        let written = written.into_iter().flatten().map(|(id, usage)| {
            (
                id,
                Size {
                    bytes: usage.used_bytes.unwrap_or_default().value,
                    inodes: usage.inodes_used.unwrap_or_default().value,
                },
            )
        });
        let sandboxes = self.images_dir.as_ref().map(|dir| dir.with_file_name(SANDBOXES));
        let read = move || {
            let meter = Meter {
                options: &shared.options,
                written: &written.collect(),
                sandboxes: sandboxes.as_deref(),
            };
            pods.iter().map(|(pod, observed)| (Arc::clone(pod), meter.read(pod, observed))).collect()
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }

    /// Removes the containers and logs of pods that have ended.
    async fn remove_ended(&self) {
        for (pod, observed) in self.pods.observed() {
            if !spec::is_finished(&pod) || observed.running().next().is_some() {
                continue;
            }
            // What cannot be removed is tried again while the pressure lasts.
            for container in &observed.containers {
                let _ = self.shared.runtime.remove_container(container.id.clone()).await;
            }
            let shared = Arc::clone(self.shared);
            let _ =
                tokio::task::spawn_blocking(move || remains::remove_logs(&shared.options, spec::uid(&pod)))
                    .await;
        }
    }

    async fn evict(&self, pod: &Pod, message: String, grace: i64, disrupted: Option<Timestamp>) {
        tracing::warn!(pod = spec::full_name(pod), reason = message.trim(), "evicting pod");
        self.shared.recorder.pod(pod, Severity::Warning, "Evicted", message.clone());
        let ending = Ending { why: PodFailure { reason: Reason::Evicted, message }, grace, disrupted };
        let _ = tokio::time::timeout(
            STOP_MAX + Duration::from_secs(grace.unsigned_abs()),
            self.pods.end(spec::uid(pod), ending),
        )
        .await;
    }
}
