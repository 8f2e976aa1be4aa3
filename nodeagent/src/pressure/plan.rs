//! Decides from measurements whether the node is under pressure, and which pod is evicted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use values::quantity::{Quantity, QuantityFormat};

use crate::model::pressure::MEMORY;
use crate::model::{resources, spec};
use crate::settings::{EvictionSignal, KubeletConfiguration};

/// What is available of each signal, and the capacity.
pub type SignalObservations = BTreeMap<EvictionSignal, (u64, u64)>;

/// A threshold that demands an eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ThresholdBreach {
    pub signal: EvictionSignal,
    pub is_soft: bool,
    pub threshold: u64,
    pub available: u64,
}

#[derive(Debug, Default)]
pub struct ThresholdHistory {
    /// Since when a threshold is crossed, by its signal and whether it is soft.
    since: BTreeMap<(EvictionSignal, bool), Timestamp>,
    /// The thresholds that have demanded an eviction. Only they need the minimum reclaim.
    breached: BTreeSet<(EvictionSignal, bool)>,
    /// When a threshold of each condition was last crossed.
    last: BTreeMap<&'static str, Timestamp>,
}

impl ThresholdHistory {
    /// Returns the most urgent threshold that has been crossed for long enough.
    pub fn on_levels(
        &mut self,
        levels: &SignalObservations,
        settings: &KubeletConfiguration,
        now: Timestamp,
    ) -> Option<ThresholdBreach> {
        let before = std::mem::take(&mut self.since);
        let mut urgent = None;
        let breached = std::mem::take(&mut self.breached);

        self.last
            .retain(|_, at| now.duration_since(*at) < settings.eviction_pressure_transition_period.0);

        for (&signal, &(available, capacity)) in levels {
            for (is_soft, thresholds) in [(false, &settings.eviction_hard), (true, &settings.eviction_soft)] {
                let Some(threshold) = thresholds.get(&signal).map(|amount| amount.of(capacity)) else {
                    continue;
                };

                let since = before.get(&(signal, is_soft)).copied();

                let margin = breached
                    .get(&(signal, is_soft))
                    .and(settings.eviction_minimum_reclaim.get(&signal))
                    .map_or(0, |amount| amount.of(capacity));

                if available >= threshold.saturating_add(margin) {
                    continue;
                }

                let since = since.unwrap_or(now);
                self.since.insert((signal, is_soft), since);
                self.last.insert(names(signal).0, now);

                if !is_soft || now.duration_since(since) >= settings.eviction_soft_grace_period[&signal].0 {
                    self.breached.insert((signal, is_soft));

                    urgent.get_or_insert(ThresholdBreach {
                        signal,
                        is_soft,
                        threshold,
                        available,
                    });
                }
            }
        }

        urgent
    }

    pub fn conditions(&self) -> BTreeSet<&'static str> {
        self.last.keys().copied().collect()
    }
}

/// Whether a level is below its hard or its soft threshold.
pub fn is_short(levels: &SignalObservations, settings: &KubeletConfiguration) -> bool {
    settings
        .eviction_hard
        .iter()
        .chain(&settings.eviction_soft)
        .any(|(signal, amount)| {
            levels
                .get(signal)
                .is_some_and(|&(available, capacity)| capacity > 0 && available < amount.of(capacity))
        })
}

/// The condition of the node and the resource that a signal concerns.
pub fn names(signal: EvictionSignal) -> (&'static str, &'static str) {
    match signal {
        EvictionSignal::Memory => (MEMORY, "memory"),
        EvictionSignal::NodeSpace | EvictionSignal::ImageSpace => ("DiskPressure", "ephemeral-storage"),
        EvictionSignal::NodeInodes | EvictionSignal::ImageInodes => ("DiskPressure", "inodes"),
        EvictionSignal::Pids => ("PIDPressure", "pids"),
    }
}

