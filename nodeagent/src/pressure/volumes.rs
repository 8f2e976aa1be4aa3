//! Measures the built-in volumes that are plain directories, which nothing limits to their size. The pods of one that exceeds
//! its size get a warning. They are evicted if it still grows while the disk is short of space.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_objects::datasets::Dataset;
use api_objects::directories::ROOT;
use api_objects::tree::str_at;
use jiff::Timestamp;
use json_tree::Value;
use k8s_openapi::api::core::v1::{Pod, Volume};

use super::plan::shown;
use crate::context::AgentContext;
use crate::events::EventType;
use crate::metrics::evictions::EvictionCause;
use crate::model::failure::{PodFailure, PodFailureReason};
use crate::model::termination::PodTermination;
use crate::model::{resources, spec};
use crate::pod_table::PodTable;
use crate::settings::EvictionSignal;
use crate::usage::disk::{self, VolumeUse};
use crate::volumes::datasets::room::{self, VolumeDiskMeter};
use crate::volumes::datasets::{self, deleted};
use crate::volumes::{claim_name, is_read_only};

/// Times between two looks for new volumes and pods: while no pod writes to a directory, and otherwise.
const PAUSE: Duration = Duration::from_secs(2);
const ROUND: Duration = Duration::from_secs(10);
/// Time between two looks at the free space while a pod writes to a directory.
const GLANCE: Duration = Duration::from_millis(250);
/// Shortest times between two measurements of a directory: on a disk that is short of space, with pods, and without.
const MEASURE_SHORT: Duration = Duration::from_secs(1);
const MEASURE_USED: Duration = Duration::from_secs(30);
const MEASURE_IDLE: Duration = Duration::from_hours(1);
/// Time after which a warning is repeated, which is before its event expires.
const WARN_EVERY: Duration = Duration::from_mins(30);

/// The namespace and the name of a claim.
type ClaimKey = (String, String);

struct Measurement {
    usage: VolumeUse,
    /// `None` if no volume names the directory.
    claim: Option<ClaimKey>,
    /// Whether the server has answered the question for the volume.
    is_known: bool,
    at: Instant,
    /// The time that counting took. A directory with many files is counted less often.
    took: Duration,
    had_writers: bool,
    warned: Option<Instant>,
}

struct VolumeUsageMonitor<'a> {
    context: &'a AgentContext,
    pods: &'a PodTable,
    measured: BTreeMap<Dataset, Measurement>,
}

/// Runs until it is dropped.
pub(super) async fn run(context: &AgentContext, pods: &PodTable) {
    let mut census = VolumeUsageMonitor {
        context,
        pods,
        measured: BTreeMap::new(),
    };

    loop {
        census.round(|| false).await;

        if !census.measured.values().any(|last| last.had_writers) || !room::is_shared(context) {
            tokio::time::sleep(PAUSE).await;
            continue;
        }

        let gauge = VolumeDiskMeter::new(context).await;
        let began = Instant::now();

        while began.elapsed() < ROUND {
            let is_short = || gauge.read().is_short();

            if is_short() {
                census.round(is_short).await;
            }

            tokio::time::sleep(GLANCE).await;
        }
    }
}

