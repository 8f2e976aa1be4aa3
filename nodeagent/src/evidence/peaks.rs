//! Measures the containers, and reports the usage of a pod when it is clearly higher than at its last report.
//!
//! A steady pod therefore costs a few writes after its start, and then two a day.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_objects::evidence::{ContainerPeak, ReportedEvidence};
use jiff::{SignedDuration, Timestamp};

use super::EvidenceSender;
use crate::cgroups::Cgroups;
use crate::model::spec;
use crate::pod_table::PodTable;
use crate::usage::cgroup::CgroupFiles;

const SAMPLE_EVERY: Duration = Duration::from_secs(15);
/// After this time the peaks of a pod begin anew, so that the history has them when its older records have expired.
const PERIOD: Duration = Duration::from_hours(12);
/// The use of CPU over a shorter time only shows the start of the process.
const WINDOW_MIN: SignedDuration = SignedDuration::from_secs(5);
/// A peak is reported if it exceeds the last report by this percentage and by this amount.
const MEMORY_STEP: (u64, u64) = (5, 1 << 20);
const CPU_STEP: (u64, u64) = (20, 10);

/// The CPU time of each running container in nanoseconds and when it was read, by the id of the container.
type CpuReadings = BTreeMap<String, (u64, Timestamp)>;

/// The peaks of one pod in the present period, by container.
struct PodPeaks {
    began: Instant,
    measured: BTreeMap<String, ContainerPeak>,
    reported: BTreeMap<String, ContainerPeak>,
}

#[derive(Default)]
struct PeakSampler {
    readings: CpuReadings,
    /// By uid.
    pods: BTreeMap<String, PodPeaks>,
}

/// Runs until the agent stops.
pub async fn run(cgroups: &Arc<Cgroups>, pods: &PodTable, sender: &EvidenceSender) {
    let mut sampler = PeakSampler::default();

    loop {
        tokio::time::sleep(SAMPLE_EVERY).await;

        let cgroups = Arc::clone(cgroups);
        let pods = pods.clone();
        let sender = sender.clone();
        let sampling = tasks::spawn_blocking(move || sampler.sample(&cgroups, &pods, &sender));

        sampler = sampling.await.unwrap_or_default();
    }
}

impl PeakSampler {
    /// Returns the sampler for the next time, which has only the pods and containers that still run.
    fn sample(mut self, cgroups: &Cgroups, pods: &PodTable, sender: &EvidenceSender) -> Self {
        let mut next = Self::default();

        for (pod, observed) in pods.active() {
            let uid = spec::uid(&pod);
            let known = self
                .pods
                .remove(uid)
                .filter(|peaks| peaks.began.elapsed() < PERIOD);
            let mut peaks = known.unwrap_or_else(PodPeaks::new);

            for container in observed.running() {
                let Some(path) = cgroups.container(&pod, &container.id) else {
                    continue;
                };

                let locate = |controller: &str| cgroups.directory(controller, &path);
                let files = CgroupFiles(&locate);
                let now = Timestamp::now();
                let at_start = (0, container.started.unwrap_or(container.created));
                let (cpu_before, read_at) = self.readings.get(&container.id).copied().unwrap_or(at_start);
                let window = now.duration_since(read_at);

                if window >= WINDOW_MIN
                    && let Some(memory) = files.memory()
                    && let Some(cpu) = files.cpu_time()
                {
                    next.readings.insert(container.id.clone(), (cpu, now));
                    let window_us = u64::try_from(window.as_micros()).unwrap_or(u64::MAX);

                    peaks.add(ContainerPeak {
                        container: container.name.clone(),
                        memory_bytes: memory.working_set,
                        milli_cores: cpu.saturating_sub(cpu_before) / window_us,
                    });
                }
            }

            if let Some(object) = pods.object_uid(uid)
                && let Some(report) = peaks.next_report()
            {
                sender.send(&pod, &object, ReportedEvidence::Peaks(report));
            }

            next.pods.insert(uid.to_owned(), peaks);
        }

        next
    }
}

impl PodPeaks {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            measured: BTreeMap::new(),
            reported: BTreeMap::new(),
        }
    }

    fn add(&mut self, sample: ContainerPeak) {
        let known = self.measured.entry(sample.container.clone());
        known.and_modify(|peak| peak.raise(&sample)).or_insert(sample);
    }

    fn next_report(&mut self) -> Option<Vec<ContainerPeak>> {
        let is_news = |peak: &ContainerPeak| {
            self.reported.get(&peak.container).is_none_or(|reported| {
                exceeds(peak.memory_bytes, reported.memory_bytes, MEMORY_STEP)
                    || exceeds(peak.milli_cores, reported.milli_cores, CPU_STEP)
            })
        };

        if !self.measured.values().any(is_news) {
            return None;
        }

        self.reported.clone_from(&self.measured);
        Some(self.measured.values().cloned().collect())
    }
}

fn exceeds(value: u64, reported: u64, (percent, amount): (u64, u64)) -> bool {
    value.saturating_sub(reported) > amount.max(reported / 100 * percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_is_reported_when_it_is_clearly_higher() {
        let mut peaks = PodPeaks::new();

        let reports =
            [(100, 200), (104, 100), (50, 230), (106, 0), (10, 300)].map(|(mebibytes, milli_cores)| {
                peaks.add(ContainerPeak {
                    container: "c".to_owned(),
                    memory_bytes: mebibytes << 20,
                    milli_cores,
                });

                let report = peaks.next_report()?;
                Some((report[0].memory_bytes >> 20, report[0].milli_cores))
            });

        assert_eq!(
            reports,
            [Some((100, 200)), None, None, Some((106, 230)), Some((106, 300))]
        );
    }
}
