//! The marks of the nodes that `kontiki dev` simulates.

/// Label of a Node: no host is behind it. The API server connects neither to it nor to its pods.
pub const LABEL: &str = "kontiki.local/simulated";
/// The value of [`LABEL`] for the nodes of `--nodes`. A start with a smaller number deletes some of them.
pub const GENERATED: &str = "generated";
