//! Decides the zone that each endpoint serves, for a Service with the annotation `topology-mode: Auto`.
//!
//! Each zone gets a share of the ready endpoints that corresponds to its share of the CPUs. An endpoint serves its own zone
//! unless that has too many. No endpoint gets a hint if one of them would get a fifth more traffic than the average.
//!
//! Upstream: `k8s.io/endpointslice/topologycache`.

use std::collections::BTreeMap;

use json_tree::{Value, json};
use values::quantity::Quantity;

use super::ZONE;
use crate::metrics::real;
use crate::views::Node;

/// The traffic of an endpoint at most, as a multiple of the average.
const OVERLOAD_MAX: f64 = 1.2;

const CONTROL_PLANE: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

/// The CPUs of the ready nodes, counted as the nodes change.
#[derive(Debug, Default)]
pub(super) struct ZoneCpus {
    /// The zone and the thousandths of CPUs of each node that counts. The zone is empty if one of the two is unknown.
    nodes: BTreeMap<String, (String, i128)>,
    zones: BTreeMap<String, i128>,
}

/// The share of each zone in the CPUs. It is empty if a node's are unknown, or if there is only one zone.
pub(crate) type ZoneShares = BTreeMap<String, f64>;

impl ZoneCpus {
    /// Records the state of a node, or its deletion. Returns whether the CPUs of a zone have changed.
    pub(super) fn observe(&mut self, name: &str, node: Option<&Node>) -> bool {
        let new = node.and_then(cpus);

        if self.nodes.get(name) == new.as_ref() {
            return false;
        }

        if let Some((zone, millis)) = self.nodes.remove(name) {
            *self.zones.entry(zone).or_default() -= millis;
        }

        if let Some((zone, millis)) = new {
            *self.zones.entry(zone.clone()).or_default() += millis;
            self.nodes.insert(name.to_owned(), (zone, millis));
        }

        self.zones.retain(|_, millis| *millis > 0);
        true
    }

    #[expect(clippy::cast_precision_loss, reason = "a share needs no exact digits")]
    pub(super) fn shares(&self) -> ZoneShares {
        if self.zones.len() < 2 || self.zones.contains_key("") {
            return ZoneShares::new();
        }

        let total: i128 = self.zones.values().sum();

        self.zones
            .iter()
            .map(|(zone, millis)| (zone.clone(), *millis as f64 / total as f64))
            .collect()
    }
}

fn cpus(node: &Node) -> Option<(String, i128)> {
    let labels = &node.metadata.labels;

    if !node.is_ready() || CONTROL_PLANE.iter().any(|role| labels.contains_key(*role)) {
        return None;
    }

    let millis = Quantity::from_tree(&node.status.allocatable.cpu).map_or(0, |cpu| cpu.milli_value());

    let zone = labels
        .get(ZONE)
        .filter(|_| millis > 0)
        .cloned()
        .unwrap_or_default();

    Some((zone, millis.max(1).into()))
}

/// Writes hints into the ready endpoints, which are given with the uid of their pod. Of the endpoints that could serve
/// another zone, those are taken that did so `before`.
///
/// # Errors
/// Upstream's text of the reason why no endpoint gets a hint.
pub(super) fn assign(
    shares: &ZoneShares,
    mut ready: Vec<(&String, &mut Value)>,
    before: &BTreeMap<&str, &str>,
) -> Result<(), String> {
    let targets = targets(shares, ready.len())?;

    let own: Option<Vec<String>> = ready
        .iter()
        .map(|(_, endpoint)| endpoint["zone"].as_str().map(str::to_owned))
        .collect();

    let own = own.ok_or("One or more endpoints do not have a zone specified")?;
    let mut moves = moves(targets, &own);
    let mut served: Vec<Option<&str>> = vec![None; own.len()];

    for is_kept_only in [true, false] {
        for (at, zone) in own.iter().enumerate() {
            let previous = before.get(ready[at].0.as_str());
            let fits = |(from, to): &(&str, &str)| *from == zone && (!is_kept_only || previous == Some(to));

            if served[at].is_none() {
                served[at] = moves.iter().position(fits).map(|index| moves.remove(index).1);
            }
        }
    }

    for (at, (_, endpoint)) in ready.iter_mut().enumerate() {
        endpoint["hints"] = json!({ "forZones": [{ "name": served[at].unwrap_or(&own[at]) }] });
    }

    Ok(())
}

/// The number of endpoints that each zone should have.
fn targets(shares: &ZoneShares, endpoints: usize) -> Result<BTreeMap<&str, f64>, String> {
    let sizes = format!("({endpoints} endpoints, {} zones)", shares.len());

    if shares.is_empty() {
        let text =
            "Insufficient Node information: allocatable CPU or zone not specified on one or more nodes";

        return Err(text.to_owned());
    }

    if endpoints < shares.len() {
        return Err(format!("Insufficient number of endpoints {sizes}"));
    }

    let least = |share: f64| (share * real(endpoints) * OVERLOAD_MAX.recip()).ceil();

    if shares.values().map(|share| least(*share)).sum::<f64>() > real(endpoints) {
        return Err(format!(
            "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold {sizes}"
        ));
    }

    let target = |share: f64| least(share).max(share * real(endpoints));

    Ok(shares
        .iter()
        .map(|(zone, share)| (zone.as_str(), target(*share)))
        .collect())
}

