//! Decides what a simulated node reports. It only adds what is missing, so that a test can give a node its own capacity or
//! conditions.

use api_objects::directories::{HOSTNAME, annotation};
use api_objects::simulated::{GENERATED, LABEL};
use api_objects::tree::{at, list_at, set_default, str_at, strings_at};
use jiff::Timestamp;
use json_tree::{Value, json};
use values::cidr::IpNet;
use values::time;

use crate::simulator::{BEHAVIOUR, addresses};

/// The reason of a node that its annotation keeps from being ready.
const HELD: &str = "SimulatedNotReady";
const ZONES: u32 = 3;

/// The conditions besides `Ready`, with their reasons while they are false.
const PRESSURES: [(&str, &str); 3] = [
    ("MemoryPressure", "KubeletHasSufficientMemory"),
    ("DiskPressure", "KubeletHasNoDiskPressure"),
    ("PIDPressure", "KubeletHasSufficientPID"),
];

/// Those of Kontiki's agent.
const FEATURES: [&str; 4] = [
    "ExtendWebSocketsToKubelet",
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// The name of a node of `--nodes`.
pub(in crate::simulator) fn name(number: u32) -> String {
    format!("simulated-{number}")
}

/// A node of `--nodes`, with an address and a range in the family of each range of the cluster. Its ranges lie outside of those,
/// which by default have room for only 256 nodes.
pub(in crate::simulator) fn generated(number: u32, cluster: &[IpNet], now: Timestamp) -> Value {
    let [.., high, low] = number.to_be_bytes();
    let name = name(number);

    let of_family = |range: &IpNet| match range {
        IpNet::V4(_) => (
            format!("100.{}.{low}.0/24", 64 + high),
            format!("198.18.{}.{}", number / 250, number % 250 + 1),
        ),
        IpNet::V6(_) => (
            format!("fd00:100:64:{:x}::/64", number + 1),
            format!("fd00:198:18::{:x}", number + 1),
        ),
    };

    let (ranges, own): (Vec<String>, Vec<String>) = cluster.iter().map(of_family).unzip();

    let arch = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };

    let labels = json!({
        LABEL: GENERATED, HOSTNAME: name, "kubernetes.io/os": "linux", "kubernetes.io/arch": arch,
        "topology.kubernetes.io/region": "simulated", "topology.kubernetes.io/zone": format!("zone-{}", number % ZONES),
    });

    let mut node = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels},
        "spec": {"podCIDR": ranges.first(), "podCIDRs": ranges},
        "status": {"addresses": listed(&name, own)},
    });

    node["status"] = status(&node, now).expect("a new node has no conditions");
    node
}

/// The ranges for the pods of a node.
pub(in crate::simulator) fn ranges(node: &Value) -> Vec<IpNet> {
    strings_at(node, "spec.podCIDRs")
        .into_iter()
        .filter_map(values::cidr::parse_sloppy)
        .collect()
}

/// The first internal address of each family.
pub(in crate::simulator) fn own_addresses(node: &Value) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();

    for one in list_at(node, "status.addresses")
        .iter()
        .filter(|one| one["type"] == "InternalIP")
    {
        let address = str_at(one, "address");

        if found
            .iter()
            .all(|known| known.contains(':') != address.contains(':'))
        {
            found.push(address.to_owned());
        }
    }

    found
}