/// The pod with the smallest rank is evicted: one that uses more than it requested, of the lowest priority, with the largest
/// excess.
pub fn rank(pod: &Pod, resource: &str, used: u64) -> (bool, i32, Reverse<i128>) {
    let excess = i128::from(used)
        - i128::from(resources::whole(resources::summary(pod).requests.as_ref(), resource).unwrap_or(0));

    (
        excess <= 0,
        spec::spec(pod).priority.unwrap_or(0),
        Reverse(excess),
    )
}

pub fn shown(bytes: u64) -> Quantity {
    Quantity::new(i64::try_from(bytes).unwrap_or(i64::MAX), QuantityFormat::BinarySi)
}

/// The memory that is left: on the host, and of what all pods together may use. A missing measurement does not count.
pub fn memory_left(on_host: Option<u64>, for_pods: u64, used_by_pods: Option<u64>) -> Option<u64> {
    used_by_pods
        .map(|used| for_pods.saturating_sub(used))
        .into_iter()
        .chain(on_host)
        .min()
}

/// Whether a signal concerns the disk with the images and the writable layers, and the one with volumes and logs.
pub fn disks(signal: EvictionSignal, are_separate: bool) -> (bool, bool) {
    match signal {
        EvictionSignal::Memory | EvictionSignal::Pids => (false, false),
        EvictionSignal::NodeSpace | EvictionSignal::NodeInodes => (!are_separate, true),
        EvictionSignal::ImageSpace | EvictionSignal::ImageInodes => (true, !are_separate),
    }
}

impl ThresholdBreach {
    /// The longest grace period of the evicted pod, in seconds.
    pub fn grace(&self, settings: &KubeletConfiguration) -> i64 {
        if self.is_soft {
            settings.eviction_max_pod_grace_period.into()
        } else {
            1
        }
    }

    /// The message of an evicted pod whose containers use these amounts, and the annotations of its event.
    pub fn explain(&self, pod: &Pod, containers: &[(String, u64)]) -> (String, BTreeMap<String, String>) {
        let resource = names(self.signal).1;
        let threshold = shown(self.threshold);
        let available = shown(self.available);

        let mut message = format!(
            "The node was low on resource: {resource}. Threshold quantity: {threshold}, available: {available}. "
        );

        let mut offenders = Vec::new();
        let mut amounts = Vec::new();

        for (name, used) in containers
            .iter()
            .filter(|_| matches!(resource, "memory" | "ephemeral-storage"))
        {
            let Some((_, container)) = spec::container(pod, name) else {
                continue;
            };

            let requests = container.resources.as_ref().and_then(|own| own.requests.as_ref());
            let request = resources::whole(requests, resource).unwrap_or(0);

            if *used > request {
                let used = shown(*used);
                let request = shown(request);

                message += &format!(
                    "Container {name} was using {used}, request is {request}, has larger consumption of {resource}. "
                );

                offenders.push(name.as_str());
                amounts.push(used.to_string());
            }
        }

        let annotations = [
            ("offending_containers", offenders.join(",")),
            ("offending_containers_usage", amounts.join(",")),
            ("starved_resource", resource.to_owned()),
        ];

        (
            message,
            annotations.map(|(key, value)| (key.to_owned(), value)).into(),
        )
    }
}

#[cfg(test)]
mod tests {
    use json_tree::{from_value, json};

    use super::*;

    #[test]
    fn soft_thresholds_wait_and_conditions_outlast_the_shortage() {
        let of = |amount: &str| json!({ "memory.available": amount });

        let settings = json!({
            "evictionHard": of("10"), "evictionSoft": of("20%"), "evictionSoftGracePeriod": of("30s"),
            "evictionMinimumReclaim": of("5"), "evictionPressureTransitionPeriod": "1m",
        });

        let settings: KubeletConfiguration = from_value(settings).unwrap();
        let mut history = ThresholdHistory::default();

        // Second, available of 100, the threshold that evicts, and whether the node has the condition.
        for (second, available, threshold, has_condition) in [
            (0, 20, None, false),
            (10, 19, None, true),
            (20, 9, Some(10), true),
            (30, 14, Some(10), true),
            (40, 19, Some(20), true),
            (45, 24, Some(20), true),
            (50, 25, None, true),
            (105, 20, None, false),
            // A dip that ends within the grace period needs no reclaim.
            (110, 19, None, true),
            (120, 21, None, true),
            (150, 21, None, true),
        ] {
            let breach = history.on_levels(
                &[(EvictionSignal::Memory, (available, 100))].into(),
                &settings,
                Timestamp::constant(second, 0),
            );

            assert_eq!(
                (
                    breach.map(|one| one.threshold),
                    history.conditions().contains(MEMORY)
                ),
                (threshold, has_condition),
                "{second}"
            );
        }
    }

