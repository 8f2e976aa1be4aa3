//! The parts of next steps that `kontiki status` replaces for a local cluster, and the names of servers in findings.

use std::fmt;

use values::command_line;
use values::shell::CommandLine;
pub(super) use values::shell::quoted;

use super::catalog::FindingName;
use super::finding::HealthFinding;

/// The advice for a server whose log has the cause.
pub const LOG: &str = "journalctl -u kontiki";

/// The advice without a quorum. Every other command that changes the servers needs one.
pub const RECOVER: &str =
    "start or connect the other servers; only if the majority has lost its data: kontiki recover";

/// Restarts the server on a host.
pub const RESTART: &str = "sudo systemctl restart kontiki";
/// Renews the certificates on a host.
pub const RENEW: &str = "sudo kontiki cert rotate";

/// A server, by the word that selects it in a command. In a sentence it is `server WORD` or `witness WORD`.
#[derive(Clone, Debug)]
pub(super) struct ServerSelector(pub(super) String, pub(super) &'static str);

impl ServerSelector {
    pub(super) fn named(word: String) -> Self {
        Self(word, "server")
    }

    /// Its findings have the names and subjects of those of a server, so that the same alerts apply.
    pub(super) fn witness(word: String) -> Self {
        Self(word, "witness")
    }

    pub(super) fn finding(
        &self,
        name: FindingName,
        what: impl Into<String>,
        fix: impl Into<String>,
    ) -> HealthFinding {
        HealthFinding::new(name, format!("server/{}", self.0), what, fix)
    }

    /// A check of this server that could not be made.
    pub(super) fn unchecked(&self, check: &str, why: impl fmt::Display) -> HealthFinding {
        self.finding(
            FindingName::ServerCheckIncomplete,
            format!("cannot check {check} of {self}: {why}"),
            self.log(),
        )
    }

    /// The advice to run a command on the host of this server.
    pub(super) fn run(&self, command: impl fmt::Display) -> String {
        format!("on {}: {command}", self.0)
    }

    pub(super) fn log(&self) -> String {
        format!("see the log {}", self.run(LOG))
    }
}

impl fmt::Display for ServerSelector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.1, self.0)
    }
}

/// The subject for an object.
pub(super) fn subject(resource: &str, namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        format!("{resource}/{name}")
    } else {
        format!("{resource}/{namespace}/{name}")
    }
}

/// The arguments of kubectl and `kontiki history` for an object.
pub(super) fn arguments(resource: &str, namespace: &str, name: &str) -> CommandLine {
    let object = quoted(format_args!("{resource}/{name}"));

    if namespace.is_empty() {
        object
    } else {
        command_line!("{} -n {}", object, namespace)
    }
}

/// A duration in one unit.
pub(super) fn span(seconds: u64) -> String {
    let unit = [(86_400, "days"), (3600, "hours"), (60, "minutes")]
        .into_iter()
        .find(|(size, _)| seconds >= 2 * size);

    unit.map_or(format!("{seconds} seconds"), |(size, unit)| {
        format!("{} {unit}", seconds / size)
    })
}