/// For each endpoint that serves another zone, its own zone and that one. `zones` has the zone of each endpoint.
fn moves<'a>(mut lack: BTreeMap<&'a str, f64>, zones: &[String]) -> Vec<(&'a str, &'a str)> {
    for zone in zones {
        if let Some(lack) = lack.get_mut(zone.as_str()) {
            *lack -= 1.0;
        }
    }

    let mut moves = Vec::new();

    loop {
        let all = || lack.iter().map(|(zone, lack)| (*zone, *lack));
        let order = |one: &(&str, f64), other: &(&str, f64)| one.1.total_cmp(&other.1);

        let (Some((from, least)), Some((to, most))) = (all().min_by(order), all().max_by(order)) else {
            return moves;
        };

        // A move must be worth a whole endpoint to one of the zones, and half of one to both.
        if most.max(-least) < 1.0 || most.min(-least) < 0.5 {
            return moves;
        }

        lack.extend([(from, least + 1.0), (to, most - 1.0)]);
        moves.push((from, to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::described::{self, Described};

    fn shares(nodes: &str) -> ZoneShares {
        let mut cpus = ZoneCpus::default();

        for (number, text) in described::each(nodes).enumerate() {
            let given = Described::new(text, &["zone", "cpu", "unready", "controlPlane"]);
            let zone = given.value("zone").unwrap_or_default();
            let cpu = given.value("cpu").unwrap();

            let role = if given.is("controlPlane") {
                CONTROL_PLANE[0]
            } else {
                "other"
            };

            let ready =
                json!({ "type": "Ready", "status": if given.is("unready") { "False" } else { "True" } });

            let node = json!({
                "metadata": { "labels": { ZONE: zone, role: "" } },
                "status": { "allocatable": { "cpu": cpu }, "conditions": [ready] },
            });

            let node: Node = json_tree::from_value(node).unwrap();
            cpus.observe("deleted", Some(&node));
            cpus.observe(&number.to_string(), Some(&node));
            assert!(!cpus.observe(&number.to_string(), Some(&node)));
        }

        cpus.observe("deleted", None);
        cpus.shares()
    }

    /// Each letter is the zone of an endpoint, and in the result the zone that it serves. `_` is no zone.
    fn served(nodes: &str, zones: &str, before: &[(&str, &str)]) -> String {
        let endpoint = |zone: char| {
            if zone == '_' {
                json!({})
            } else {
                json!({ "zone": zone })
            }
        };

        let mut endpoints: BTreeMap<String, Value> = zones
            .chars()
            .enumerate()
            .map(|(uid, zone)| (uid.to_string(), endpoint(zone)))
            .collect();

        let outcome = assign(
            &shares(nodes),
            endpoints.iter_mut().collect(),
            &before.iter().copied().collect(),
        );

        let hints = endpoints
            .values()
            .filter_map(|endpoint| endpoint["hints"]["forZones"][0]["name"].as_str());

        hints.collect::<String>() + &outcome.err().unwrap_or_default()
    }

    #[test]
    fn zones_get_endpoints_in_proportion_to_their_cpus() {
        for (nodes, zones, expect) in [
            (
                "node zone=a cpu=1, node zone=b cpu=1000m, node zone=c cpu=1",
                "abc",
                "abc",
            ),
            ("node zone=a cpu=1, node zone=b cpu=1", "aaab", "baab"),
            (
                "node zone=a cpu=1, node zone=b cpu=1, node zone=c cpu=1",
                "aaa",
                "cba",
            ),
            (
                "node zone=a cpu=2, node zone=a cpu=1, node zone=b cpu=1",
                "aabb",
                "aaab",
            ),
            ("node zone=a cpu=1, node zone=b cpu=1", "aaaabbb", "aaaabbb"),
            (
                "node zone=a cpu=1, node zone=b cpu=1, node cpu=1 unready, node zone=c cpu=9 unready, node cpu=1 controlPlane, node zone=a cpu=9 controlPlane",
                "ab",
                "ab",
            ),
        ] {
            assert_eq!(served(nodes, zones, &[]), expect, "{nodes} {zones}");
        }

        assert_eq!(
            served(
                "node zone=a cpu=1, node zone=b cpu=1",
                "aaab",
                &[("0", "a"), ("2", "b")]
            ),
            "aabb"
        );
    }

    #[test]
    fn no_endpoint_gets_a_hint_if_a_zone_could_be_overloaded() {
        for (nodes, zones, expect) in [
            (
                "node zone=a cpu=1, node zone=a cpu=1",
                "aa",
                "Insufficient Node information",
            ),
            (
                "node zone=a cpu=1, node zone=b cpu=1, node cpu=1",
                "ab",
                "Insufficient Node information",
            ),
            (
                "node zone=a cpu=1, node zone=b cpu=1, node zone=b cpu=0",
                "ab",
                "Insufficient Node information",
            ),
            (
                "node zone=a cpu=1, node zone=b cpu=1, node zone=c cpu=1",
                "ab",
                "Insufficient number of endpoints (2 endpoints, 3 zones)",
            ),
            (
                "node zone=a cpu=1, node zone=b cpu=1",
                "aab",
                "Unable to allocate minimum required endpoints",
            ),
            (
                "node zone=a cpu=1, node zone=b cpu=1",
                "a_",
                "One or more endpoints do not have a zone",
            ),
        ] {
            let text = served(nodes, zones, &[]);
            assert!(text.starts_with(expect), "{nodes} {zones}: {text}");
        }
    }
}
