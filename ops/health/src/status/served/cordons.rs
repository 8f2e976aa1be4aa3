//! Finds the nodes that stay cordoned. Maintenance cordons a node on purpose, so the warning comes only when it has been forgotten.

use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::items;
use raft_store::Key;
use values::command_line;

use super::changes::breaking_change;
use super::outcome::{CheckOutput, FindingObject, GRACE, age, word};
use super::past::{self, BudgetedHistory};
use super::sources::{CheckError, CheckSources, has_lasted, is_ready, time};
use crate::status::catalog::FindingName;
use crate::status::finding::{HealthFinding, PrecedingChange};

/// A drain, an update of the host and its reboot take less.
const MAINTENANCE_MAX: SignedDuration = SignedDuration::from_hours(1);
/// The cordoned nodes that one status examines.
const NODES_MAX: usize = 50;

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    // A node that is not Ready has its own finding.
    let cordoned = sources
        .nodes()
        .await?
        .iter()
        .filter(|node| node.spec["unschedulable"] == true && is_ready(node))
        .take(NODES_MAX)
        .map(|node| node.metadata.clone())
        .collect();

    let dated = past::read_each(
        sources,
        cordoned,
        |_| "",
        |history, node| cordon(history, &node.name),
    );
    let mut findings = Vec::new();

    for (node, (since, change)) in dated.await? {
        let name = if has_lasted(since, MAINTENANCE_MAX, sources.now()) {
            FindingName::NodeStaysCordoned
        } else if has_lasted(since, GRACE, sources.now()) {
            FindingName::NodeCordoned
        } else {
            continue;
        };

        let state = match since {
            Some(since) => format!(
                "has been cordoned for {}, and gets no new pods",
                age(since, sources.now())
            ),
            None => "is cordoned, and gets no new pods".to_owned(),
        };

        let uncordon = String::from(command_line!("kubectl uncordon {}", word(&node.name)));

        let change = change.map(|change| PrecedingChange {
            undo: Some(uncordon.clone()),
            repair: None,
            ..change
        });

        findings.push(HealthFinding {
            changes: change.into_iter().collect(),
            ..FindingObject::new("node", &node).finding(name, state, uncordon)
        });
    }

    Ok(CheckOutput::of(findings))
}

/// When a node was cordoned, and by which change.
fn cordon(history: &mut BudgetedHistory, name: &str) -> (Option<Timestamp>, Option<PrecedingChange>) {
    let key = Key::new("nodes", "", name);

    match breaking_change(history, &key, &mut |node| node["spec"]["unschedulable"] != true) {
        Some(change) => (Some(change.time), Some(change)),
        None => (last_write(&history.present(&key).unwrap_or_default()), None),
    }
}

/// The last write of the manager that has cordoned a node. The cordon is at least that old.
fn last_write(node: &Value) -> Option<Timestamp> {
    items(&node["metadata"]["managedFields"])
        .iter()
        .filter(|entry| entry["fieldsV1"]["f:spec"]["f:unschedulable"].is_object())
        .filter_map(|entry| time(&entry["time"]))
        .min()
}
