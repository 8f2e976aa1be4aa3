//! The problems of a container runtime that accepts connections.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// What the thread that follows the runtime's files has found. A process has one node.
static OF_HOST: Mutex<Option<(RuntimeTrouble, String)>> = Mutex::new(None);

/// Servers choose their advice by this, so that no text of a node becomes part of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RuntimeTrouble {
    /// The node can start no sandbox.
    NoSandbox,
    /// The program of a runtime that Kontiki does not run was replaced since its start.
    Replaced,
    /// The installed programs cannot take over from the containerd that runs.
    BrokenPackage,
    /// The installed containerd is of an older series than the one that runs.
    Downgraded,
    /// A drop-in, or one of its settings, has no effect.
    DropIn,
    /// A trouble of a later version.
    #[serde(other)]
    Unknown,
}

/// Replaces what the node reports about the programs and the settings of its runtime. The text has the details.
pub fn set_runtime_trouble(trouble: Option<(RuntimeTrouble, String)>) {
    *OF_HOST.lock() = trouble;
}

pub(super) fn troubles(metrics: &nodeagent::AgentMetrics) -> BTreeMap<RuntimeTrouble, String> {
    let of_host = OF_HOST.lock().clone();
    let of_agent = metrics
        .sandbox_problem()
        .map(|why| (RuntimeTrouble::NoSandbox, why));

    of_host.into_iter().chain(of_agent).collect()
}
