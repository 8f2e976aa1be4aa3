//! The kinds of probes, and the result of one attempt.

use k8s_openapi::api::core::v1::{Container, Probe};

/// The purpose of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeType {
    /// Whether the container has started. The other probes wait for its success.
    Startup,
    /// Whether the container accepts requests.
    Readiness,
    /// Whether the container still works. A failure restarts it.
    Liveness,
}

/// The result of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// The container passed.
    Success,
    /// The container passed, but the response is unusual, for example a redirect to another host.
    Warning(String),
    /// The container failed, with the reason.
    Failure(String),
    /// The probe could not run. The attempt does not count.
    Unknown(String),
    /// The connection ended within the response. The attempt does not count.
    Interrupted(String),
}

impl ProbeType {
    pub const ALL: [ProbeType; 3] = [ProbeType::Startup, ProbeType::Readiness, ProbeType::Liveness];

    /// Returns the container's probe of this kind.
    pub fn of(self, container: &Container) -> Option<&Probe> {
        match self {
            ProbeType::Startup => container.startup_probe.as_ref(),
            ProbeType::Readiness => container.readiness_probe.as_ref(),
            ProbeType::Liveness => container.liveness_probe.as_ref(),
        }
    }

    /// The name in events.
    pub fn title(self) -> &'static str {
        match self {
            ProbeType::Startup => "Startup",
            ProbeType::Readiness => "Readiness",
            ProbeType::Liveness => "Liveness",
        }
    }
}
