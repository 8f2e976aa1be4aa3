//! `kontiki upgrade`: plans and ends the upgrade of a cluster to a new version.

mod survey;

use clap::Subcommand;

use super::answer;
use super::member::{Connection, Output};
use crate::compose::run;
use crate::failure::{Failure, Step};

/// Verbs of `kontiki upgrade`.
#[derive(Debug, Subcommand)]
pub(super) enum Upgrade {
    /// Check whether the cluster is ready for the version of this program, and list the steps. Run it with the new program.
    Plan {
        #[command(flatten)]
        connection: Connection,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Let the cluster use the features of the new version, once all servers run it. Afterwards no server can go back
    /// to the old version.
    Commit {
        #[command(flatten)]
        connection: Connection,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Show the feature level that the cluster uses, and the levels that its servers support.
    Status {
        #[command(flatten)]
        connection: Connection,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
}

impl Upgrade {
    pub(super) fn run(self) -> Result<(), Failure> {
        run(async {
            let (levels, output) = match self {
                Self::Plan { connection, output } => {
                    return survey::run(&connection, &connection.api()?, output).await;
                }
                Self::Commit { connection, output } => {
                    (connection.members()?.commit_upgrade().await?, output)
                }
                Self::Status { connection, output } => {
                    (connection.members()?.feature_levels().await?, output)
                }
            };
            match output {
                Output::Table => answer(&levels.table()),
                Output::Json => {
                    answer(&serde_json::to_string_pretty(&levels).step("cannot encode the feature levels")?)
                }
            }
        })
    }
}
