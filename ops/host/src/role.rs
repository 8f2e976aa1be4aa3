//! What an installation runs: a server, a worker node or a witness. A host has one of them, because a server can be a worker node too.

use std::fmt;

use command::failure::{Failure, FailureCode};

use crate::files::UNIT;

/// The unit of a server, which docs/start/install.md describes.
const SERVER_UNIT: &str = include_str!("../../../examples/service/kontiki.service");
const SERVER_START: &str = "kontiki server";
const AGENT_START: &str = "kontiki agent";
const WITNESS_START: &str = "kontiki witness";

/// The command that the service runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ServiceRole {
    /// A control-plane replica.
    #[default]
    Server,
    /// A worker node without a server.
    Agent,
    /// A third vote for two servers, without API, pods and keys.
    Witness,
}

impl ServiceRole {
    /// The role of the installation on this host, if there is one.
    pub fn installed() -> Option<Self> {
        let unit = std::fs::read_to_string(UNIT).ok()?;
        let others = [(AGENT_START, Self::Agent), (WITNESS_START, Self::Witness)];

        Some(
            others
                .into_iter()
                .find(|(start, _)| unit.contains(start))
                .map_or(Self::Server, |(_, role)| role),
        )
    }

    /// Whether pods run on the host, with this value of the setting `no-agent`.
    pub(crate) fn has_node(self, no_agent: Option<&str>) -> bool {
        match self {
            Self::Server => no_agent != Some("true"),
            Self::Agent => true,
            Self::Witness => false,
        }
    }

    /// The text of the unit.
    pub(crate) fn unit(self) -> String {
        match self {
            Self::Server => SERVER_UNIT.to_owned(),
            Self::Agent => SERVER_UNIT
                .replace(SERVER_START, AGENT_START)
                .replace("a Kubernetes server", "a Kubernetes node"),
            Self::Witness => SERVER_UNIT
                .replace(SERVER_START, WITNESS_START)
                .replace("a Kubernetes server", "a witness of a Kubernetes cluster")
                .replace("Delegate=yes\n", ""),
        }
    }

    pub(crate) fn refuse_other(self) -> Result<(), Failure> {
        match Self::installed().filter(|installed| *installed != self) {
            None => Ok(()),
            Some(installed) => Err(Failure::new(
                FailureCode::Conflict,
                format!("`kontiki {installed}` is already installed on this host"),
            )
            .why(match self == Self::Witness || installed == Self::Witness {
                true => "a witness needs a host of its own",
                false => "a server is a worker node too, and a host has only one node",
            })
            .fix("to replace it, remove it from its cluster, and run: kontiki uninstall")),
        }
    }
}

/// The name of the command.
impl fmt::Display for ServiceRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Server => "server",
            Self::Agent => "agent",
            Self::Witness => "witness",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_runs_the_command_of_the_role() {
        let start = |role: ServiceRole| {
            let unit = role.unit();

            unit.lines()
                .find(|line| line.starts_with("ExecStart="))
                .map(str::to_owned)
        };

        assert_eq!(
            start(ServiceRole::Server).as_deref(),
            Some("ExecStart=/usr/local/bin/kontiki server")
        );

        assert_eq!(
            start(ServiceRole::Agent).as_deref(),
            Some("ExecStart=/usr/local/bin/kontiki agent")
        );

        assert_eq!(
            start(ServiceRole::Witness).as_deref(),
            Some("ExecStart=/usr/local/bin/kontiki witness")
        );
    }
}
