//! Counts the nodes of each zone as they change, and decides from the counts how fast pods are evicted there.
//!
//! Upstream: `pkg/controller/nodelifecycle`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ControllerSettings;
use crate::metrics::real;
use crate::views::Node;

/// A node with this label does not count when the health of the cluster is judged.
const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";
/// A rate with a longer pause counts as zero, so that the end of each pause can be represented.
const PAUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// How fast the nodes of a zone that are not ready get the taint that evicts their pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EvictionRate {
    /// One node at a time, with this pause between two.
    Every(Duration),
    /// No further node gets the taint.
    Stopped,
    /// No node is ready. More likely this process cannot receive their reports than that all of them failed at once, so
    /// the taints are removed.
    Cancelled,
}

/// A number of nodes, and of those among them that are not ready.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct NodeCount {
    pub(super) total: usize,
    pub(super) down: usize,
}

/// The health of all zones. No method reads all nodes.
#[derive(Debug, Default)]
pub(super) struct ZoneHealth {
    settings: ControllerSettings,
    /// The zone of each node that counts, and whether the node is down.
    nodes: BTreeMap<String, (String, bool)>,
    zones: BTreeMap<String, NodeCount>,
    cluster: NodeCount,
}

impl ZoneHealth {
    pub(super) fn new(settings: ControllerSettings) -> ZoneHealth {
        ZoneHealth {
            settings,
            ..ZoneHealth::default()
        }
    }

    /// Records the state of a node, or its deletion. Returns whether the pace of a zone has changed.
    pub(super) fn observe(&mut self, name: &str, node: Option<&Node>) -> bool {
        let counted = node.filter(|node| !node.metadata.labels.contains_key(EXCLUDED));
        let new = counted.map(|node| (zone(node), !node.is_ready()));

        if self.nodes.get(name) == new.as_ref() {
            return false;
        }

        let old = self.nodes.remove(name);

        let paces =
            |zones: &ZoneHealth| [&old, &new].map(|side| side.as_ref().map(|(zone, _)| zones.pace(zone)));

        let before = paces(self);

        if let Some((zone, is_down)) = &old {
            for count in [self.zones.entry(zone.clone()).or_default(), &mut self.cluster] {
                count.total -= 1;
                count.down -= usize::from(*is_down);
            }

            if self.zones[zone].total == 0 {
                self.zones.remove(zone);
            }
        }

        if let Some((zone, is_down)) = &new {
            for count in [self.zones.entry(zone.clone()).or_default(), &mut self.cluster] {
                count.total += 1;
                count.down += usize::from(*is_down);
            }

            self.nodes.insert(name.to_owned(), (zone.clone(), *is_down));
        }

        before != paces(self)
    }

    pub(super) fn pace(&self, zone: &str) -> EvictionRate {
        if self.cluster.down > 0 && self.cluster.down == self.cluster.total {
            return EvictionRate::Cancelled;
        }

        let settings = &self.settings;
        let NodeCount { total, down } = self.zones.get(zone).copied().unwrap_or_default();

        let is_disrupted =
            down > 2 && down < total && real(down) / real(total) >= settings.unhealthy_zone_share;

        let rate = match is_disrupted {
            false => settings.node_eviction_rate,
            true if total > settings.large_zone_size => settings.secondary_node_eviction_rate,
            true => return EvictionRate::Stopped,
        };

        pause(rate).map_or(EvictionRate::Stopped, EvictionRate::Every)
    }

    /// The time for which the begin of an eviction can delay another one.
    pub(super) fn longest_pause(&self) -> Duration {
        let rates = [
            self.settings.node_eviction_rate,
            self.settings.secondary_node_eviction_rate,
        ];

        rates.into_iter().filter_map(pause).max().unwrap_or_default()
    }

    pub(super) fn counts(&self) -> &BTreeMap<String, NodeCount> {
        &self.zones
    }
}

fn pause(rate: f64) -> Option<Duration> {
    Duration::try_from_secs_f64(rate.recip())
        .ok()
        .filter(|pause| *pause <= PAUSE_MAX)
}

