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

    /// The room that is left. Without sized volumes, and for an agent of an earlier version, that is the disk of the ephemeral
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

        let total = reported
            .filter(|space| !space.is_advisory)
            .map(|space| space.bytes)
            .or_else(disk)?;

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
    fn directories_need_not_fit_the_reported_room() {
        for (is_advisory, expected) in [(false, 10), (true, 100)] {
            let space = json!(VolumeSpace {
                bytes: 10,
                has_volume_files: true,
                is_advisory
            })
            .to_string();

            let node = json!({
                "metadata": {"name": "n", "annotations": {SPACE: space}},
                "status": {"allocatable": {"ephemeral-storage": "100"}},
            });

            assert_eq!(
                AllocatedSpace::default().free(&json_tree::from_value(node).unwrap()),
                Some(expected)
            );
        }
    }
}
