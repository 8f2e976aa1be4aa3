//! The room that the built-in provisioner has for new volumes on each node.

use std::collections::BTreeMap;

use api_objects::datasets::{SPACE, VolumeSpace};
use api_objects::directories::HOSTNAME;
use values::quantity;

use super::view::Node;

/// The sizes of the built-in volumes that exist or are about to.
#[derive(Debug, Default)]
pub(super) struct AllocatedSpace<'a> {
    /// Existing volumes, by the host name label of their node.
    by_host: BTreeMap<&'a str, u64>,
    /// Claims that wait for their volume, by the name of their node.
    by_node: BTreeMap<&'a str, u64>,
}

impl<'a> AllocatedSpace<'a> {
    pub(super) fn add_volume(&mut self, host: &'a str, bytes: u64) {
        let sum = self.by_host.entry(host).or_default();
        *sum = sum.saturating_add(bytes);
    }

    pub(super) fn add_claim(&mut self, node: &'a str, bytes: u64) {
        let sum = self.by_node.entry(node).or_default();
        *sum = sum.saturating_add(bytes);
    }

    /// The room that is left. For a node that reports none, that is the disk of the ephemeral
    /// storage. `None` if that is unknown too.
    pub(super) fn free(&self, node: &Node) -> Option<u64> {
        let reported = node
            .metadata
            .annotations
            .get(SPACE)
            .and_then(|text| VolumeSpace::parse(text));

        let disk = || {
            u64::try_from(quantity::whole(
                node.status.allocatable.get("ephemeral-storage")?,
            )?)
            .ok()
        };

        let total = reported.map(|space| space.bytes).or_else(disk)?;

        let taken = [
            self.by_host.get(hostname(node)),
            self.by_node.get(node.metadata.name.as_str()),
        ];

        Some(
            taken
                .into_iter()
                .flatten()
                .fold(total, |free, taken| free.saturating_sub(*taken)),
        )
    }
}

/// The value with which built-in volumes name a node.
pub(super) fn hostname(node: &Node) -> &str {
    node.metadata.labels.get(HOSTNAME).unwrap_or(&node.metadata.name)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn the_reported_room_counts_also_if_an_earlier_agent_calls_it_advisory() {
        let advisory = r#"{"bytes": 10, "hasImages": true, "isAdvisory": true}"#;

        for (annotations, expected) in [(json!({SPACE: advisory}), 10), (json!({}), 100)] {
            let node = json!({
                "metadata": {"name": "n", "annotations": annotations},
                "status": {"allocatable": {"ephemeral-storage": "100"}},
            });

            assert_eq!(
                AllocatedSpace::default().free(&json_tree::from_value(node).unwrap()),
                Some(expected)
            );
        }
    }
}