/// The whole status, if it has to change.
pub(in crate::simulator) fn status(node: &Value, now: Timestamp) -> Option<Value> {
    let old = &node["status"];
    let mut status = old.clone();
    let capacity = json!({"cpu": "128", "memory": "1Ti", "ephemeral-storage": "1Ti", "pods": "250"});

    for (resource, amount) in capacity.as_object().into_iter().flatten() {
        let capacity = format!("capacity.{resource}");
        let allocatable = format!("allocatable.{resource}");
        let amount = at(old, &capacity).or(at(old, &allocatable)).unwrap_or(amount);
        set_default(&mut status, &capacity, amount.clone());
        set_default(&mut status, &allocatable, amount.clone());
    }

    let ranges = ranges(node);

    if own_addresses(node).is_empty() && !ranges.is_empty() {
        let own = ranges
            .iter()
            .map(|range| addresses::nth(*range, 1).to_string())
            .collect();

        status["addresses"] = listed(str_at(node, "metadata.name"), own);
    }

    if str_at(old, "nodeInfo.kubeletVersion").is_empty() {
        let label = |key: &str, default| node["metadata"]["labels"][key].as_str().unwrap_or(default);

        status["nodeInfo"] = json!({
            "kubeletVersion": k8s::version::GIT_VERSION, "containerRuntimeVersion": "simulated://1", "osImage": "simulated",
            "kernelVersion": "simulated", "operatingSystem": label("kubernetes.io/os", "linux"),
            "architecture": label("kubernetes.io/arch", "amd64"),
        });

        set_default(&mut status, "declaredFeatures", json!(FEATURES));
    }

    status["conditions"] = conditions(node, &time::format(now)).into_iter().collect();
    (status != *old).then_some(status)
}

fn listed(name: &str, own: Vec<String>) -> Value {
    let internal = own
        .into_iter()
        .map(|address| json!({"type": "InternalIP", "address": address}));

    internal
        .chain([json!({"type": "Hostname", "address": name})])
        .collect()
}

fn conditions(node: &Value, now: &str) -> Vec<Value> {
    let is_held = annotation(node, BEHAVIOUR) == Some("unready");

    let ready = if is_held {
        ("Ready", "False", HELD)
    } else {
        ("Ready", "True", "KubeletReady")
    };

    let mut conditions = list_at(node, "status.conditions").to_vec();

    for (kind, status, reason) in PRESSURES
        .map(|(kind, reason)| (kind, "False", reason))
        .into_iter()
        .chain([ready])
    {
        let new = json!({
            "type": kind, "status": status, "reason": reason, "message": "the node is simulated",
            "lastHeartbeatTime": now, "lastTransitionTime": now,
        });

        let Some(old) = conditions.iter_mut().find(|old| old["type"] == kind) else {
            conditions.push(new);
            continue;
        };

        // The lifecycle controller gives these reasons to a node that nothing has simulated for a time.
        let is_own = [HELD, "NodeStatusUnknown", "NodeStatusNeverUpdated"].contains(&str_at(old, "reason"));

        if old["status"] != status && (is_own || reason == HELD) {
            *old = new;
        }
    }

    conditions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_has_its_own_addresses_and_reports_once() {
        let cluster = ["10.244.0.0/16", "fd00::/56"].map(|range| values::cidr::parse(range).unwrap());
        let mut seen = std::collections::BTreeSet::new();

        for number in 0..crate::simulator::NODES_MAX {
            let node = generated(number, &cluster, Timestamp::UNIX_EPOCH);

            let all = ranges(&node)
                .iter()
                .map(IpNet::to_string)
                .chain(own_addresses(&node))
                .collect::<Vec<_>>();

            assert!(
                all.len() == 4 && all.into_iter().all(|one| seen.insert(one)),
                "{node}"
            );

            assert!(number > 0 || status(&node, Timestamp::MAX).is_none());
        }
    }

    #[test]
    fn a_condition_of_a_test_stays() {
        for (reason, behaviour, expected) in [
            ("NodeStatusUnknown", "", "True"),
            (HELD, "", "True"),
            ("OfTheTest", "", "Unknown"),
            ("OfTheTest", "unready", "False"),
        ] {
            let stored = json!({"conditions": [{"type": "Ready", "status": "Unknown", "reason": reason}]});
            let node = json!({"metadata": {"annotations": {BEHAVIOUR: behaviour}}, "status": stored});
            assert_eq!(conditions(&node, "now")[0]["status"], expected, "{reason}");
        }
    }
}
