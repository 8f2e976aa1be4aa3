//! Bounds the evidence that a server writes in a period, for each class. Pure.
//!
//! The history bounds what is kept. This budget keeps one workload from displacing the others of its namespace, and a namespace
//! from shortening the history that all namespaces share.

use super::record::{EvidenceClass, EvidenceContent, EvidenceRecord, EvidenceType};
use api_objects::evidence::ContainerPeak;
use jiff::Timestamp;
use std::collections::HashMap;

const PERIOD_SECONDS: i64 = 600;
/// Eight logs of the largest size, or about ninety failures. A pod in a crash loop has two of each in a period.
const WORKLOAD_BYTES_MAX: usize = 64 << 10;
/// Up to twice as much is allowed for the first record of each workload, and for its highest usage.
const NAMESPACE_BYTES_MAX: usize = 256 << 10;
/// Beyond this, each namespace gets only [`NAMESPACE_BYTES_MIN`].
const CLUSTER_BYTES_MAX: usize = 2 << 20;
const NAMESPACE_BYTES_MIN: usize = 32 << 10;

/// The bytes of the present period. Only written records add an entry, so the limits also bound its memory.
#[derive(Default)]
pub(crate) struct EvidenceBudget {
    period: i64,
    cluster: HashMap<EvidenceClass, usize>,
    namespaces: HashMap<(EvidenceClass, String), usize>,
    workloads: HashMap<(EvidenceClass, String, String), WorkloadShare>,
}

#[derive(Default)]
struct WorkloadShare {
    bytes: usize,
    has_lost: bool,
    /// By container.
    peaks: HashMap<String, ContainerPeak>,
}

impl EvidenceBudget {
    /// Returns what to write. The first record that a workload loses in a period is replaced by a note that says so.
    pub(crate) fn admit(&mut self, record: EvidenceRecord, now: Timestamp) -> Option<EvidenceRecord> {
        let period = now.as_second().div_euclid(PERIOD_SECONDS);

        if period != self.period {
            *self = Self {
                period,
                ..Self::default()
            };
        }

        let class = record.class;
        let namespace = (class, record.namespace.clone());
        let workload = (class, record.namespace.clone(), record.workload().to_owned());

        let of_cluster = self.cluster.get(&class).copied().unwrap_or(0);
        let of_namespace = self.namespaces.get(&namespace).copied().unwrap_or(0);
        let share = self.workloads.get(&workload);

        // The reports of many equal pods must not hide the one that uses the most.
        let of_workload = match share {
            Some(share) if !share.is_exceeded_by(&record.content.peaks) => share.bytes,
            _ => 0,
        };

        let namespace_bytes_max = if of_cluster >= CLUSTER_BYTES_MAX {
            NAMESPACE_BYTES_MIN
        } else if of_workload == 0 {
            2 * NAMESPACE_BYTES_MAX
        } else {
            NAMESPACE_BYTES_MAX
        };

        if of_workload < WORKLOAD_BYTES_MAX && of_namespace < namespace_bytes_max {
            let bytes = record.bytes();
            *self.cluster.entry(class).or_default() += bytes;
            *self.namespaces.entry(namespace).or_default() += bytes;

            let share = self.workloads.entry(workload).or_default();
            share.bytes += bytes;

            for peak in &record.content.peaks {
                share.peaks.entry(peak.container.clone()).or_default().raise(peak);
            }

            return Some(record);
        }

        let share = self.workloads.get_mut(&workload)?;

        if share.has_lost {
            return None;
        }

        share.has_lost = true;
        omission(record)
    }
}

impl WorkloadShare {
    fn is_exceeded_by(&self, peaks: &[ContainerPeak]) -> bool {
        peaks.iter().any(|peak| {
            let known = self.peaks.get(&peak.container);
            known.is_none_or(|known| {
                peak.memory_bytes > known.memory_bytes || peak.milli_cores > known.milli_cores
            })
        })
    }
}

fn omission(lost: EvidenceRecord) -> Option<EvidenceRecord> {
    let things = match lost.class {
        EvidenceClass::Failure => "failures",
        EvidenceClass::Warning => "warnings",
        EvidenceClass::Log => "logs",
        EvidenceClass::Note | EvidenceClass::StopLog | EvidenceClass::Usage => return None,
    };

    let content = EvidenceContent {
        id: format!("omitted {things} at {}", lost.content.revision),
        shown_as: EvidenceType::Omitted,
        time: lost.content.time,
        revision: lost.content.revision,
        reason: "Omitted".to_owned(),
        what: format!("too many {things}; further ones are not kept for up to ten minutes"),
        ..EvidenceContent::default()
    };

    Some(EvidenceRecord {
        class: EvidenceClass::Note,
        content,
        ..lost
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG_BYTES: usize = 8 << 10;

    fn log(namespace: &str, workload: &str) -> EvidenceRecord {
        EvidenceRecord {
            class: EvidenceClass::Log,
            namespace: namespace.to_owned(),
            objects: vec!["pods/a".to_owned(), format!("jobs.batch/{workload}")],
            content: EvidenceContent {
                log: Some("x".repeat(LOG_BYTES)),
                ..EvidenceContent::default()
            },
        }
    }

    fn classes(budget: &mut EvidenceBudget, records: Vec<EvidenceRecord>) -> Vec<EvidenceClass> {
        let admitted = records
            .into_iter()
            .filter_map(|record| budget.admit(record, Timestamp::UNIX_EPOCH));

        admitted.map(|record| record.class).collect()
    }

    #[test]
    fn a_crash_loop_is_cut_with_one_note_until_the_next_period() {
        let mut budget = EvidenceBudget::default();
        let written = classes(&mut budget, vec![log("shop", "web"); 50]);

        assert_eq!(written[..8], [EvidenceClass::Log; 8]);
        assert_eq!(written[8..], [EvidenceClass::Note]);

        let later = Timestamp::from_second(PERIOD_SECONDS).unwrap();
        assert!(budget.admit(log("shop", "web"), later).is_some());
    }

    #[test]
    fn the_highest_usage_of_a_large_workload_is_kept() {
        let usage = |memory_bytes: u64| {
            let peak = ContainerPeak {
                memory_bytes,
                ..ContainerPeak::default()
            };

            EvidenceRecord {
                class: EvidenceClass::Usage,
                content: EvidenceContent {
                    peaks: vec![peak],
                    ..EvidenceContent::default()
                },
                ..log("shop", "web")
            }
        };

        let mut budget = EvidenceBudget::default();
        assert!(classes(&mut budget, vec![usage(5); 1000]).len() < 200);
        assert_eq!(classes(&mut budget, vec![usage(6); 2]), [EvidenceClass::Usage]);
    }

    #[test]
    fn noisy_workloads_and_namespaces_leave_room_for_quiet_ones() {
        let mut budget = EvidenceBudget::default();

        for workload in 0..10 {
            classes(&mut budget, vec![log("shop", &workload.to_string()); 10]);
        }

        assert_eq!(
            classes(&mut budget, vec![log("shop", "quiet")]),
            [EvidenceClass::Log]
        );

        for namespace in 0..6 {
            let flood = (0..80).map(|workload| log(&namespace.to_string(), &workload.to_string()));
            let written = classes(&mut budget, flood.collect());
            assert!(written.len() * LOG_BYTES <= 2 * NAMESPACE_BYTES_MAX);
        }

        assert!(budget.cluster[&EvidenceClass::Log] >= CLUSTER_BYTES_MAX);

        assert_eq!(
            classes(&mut budget, vec![log("quiet", "web"); 4]),
            [EvidenceClass::Log; 4]
        );
    }
}