impl VolumeUsageMonitor<'_> {
    async fn round(&mut self, is_short: impl Fn() -> bool) {
        let all = datasets::list()
            .unwrap_or_default()
            .into_iter()
            .filter(|copy| copy.image.is_none());

        let directories: Vec<Dataset> = all.map(|copy| copy.place).collect();
        self.measured.retain(|place, _| directories.contains(place));

        let writers = if directories.is_empty() {
            BTreeMap::new()
        } else {
            self.writers()
        };

        for place in &directories {
            let claim = self.measured.get(place).and_then(|last| last.claim.as_ref());

            let writers = claim
                .and_then(|claim| writers.get(claim))
                .map_or(&[][..], Vec::as_slice);

            let (pause, factor) = match self.measured.get(place) {
                _ if !writers.is_empty() && is_short() => (MEASURE_SHORT, 3),
                Some(last) if !last.is_known => (MEASURE_USED, 30),
                Some(last) if writers.is_empty() && !last.had_writers => (MEASURE_IDLE, 0),
                Some(last) if !last.had_writers => (Duration::ZERO, 0),
                _ => (MEASURE_USED, 30),
            };

            if self
                .measured
                .get(place)
                .is_some_and(|last| last.at.elapsed() < pause.max(last.took * factor))
            {
                continue;
            }

            let has_grown = self.measure(place, !writers.is_empty()).await;

            let Some(excess) = self.warn(place, writers) else {
                continue;
            };

            if has_grown && !writers.is_empty() && is_short() {
                // A failure is logged with the next check for pressure.
                let _ = deleted::make_room(self.context, "disk pressure", |_| is_short()).await;

                writers
                    .iter()
                    .filter(|_| is_short())
                    .for_each(|writer| self.evict(writer, &excess));
            }
        }

        self.publish();
    }

    fn publish(&self) {
        let uses = self
            .measured
            .iter()
            .map(|(place, last)| (place.clone(), last.usage));

        self.context.options.metrics.sizes().set_volumes(uses.collect());
    }

    fn writers(&self) -> BTreeMap<ClaimKey, Vec<Arc<Pod>>> {
        let mut writers = BTreeMap::<ClaimKey, Vec<Arc<Pod>>>::new();

        for (pod, _) in self.pods.active() {
            let is_claim =
                |volume: &&Volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();

            for volume in spec::needed_volumes(&pod)
                .filter(is_claim)
                .filter(|volume| !is_read_only(volume))
            {
                let claim = (spec::namespace(&pod).to_owned(), claim_name(&pod, volume));
                writers.entry(claim).or_default().push(Arc::clone(&pod));
            }
        }

        writers
    }

    /// Returns whether the directory has grown.
    async fn measure(&mut self, place: &Dataset, had_writers: bool) -> bool {
        let path = Path::new(ROOT).join(place.files());
        let began = Instant::now();
        let count = move || disk::count(&path, u64::MAX).unwrap_or_else(|(counted, _)| counted);
        let used = tasks::spawn_blocking(count).await.unwrap_or_default();
        let took = began.elapsed();
        let answer = deleted::volume(self.context, &place.volume).await;
        let is_known = answer.is_ok();
        let last = self.measured.remove(place);

        let (size, claim) = match answer {
            Ok(volume) => volume.and_then(|volume| size_and_claim(&volume, place)).unzip(),
            Err(_) => last
                .as_ref()
                .and_then(|last| last.usage.size.zip(last.claim.clone()))
                .unzip(),
        };

        let usage = VolumeUse { used, size };
        let warned = last.as_ref().and_then(|last| last.warned);

        let measurement = Measurement {
            usage,
            claim,
            is_known,
            at: Instant::now(),
            took,
            had_writers,
            warned,
        };

        self.measured.insert(place.clone(), measurement);
        last.is_none_or(|last| used.bytes > last.usage.used.bytes)
    }

    /// Returns the description of an excess.
    fn warn(&mut self, place: &Dataset, writers: &[Arc<Pod>]) -> Option<String> {
        let last = self.measured.get_mut(place)?;
        let size = last.usage.size.filter(|size| last.usage.used.bytes > *size)?;
        let claim = &last.claim.as_ref()?.1;
        let used = shown(last.usage.used.bytes.next_multiple_of(1 << 20));

        let excess = format!(
            "The claim {claim} holds {used}, which exceeds its size of {}.",
            shown(size)
        );

        if !writers.is_empty() && last.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            last.warned = Some(Instant::now());

            let message = format!(
                "{excess} Delete files or enlarge the claim; the pod is evicted if the disk runs short."
            );

            for pod in writers {
                self.context
                    .recorder
                    .pod(pod, EventType::Warning, "VolumeSizeExceeded", message.clone());
            }
        }

        Some(excess)
    }

    /// Does not wait for the end, because another volume may grow meanwhile.
    fn evict(&self, pod: &Pod, excess: &str) {
        if resources::is_critical(pod) {
            return;
        }

        let message = format!("The node was low on disk space. {excess} ");

        tracing::warn!(
            pod = spec::full_name(pod),
            reason = message.trim(),
            "evicting pod"
        );

        self.context
            .options
            .metrics
            .evicted(EvictionCause::Shortage(EvictionSignal::NodeSpace));

        self.context
            .recorder
            .pod(pod, EventType::Warning, "Evicted", message.clone());

        let why = PodFailure {
            reason: PodFailureReason::Evicted,
            message,
        };

        let ending = self.pods.end(
            spec::uid(pod),
            PodTermination {
                why,
                grace: 1,
                disrupted: Some(Timestamp::now()),
            },
        );

        // The first poll delivers the decision.
        let _ = futures::FutureExt::now_or_never(ending);
    }
}

/// `None` if the volume names other data.
fn size_and_claim(volume: &Value, place: &Dataset) -> Option<(u64, ClaimKey)> {
    let claim = ["spec.claimRef.namespace", "spec.claimRef.name"].map(|path| str_at(volume, path).to_owned());
    (Dataset::of(volume)? == *place).then(|| (api_objects::datasets::bytes(volume), claim.into()))
}
