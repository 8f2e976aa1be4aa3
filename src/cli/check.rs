//! `kontiki check`: whether this host can run a server or a worker node.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::answer;
use super::member::Output;
use crate::check::{Finding, Wanted, check, refusal, repair};
use crate::failure::{Code, Failure, Step};
use crate::install::Role;
use crate::progress::Progress;

/// Flags of `kontiki check`.
#[derive(Debug, Args)]
pub(super) struct Check {
    /// What the host is to run; by default what is installed, or a server.
    #[arg(value_enum)]
    role: Option<CheckedRole>,
    /// Load missing kernel modules and set sysctls, now and for the next start of the host.
    #[arg(long)]
    fix: bool,
    /// URL of the server to join, whose clock is compared.
    #[arg(long, value_name = "URL")]
    join: Option<String>,
    /// Port of the API server.
    #[arg(long)]
    port: Option<u16>,
    /// Data directory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Configuration file to read instead of those in /etc/kontiki.
    #[arg(long, env = "KONTIKI_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CheckedRole {
    Server,
    Agent,
}

impl Check {
    pub(super) fn run(&self, progress: &Progress) -> Result<(), Failure> {
        let role = match self.role {
            Some(CheckedRole::Server) => Role::Server,
            Some(CheckedRole::Agent) => Role::Agent,
            None => Role::installed().unwrap_or_default(),
        };
        let wanted = self.wanted(role)?;
        let mut findings = check(&wanted);
        if self.fix {
            if !nix::unistd::geteuid().is_root() {
                return Err(Failure::new(Code::Permission, "kontiki check --fix needs root")
                    .why("it changes settings of the kernel")
                    .fix("run it with sudo"));
            }
            for change in repair(&findings)? {
                progress.step("").done(&change);
            }
            findings = check(&wanted);
        }
        if self.output.is_json() {
            answer(&serde_json::to_string_pretty(&findings).step("cannot encode the findings")?)?;
        } else {
            answer(&findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n"))?;
        }
        refusal(&findings, role).map_or(Ok(()), Err)
    }

    fn wanted(&self, role: Role) -> Result<Wanted, Failure> {
        let root = super::built();
        let command = root.find_subcommand(role.to_string()).expect("the command exists");
        let settings = super::settings(command, self.config.clone())?;
        Wanted::new(role, |name| {
            let given = match name {
                "join" => self.join.clone(),
                "port" => self.port.map(|port| port.to_string()),
                "data-dir" => self.data_dir.as_ref().map(|dir| dir.display().to_string()),
                _ => None,
            };
            given.or_else(|| settings.node.get(name)?.values.first().cloned())
        })
    }
}