/// The region and the zone of a node in one text, as in the label of upstream's metrics. The old names of the node's
/// labels have precedence, as upstream.
pub(super) fn zone(node: &Node) -> String {
    let labels = &node.metadata.labels;

    let label = |old: &str, new: &str| {
        labels
            .get(old)
            .or_else(|| labels.get(new))
            .map_or("", String::as_str)
    };

    match (
        label(
            "failure-domain.beta.kubernetes.io/region",
            "topology.kubernetes.io/region",
        ),
        label(
            "failure-domain.beta.kubernetes.io/zone",
            "topology.kubernetes.io/zone",
        ),
    ) {
        ("", "") => String::new(),
        (region, zone) => format!("{region}:\0:{zone}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    const NORMAL: EvictionRate = EvictionRate::Every(Duration::from_secs(10));

    fn node(ready: &str, label: &str) -> Node {
        let status = json!({ "conditions": [{ "type": "Ready", "status": ready }] });
        json_tree::from_value(json!({ "metadata": { "labels": { label: "a" } }, "status": status })).unwrap()
    }

    /// Each group is a number of nodes, their readiness and a label. The result is for the zone of the first group.
    fn pace(settings: ControllerSettings, groups: &[(usize, &str, &str)]) -> EvictionRate {
        let mut zones = ZoneHealth::new(settings);

        for (group, (count, ready, label)) in groups.iter().enumerate() {
            for number in 0..*count {
                // Nothing remains of an earlier state.
                let name = format!("{group}-{number}");
                zones.observe(&name, Some(&node("False", "topology.kubernetes.io/zone")));
                zones.observe(&name, Some(&node(ready, label)));
            }
        }

        zones.pace(&zone(&node("", groups[0].2)))
    }

    #[test]
    fn the_pace_of_evictions_depends_on_the_other_nodes() {
        let check = |groups: &[(usize, &str, &str)], expect: EvictionRate| {
            assert_eq!(pace(ControllerSettings::default(), groups), expect, "{groups:?}");
        };

        check(&[(1, "Unknown", "")], EvictionRate::Cancelled);
        check(&[(1, "Unknown", ""), (1, "True", "")], NORMAL);
        check(&[(2, "False", ""), (1, "True", "")], NORMAL);
        check(&[(3, "Unknown", ""), (2, "True", "")], EvictionRate::Stopped);
        check(&[(11, "Unknown", ""), (9, "True", "")], EvictionRate::Stopped);

        check(
            &[(60, "Unknown", ""), (40, "True", "")],
            EvictionRate::Every(Duration::from_secs(100)),
        );

        for zone in [
            "topology.kubernetes.io/zone",
            "failure-domain.beta.kubernetes.io/zone",
        ] {
            check(&[(3, "Unknown", zone), (1, "True", "")], NORMAL);

            check(
                &[(3, "Unknown", zone), (1, "True", zone), (9, "True", "")],
                EvictionRate::Stopped,
            );
        }

        check(
            &[(2, "Unknown", ""), (1, "True", EXCLUDED)],
            EvictionRate::Cancelled,
        );

        check(
            &[(1, "Unknown", ""), (3, "Unknown", EXCLUDED), (1, "True", "")],
            NORMAL,
        );

        check(&[(1, "Unknown", EXCLUDED)], NORMAL);
    }

    #[test]
    fn the_rates_and_thresholds_are_settings() {
        let default = ControllerSettings::default();
        let groups = [(3, "Unknown", ""), (2, "True", "")];

        let healthy = ControllerSettings {
            unhealthy_zone_share: 0.7,
            ..default
        };

        let large = ControllerSettings {
            large_zone_size: 4,
            secondary_node_eviction_rate: 0.5,
            ..default
        };

        for (settings, expect) in [
            (healthy, NORMAL),
            (
                ControllerSettings {
                    node_eviction_rate: 4.0,
                    ..healthy
                },
                EvictionRate::Every(Duration::from_millis(250)),
            ),
            (
                ControllerSettings {
                    node_eviction_rate: 0.0,
                    ..healthy
                },
                EvictionRate::Stopped,
            ),
            (large, EvictionRate::Every(Duration::from_secs(2))),
            (
                ControllerSettings {
                    secondary_node_eviction_rate: 1e-18,
                    ..large
                },
                EvictionRate::Stopped,
            ),
        ] {
            assert_eq!(pace(settings, &groups), expect, "{settings:?}");
        }
    }

    #[test]
    fn the_failure_of_a_thousand_nodes_changes_the_pace_twice() {
        let mut zones = ZoneHealth::default();

        let mut changes = |node: Option<&Node>| {
            (0..1000)
                .filter(|number| zones.observe(&number.to_string(), node))
                .count()
        };

        assert_eq!(
            [
                changes(Some(&node("True", ""))),
                changes(Some(&node("False", "")))
            ],
            [0, 2]
        );

        assert_eq!(changes(None), 1);
        assert!(zones.counts().is_empty() && zones.nodes.is_empty());
    }
}
