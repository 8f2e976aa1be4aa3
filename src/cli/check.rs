//! `kontiki check`: whether this host can run a server or a worker node.

mod cluster;

use std::path::PathBuf;

use clap::{Args, Command, Subcommand};
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::process::run;
use command::progress::ProgressReporter;
use json_tree::json;
use kontiki_cluster::config::files::HostSettings;
use kontiki_host::check::cis::{CisControlResult, CisTarget, CisVerdict};
use kontiki_host::check::{IntendedUse, check, refusal, repair};
use kontiki_host::finding::HostFinding;
use kontiki_host::role::ServiceRole;

use super::api::{UserClient, administrator};
use super::member::OutputFormat;
use super::table::{cell, table};

/// Flags of `kontiki check`.
#[derive(Debug, Args)]
#[command(disable_help_subcommand = true)]
pub(super) struct CheckArgs {
    #[command(subcommand)]
    other: Option<CheckVerb>,
    /// What the host is to run; by default what is installed, or a server.
    #[arg(value_enum)]
    role: Option<ServiceRole>,
    /// Load missing kernel modules and set sysctls, now and for the next start of the host.
    #[arg(long)]
    fix: bool,
    /// Evaluate the controls of the CIS Kubernetes Benchmark for the installation on this host instead.
    #[arg(long, conflicts_with_all = ["fix", "join"])]
    cis: bool,
    /// URL of the server to join, whose clock is compared.
    #[arg(long, value_name = "URL")]
    join: Option<String>,
    /// Port of the API server.
    #[arg(long)]
    port: Option<u16>,
    /// Data directory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Socket of a container runtime that you run yourself; by default the one that `kontiki install` would use.
    #[arg(long, value_name = "SOCKET")]
    runtime_endpoint: Option<String>,
    /// Configuration file to read instead of those in /etc/kontiki.
    #[arg(long, env = "KONTIKI_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Debug, Subcommand)]
enum CheckVerb {
    /// Check that pods on all nodes start, resolve names, and reach each other and their Services.
    Cluster(cluster::CheckClusterArgs),
}

impl CheckArgs {
    pub(super) fn run(&self, root: &Command, progress: &ProgressReporter) -> Result<(), Failure> {
        if let Some(CheckVerb::Cluster(cluster)) = &self.other {
            let given = [
                self.role.is_some(),
                self.join.is_some(),
                self.port.is_some(),
                self.data_dir.is_some(),
            ];

            if self.fix || self.cis || given.contains(&true) {
                return Err(Failure::new(
                    FailureCode::Usage,
                    "the arguments before `cluster` are for the check of a host",
                )
                .fix("see: kontiki check cluster --help"));
            }

            return cluster.run(self.output, progress);
        }

        let role = self.role.or_else(ServiceRole::installed).unwrap_or_default();
        let wanted = self.wanted(root, role)?;

        if self.cis {
            return self.benchmark(root, &wanted);
        }

        let mut findings = check(&wanted);

        if self.fix {
            if !nix::unistd::geteuid().is_root() {
                return Err(
                    Failure::new(FailureCode::Permission, "kontiki check --fix needs root")
                        .why("it changes settings of the kernel")
                        .fix("run it with sudo"),
                );
            }

            for change in repair(&findings)? {
                progress.step("").done(&change);
            }

            findings = check(&wanted);
        }

        if self.output.is_json() {
            answer(&serde_json::to_string_pretty(&findings).step("cannot encode the findings")?)?;
        } else {
            answer(
                &findings
                    .iter()
                    .map(HostFinding::to_string)
                    .collect::<Vec<_>>()
                    .join("\n"),
            )?;
        }

        refusal(&findings, role).map_or(Ok(()), Err)
    }

    fn benchmark(&self, root: &Command, wanted: &IntendedUse) -> Result<(), Failure> {
        let IntendedUse {
            role,
            has_node,
            data_dir,
            ..
        } = wanted;

        let settings = self.settings(root, wanted.role)?;
        let own = data_dir.join(role.to_string());

        if let Err(error) = std::fs::read_dir(&own) {
            let code = if error.kind() == std::io::ErrorKind::NotFound {
                FailureCode::NotFound
            } else {
                FailureCode::Permission
            };

            return Err(Failure::new(code, format!("cannot read {}", own.display()))
                .why(error)
                .fix("run the command with sudo on an installed host"));
        }

        let extends_tokens = run(async {
            let url = kontiki_cluster::config::own_url::find(data_dir, &settings);
            let api = UserClient::of(administrator(&url, data_dir)?);

            let (_, stored) = super::settings::stored(&api).await?;
            let value = stored["data"]["extend-token-expiration"].as_str();
            Ok(value.map(str::trim) == Some("true"))
        });

        let answers = CisTarget {
            role: *role,
            has_node: *has_node,
            data_dir,
            settings: &settings,
            extends_tokens,
        }
        .answers();

        let row = |answer: &CisControlResult| {
            let problem = answer
                .problem
                .iter()
                .map(|problem| format!(": {problem}"))
                .collect::<String>();

            vec![
                answer.control.to_owned(),
                cell(&json!(answer.result)),
                format!("{}{problem}", answer.text),
            ]
        };

        let [pass, fail, manual, other] = [
            CisVerdict::Pass,
            CisVerdict::Fail,
            CisVerdict::Manual,
            CisVerdict::NotApplicable,
        ]
        .map(|verdict| answers.iter().filter(|answer| answer.result == verdict).count());

        let rows = table(&["CONTROL", "RESULT", "SUBJECT"], answers.iter().map(row));

        self.output.print(
            &json!(answers),
            &format!(
                "{rows}\n\n{pass} pass, {fail} fail, {manual} are yours to decide, {other} do not apply"
            ),
        )?;

        if fail == 0 {
            Ok(())
        } else {
            Err(Failure::new(
                FailureCode::Unfit,
                format!("this host fails {fail} controls of the benchmark"),
            ))
        }
    }

    fn settings(&self, root: &Command, role: ServiceRole) -> Result<HostSettings, Failure> {
        HostSettings::of_command(
            root.find_subcommand(role.to_string())
                .expect("the command exists"),
            self.config.as_deref(),
        )
    }

    fn wanted(&self, root: &Command, role: ServiceRole) -> Result<IntendedUse, Failure> {
        let settings = self.settings(root, role)?;

        IntendedUse::new(role, |name| {
            let given = match name {
                "join" => self.join.clone(),
                "runtime-endpoint" => self.runtime_endpoint.clone(),
                "port" => self.port.map(|port| port.to_string()),
                "data-dir" => self.data_dir.as_ref().map(|dir| dir.display().to_string()),
                _ => None,
            };

            given.or_else(|| settings.node.get(name)?.values.first().cloned())
        })
    }
}
