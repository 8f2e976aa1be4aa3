//! `kontiki monitoring export`: the alerts and the dashboard that belong to this version.

use std::path::PathBuf;

use clap::Subcommand;
use command::failure::{Failure, FailureContext};
use json_tree::json;

use super::member::OutputFormat;

const FILES: [(&str, &str); 2] = [
    (
        "kontiki-alerts.yaml",
        include_str!("../../examples/monitoring/alerts.yaml"),
    ),
    (
        "kontiki-dashboard.json",
        include_str!("../../examples/monitoring/dashboard.json"),
    ),
];

#[derive(Debug, Subcommand)]
pub(super) enum MonitoringVerb {
    /// Write the alerting rules for Prometheus and the dashboard for Grafana.
    Export {
        /// Directory for the two files.
        dir: PathBuf,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
}

impl MonitoringVerb {
    pub(super) fn run(self) -> Result<(), Failure> {
        let Self::Export { dir, output } = self;
        let mut written = Vec::new();

        for (name, text) in FILES {
            let path = dir.join(name).display().to_string();

            std::fs::create_dir_all(&dir)
                .and_then(|()| std::fs::write(dir.join(name), text))
                .step(&format!("cannot write {path}"))?;

            written.push(path);
        }

        output.print(&json!(written), &written.join("\n"))
    }
}
