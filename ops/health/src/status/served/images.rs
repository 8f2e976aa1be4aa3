//! Finds the pushed images that fewer than two Ready nodes keep.

use std::collections::BTreeSet;

use api_objects::images::{LABEL, PushedImage, PushedImageRecord, REPLICAS};
use json_tree::Value;
use values::command_line;

use super::outcome::{CheckOutput, GRACE, named, word};
use super::sources::{CONFIG_MAPS, CheckError, CheckSources, condition, has_lasted};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let client = controller_runtime::Client::new(sources.client.clone());

    let maps = client
        .list::<Value>(&CONFIG_MAPS, "kube-system", &[("labelSelector", LABEL)])
        .await;

    let maps = maps
        .map_err(|error| CheckError::of("the pushed images", &error))?
        .items;

    if maps.is_empty() {
        return Ok(CheckOutput::default());
    }

    let nodes = sources.nodes().await?;

    let ready = nodes
        .iter()
        .filter(|node| condition(&node.status, "Ready")["status"] == "True");

    let ready: BTreeSet<_> = ready.map(|node| node.metadata.name.as_str()).collect();

    let finding = |PushedImageRecord { image, backup, .. }| {
        let PushedImage {
            namespace,
            name,
            nodes: keepers,
            pushed,
            ..
        } = &image;

        let (place, flag) = match namespace.as_str() {
            "" => ("for all namespaces".to_owned(), command_line!("--all-namespaces")),
            _ => (
                format!("of the namespace {namespace}"),
                command_line!("-n {}", word(namespace)),
            ),
        };

        let subject = format!(
            "image/{}/{name}",
            if namespace.is_empty() { "*" } else { namespace }
        );

        // A node that is gone may already be missing from the record.
        let away = nodes
            .iter()
            .map(|node| &node.metadata.name)
            .filter(|name| !ready.contains(name.as_str()));

        let own: Vec<_> = keepers
            .iter()
            .filter(|node| !ready.contains(node.as_str()))
            .collect();

        let needs = if own.is_empty() {
            away.take(1).collect()
        } else {
            own
        };

        let needs = needs.into_iter().map(|node| format!("node/{node}")).collect();

        let found = match keepers
            .iter()
            .filter(|node| ready.contains(node.as_str()))
            .collect::<Vec<_>>()[..]
        {
            [] => {
                let last = named(keepers.iter().cloned())
                    .map(|nodes| format!("; it was on {nodes}"))
                    .unwrap_or_default();

                let what = format!("no Ready node has the pushed image {name} {place}{last}");

                let command = command_line!("kontiki image push {} IMAGE", flag);
                let again = format!("start one of its nodes, or push it again: {command}");

                let fix = match backup {
                    Some(_) => format!(
                        "a server restores it from its backup, and logs why that fails; otherwise {again}"
                    ),
                    None => again,
                };

                Some(HealthFinding::new(FindingName::ImageLost, subject, what, fix))
            }
            [only] if nodes.len() >= REPLICAS && has_lasted(Some(*pushed), GRACE, sources.now()) => {
                let what = format!("only the node {only} has the pushed image {name} {place}");
                let fix = advice_for_one_copy(nodes.iter().map(|node| &node.status));

                Some(HealthFinding::new(
                    FindingName::ImageHasOneCopy,
                    subject,
                    what,
                    fix,
                ))
            }
            _ => None,
        };

        found.map(|finding| HealthFinding { needs, ..finding })
    };

    Ok(CheckOutput::of(
        maps.iter()
            .filter_map(PushedImageRecord::of)
            .filter(|record| record.orphaned.is_none())
            .filter_map(finding),
    ))
}

/// `statuses` are those of all nodes. One that names no runtime may still have containerd.
fn advice_for_one_copy<'a>(statuses: impl Iterator<Item = &'a Value>) -> &'static str {
    let can_keep = |status: &&Value| {
        let runtime = status["nodeInfo"]["containerRuntimeVersion"].as_str();
        runtime.is_none_or(|runtime| runtime.is_empty() || runtime.starts_with("containerd:"))
    };

    if statuses.filter(can_keep).count() >= REPLICAS {
        "the leader copies it to another Ready node that has room; its log says why that fails"
    } else {
        "only containerd can store pushed images, and no other node runs it; add such a node, or use a registry"
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn no_copy_is_promised_to_a_node_with_another_runtime() {
        let advice = |runtimes: [&str; 2]| {
            let statuses = runtimes.map(|runtime| json!({"nodeInfo": {"containerRuntimeVersion": runtime}}));
            advice_for_one_copy(statuses.iter())
        };

        assert!(advice(["containerd://2", "cri-o://1"]).starts_with("only containerd"));
        assert!(advice(["containerd://2", ""]).starts_with("the leader copies"));
    }
}
