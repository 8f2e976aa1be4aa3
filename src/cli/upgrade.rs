//! `kontiki upgrade`: plans, performs and ends the upgrade of a cluster to a new version.

mod apply;
mod fleet;
mod health;
mod job;
mod survey;

use clap::Subcommand;
use command::failure::{Failure, FailureContext};
use command::output::answer;
use command::process::run;
use command::progress::ProgressReporter;

use super::member::{ConnectionFlags, OutputFormat};

/// Verbs of `kontiki upgrade`.
#[derive(Debug, Subcommand)]
pub(super) enum UpgradeVerb {
    /// Check whether the cluster is ready for the version of this binary, and list the steps. Run it with the new binary.
    Plan {
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Upgrade all hosts over SSH: a backup, the servers one at a time, then the worker nodes. It stops at the first failure,
    /// and continues when it is repeated.
    Apply(Box<apply::UpgradeApplyArgs>),
    /// Upgrade the host of a Job of system-upgrade-controller, once the hosts before it are upgraded. The image kontiki-upgrade
    /// runs this command.
    Job(job::UpgradeJobArgs),
    /// Roll all hosts back to the binaries that they had before `kontiki upgrade apply`, unless the upgrade is committed.
    Rollback(Box<fleet::FleetFlags>),
    /// Let the cluster use the features of the new version, once all servers run it. Afterwards no server can roll back to the
    /// old version.
    Commit {
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Show the feature level that the cluster uses, and the levels that its servers support.
    Status {
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
}

impl UpgradeVerb {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        let (levels, output) = match self {
            Self::Plan { connection, output } => {
                let connection = connection.reading();
                return run(async { survey::run(&connection, &connection.api()?, output).await });
            }
            Self::Apply(apply) => return apply.run(progress),
            Self::Job(job) => return job.run(progress),
            Self::Rollback(flags) => return apply::roll_back(&flags, progress),
            Self::Commit { connection, output } => (
                run(async { connection.members()?.commit_upgrade().await })?,
                output,
            ),
            Self::Status { connection, output } => (
                run(async { connection.reading().members()?.feature_levels().await })?,
                output,
            ),
        };

        match output {
            OutputFormat::Table => answer(&levels.table()),
            OutputFormat::Json => {
                answer(&serde_json::to_string_pretty(&levels).step("cannot encode the feature levels")?)
            }
        }
    }
}
