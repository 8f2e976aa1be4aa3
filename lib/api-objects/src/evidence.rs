//! What a node reports about a pod, so that the history keeps it when the pod is gone.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The endpoint that takes an [`EvidenceReport`].
pub const PATH: &str = "/kontiki/v1/evidence";

/// The end of a log has at most this many lines. They are enough for most stack traces.
pub const LOG_LINES_MAX: usize = 80;
/// The same in bytes.
pub const LOG_BYTES_MAX: usize = 8 << 10;

/// A report about one pod of the sending node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvidenceReport {
    /// The namespace of the pod.
    pub namespace: String,
    /// The name of the pod.
    pub pod: String,
    /// The uid of the pod's object, which may have been deleted.
    pub uid: String,
    /// What the node has seen.
    pub content: ReportedEvidence,
}

/// The content of an [`EvidenceReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReportedEvidence {
    /// A container has failed, or was killed.
    Log(FinalLog),
    /// The containers have used more than at the last report.
    Peaks(Vec<ContainerPeak>),
}

/// The end of the log of one run of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FinalLog {
    /// The name in the pod's specification.
    pub container: String,
    /// The runtime's id of this run, without the name of the runtime.
    pub id: String,
    /// The exit code of the main process.
    pub exit_code: i32,
    /// The runtime's reason, such as `OOMKilled`.
    pub reason: String,
    /// When the run ended.
    pub finished_at: Timestamp,
    /// Whether the pod was being deleted.
    pub is_deleting: bool,
    /// The last lines.
    pub text: String,
}

/// The highest use that was measured for a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerPeak {
    /// The name in the pod's specification.
    pub container: String,
    /// The working set.
    pub memory_bytes: u64,
    /// The average between two measurements, in thousandths of a CPU.
    pub milli_cores: u64,
}

impl ContainerPeak {
    /// Takes over each value that is higher in another measurement.
    pub fn raise(&mut self, other: &Self) {
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        self.milli_cores = self.milli_cores.max(other.milli_cores);
    }
}

/// The end of a text that fits into [`LOG_BYTES_MAX`].
pub fn log_end(text: &str) -> &str {
    let start = text.ceil_char_boundary(text.len().saturating_sub(LOG_BYTES_MAX));
    &text[start..]
}