    #[test]
    fn a_disk_is_short_below_either_threshold() {
        let settings =
            json!({"evictionHard": {"nodefs.available": "10%"}, "evictionSoft": {"nodefs.inodesFree": "30"}});

        let settings: KubeletConfiguration = from_value(settings).unwrap();
        let short = |signal, level| is_short(&[(signal, level)].into(), &settings);
        assert!(short(EvictionSignal::NodeSpace, (9, 100)) && short(EvictionSignal::NodeInodes, (29, 100)));
        assert!(!short(EvictionSignal::NodeSpace, (10, 100)) && !short(EvictionSignal::NodeInodes, (0, 0)));
        assert!(!short(EvictionSignal::ImageSpace, (0, 100)));
    }

    #[test]
    fn pods_within_their_requests_are_evicted_last() {
        let of = |priority: i32, request: &str, used| {
            let containers = json!([{ "name": "a", "resources": { "requests": { "memory": request } } }]);

            rank(
                &from_value(json!({ "spec": { "priority": priority, "containers": containers } })).unwrap(),
                "memory",
                used,
            )
        };

        assert!(
            [
                of(0, "1", 50),
                of(0, "90", 100),
                of(9, "1", 500),
                of(-9, "900", 800)
            ]
            .is_sorted()
        );
    }

    #[test]
    fn the_memory_of_all_pods_is_limited_too() {
        assert_eq!(memory_left(Some(50), 80, Some(70)), Some(10));
        assert_eq!(memory_left(Some(5), 80, Some(70)), Some(5));

        assert_eq!(
            (memory_left(Some(90), 80, None), memory_left(None, 80, None)),
            (Some(90), None)
        );
    }

    #[test]
    fn only_the_disk_that_is_short_counts() {
        assert_eq!(disks(EvictionSignal::NodeSpace, true), (false, true));
        assert_eq!(disks(EvictionSignal::ImageInodes, true), (true, false));

        assert_eq!(
            (
                disks(EvictionSignal::NodeSpace, false),
                disks(EvictionSignal::Memory, false)
            ),
            ((true, true), (false, false))
        );
    }

    #[test]
    fn an_eviction_has_a_grace_period_and_names_the_containers_above_their_requests() {
        let settings: KubeletConfiguration = from_value(json!({"evictionMaxPodGracePeriod": 20})).unwrap();

        let hard = ThresholdBreach {
            signal: EvictionSignal::Memory,
            is_soft: false,
            threshold: 2048,
            available: 1024,
        };

        assert_eq!(
            (
                hard.grace(&settings),
                ThresholdBreach {
                    is_soft: true,
                    ..hard
                }
                .grace(&settings)
            ),
            (1, 20)
        );

        let container = |name| json!({"name": name, "resources": {"requests": {"memory": "1Mi"}}});
        let pod = from_value(json!({"spec": {"containers": [container("a"), container("b")]}})).unwrap();
        let (message, annotations) = hard.explain(&pod, &[("a".into(), 1 << 20), ("b".into(), 2 << 20)]);

        let end =
            "available: 1Ki. Container b was using 2Mi, request is 1Mi, has larger consumption of memory. ";

        assert!(message.ends_with(end), "{message}");
        assert_eq!(annotations.values().collect::<Vec<_>>(), ["b", "2Mi", "memory"]);
    }
}
