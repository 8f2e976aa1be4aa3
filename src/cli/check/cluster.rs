//! `kontiki check cluster`: whether pods on all nodes resolve names and reach each other and their Services.

use std::time::Duration;

use clap::Args;
use command::failure::{Failure, FailureContext};
use command::process::{run, signals};
use command::progress::ProgressReporter;
use json_tree::json;
use kontiki_host::connectivity::{self, ConnectivityFinding, ConnectivityTimeouts};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::cli::member::{ConnectionFlags, OutputFormat};

#[derive(Debug, Args)]
pub(super) struct CheckClusterArgs {
    /// Check only this node. May be given more than once.
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
    /// Seconds to wait until a pod starts.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=300))]
    timeout: u64,
    /// Seconds for which a pod repeats a step that fails.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=300))]
    retry: u64,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
    #[command(flatten)]
    connection: ConnectionFlags,
}

impl CheckClusterArgs {
    /// `outer` is the format that was given before the word `cluster`.
    pub(super) fn run(&self, outer: OutputFormat, progress: &ProgressReporter) -> Result<(), Failure> {
        let limits = ConnectivityTimeouts {
            start: Duration::from_secs(self.timeout),
            retry: Duration::from_secs(self.retry),
        };

        let findings = run(async {
            let client = self.connection.client()?;
            let stop = CancellationToken::new();
            let ended = signals()?;
            let cancel = stop.clone();
            let mut hangup = signal(SignalKind::hangup()).step("cannot wait for SIGHUP")?;

            tasks::spawn(async move {
                tokio::select! {
                    _ = ended => cancel.cancel(),
                    _ = hangup.recv() => cancel.cancel(),
                }
            });

            let running = progress.step("running pods on the nodes");
            let findings = Box::pin(connectivity::check(&client, &self.nodes, limits, &stop)).await;

            match findings {
                Ok(_) => running.done("the pods have terminated"),
                Err(_) => running.failed(),
            }

            findings
        })?;

        let text = findings
            .iter()
            .map(ConnectivityFinding::to_string)
            .collect::<Vec<_>>()
            .join("\n");

        (if outer.is_json() { outer } else { self.output }).print(&json!(findings), &text)?;
        connectivity::verdict(&findings)
    }
}
