//! Finds the nodes that are short of a resource, and the pods that wait because of it.
//!
//! Such a node evicts a pod and refuses its replacement, which therefore names no node. The scheduler only says that nodes have
//! taints. The shortage counts as the cause if every node that the pod's selector and volumes allow has one.

use std::collections::BTreeMap;

use api_objects::directories::{self, HOSTNAME};
use controller_runtime::ObjectKey;
use json_tree::Value;
use netproxy::views::{UntypedObject, text};

use super::claims::{CLAIMS, VOLUMES};
use super::outcome::{FindingObject, named};
use super::sources::{CheckError, CheckSources, condition};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const CONDITIONS: [(&str, &str); 3] = [
    ("MemoryPressure", "memory"),
    ("DiskPressure", "disk space"),
    ("PIDPressure", "process ids"),
];

/// The claims of one pod that are read. Each takes two requests.
const CLAIMS_MAX: usize = 4;

/// What limits the nodes of a pod.
#[derive(Clone)]
pub(super) struct PodConstraints {
    pub(super) selector: BTreeMap<String, String>,
    pub(super) claims: Vec<ObjectKey>,
}

pub(super) fn finding(node: &UntypedObject) -> Option<HealthFinding> {
    let about = FindingObject::new("node", &node.metadata);
    let state = format!("is short of {}, and evicts pods", shortages(node)?);

    Some(HealthFinding {
        explains: vec![room(node)],
        ..about.finding(FindingName::NodePressure, state, about.describe())
    })
}

/// The subject by which a shortage explains that a pod has no node.
pub(super) async fn need(
    sources: &CheckSources,
    placement: &PodConstraints,
) -> Result<Option<String>, CheckError> {
    let nodes = sources.nodes().await?;

    if nodes.iter().all(|node| shortages(node).is_none()) {
        return Ok(None);
    }

    let mut selector = placement.selector.clone();

    for key in placement.claims.iter().take(CLAIMS_MAX) {
        let claim = sources.get::<UntypedObject>(&CLAIMS, key).await?;

        let Some(claim) = claim.filter(|claim| claim.status["phase"] == "Bound") else {
            continue;
        };

        let volume = sources
            .get::<Value>(&VOLUMES, &ObjectKey::new("", text(&claim.spec["volumeName"])))
            .await?;

        if let Some(volume) = volume.filter(directories::is_own) {
            selector.insert(HOSTNAME.to_owned(), directories::hostname(&volume).to_owned());
        }
    }

    Ok(need_among(nodes, &selector))
}

fn need_among(nodes: &[UntypedObject], selector: &BTreeMap<String, String>) -> Option<String> {
    let matches = |node: &&UntypedObject| {
        selector
            .iter()
            .all(|(name, value)| node.metadata.labels.get(name) == Some(value))
    };

    let mut allowed = nodes.iter().filter(matches);
    let are_all_short = allowed.clone().all(|node| shortages(node).is_some());
    allowed.next().filter(|_| are_all_short).map(room)
}

fn shortages(node: &UntypedObject) -> Option<String> {
    let short = CONDITIONS
        .iter()
        .filter(|(kind, _)| condition(&node.status, kind)["status"] == "True");

    named(short.map(|(kind, resource)| format!("{resource} ({kind})")))
}

/// It differs from the subject of the node, because a pod that still runs there fails for a reason of its own.
fn room(node: &UntypedObject) -> String {
    format!("room/{}", node.metadata.name)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::status::incidents::arranged;

    fn node(name: &str, pressure: &str) -> UntypedObject {
        let status = json!({"conditions": [{"type": "DiskPressure", "status": pressure}]});
        let node = json!({"metadata": {"name": name, "labels": {HOSTNAME: name}}, "status": status});
        serde_json::from_str(&node.to_string()).expect("a node")
    }

    #[test]
    fn a_shortage_explains_only_a_workload_that_has_no_other_node() {
        let nodes = [node("a", "True"), node("b", "False")];

        let is_explained = |need: Option<String>| {
            let down = HealthFinding::new(FindingName::WorkloadDown, "deployment/shop/web", "", "");

            let all = vec![
                HealthFinding {
                    needs: need.into_iter().collect(),
                    ..down
                },
                finding(&nodes[0]).expect("it is short"),
            ];

            arranged(all)[1]
                .cause
                .as_ref()
                .is_some_and(|cause| cause.subject == "node/a")
        };

        let on = |host: &str| BTreeMap::from([(HOSTNAME.to_owned(), host.to_owned())]);
        assert!(is_explained(need_among(&nodes[..1], &BTreeMap::new())));
        assert!(is_explained(need_among(&nodes, &on("a"))));

        for selector in [BTreeMap::new(), on("b"), on("c")] {
            assert!(!is_explained(need_among(&nodes, &selector)), "{selector:?}");
        }

        assert!(!is_explained(Some("node/a".to_owned())), "a pod that runs there");
    }
}
