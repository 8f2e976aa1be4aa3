//! `kontiki install` and `kontiki uninstall`: a server, a worker node or a witness that systemd starts with the host.

use std::ffi::OsString;

use clap::{Args, Command, Subcommand};
use command::failure::{Failure, FailureCode};
use command::output::answer;
use command::progress::ProgressReporter;
use kontiki_cluster::config::files::HostSettings;
use kontiki_cluster::peers::WitnessEnrolment;
use kontiki_host::install::{InstallSettings, Installation};
use kontiki_host::role::ServiceRole;

use super::{agent, server, witness};

#[derive(Debug, Subcommand)]
pub(super) enum InstallVerb {
    /// Install a control-plane replica, and a worker node unless --no-agent is given.
    ///
    /// The flags of `kontiki server` are written to /etc/kontiki/config.yaml. Without any, the present configuration stays,
    /// and the binary is replaced by this one.
    Server(Box<InstallServerArgs>),
    /// Install a worker node that joins the cluster of a server.
    ///
    /// The flags of `kontiki agent` are written to /etc/kontiki/config.yaml. Without any, the present configuration stays,
    /// and the binary is replaced by this one.
    Agent(Box<InstallAgentArgs>),
    /// Install a witness: a third vote that lets a cluster of two servers tolerate the loss of one.
    ///
    /// The flags of `kontiki witness` are written to /etc/kontiki/config.yaml. Without any, the present configuration stays,
    /// and the binary is replaced by this one.
    Witness(Box<InstallWitnessArgs>),
}

#[derive(Debug, Args)]
pub(super) struct InstallServerArgs {
    #[command(flatten)]
    how: InstallFlags,
    #[command(flatten)]
    server: server::ServerArgs,
}

#[derive(Debug, Args)]
pub(super) struct InstallAgentArgs {
    #[command(flatten)]
    how: InstallFlags,
    #[command(flatten)]
    agent: agent::AgentArgs,
}

#[derive(Debug, Args)]
pub(super) struct InstallWitnessArgs {
    #[command(flatten)]
    how: InstallFlags,
    #[command(flatten)]
    witness: witness::WitnessArgs,
}

/// How to install.
#[derive(Debug, Args)]
struct InstallFlags {
    /// Print the files that would be written, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Write the files, but do not start the service.
    #[arg(long)]
    no_start: bool,
    /// Replace a configuration that differs.
    #[arg(long)]
    force: bool,
    /// Install although `kontiki check` finds that this host does not meet the requirements, and run no test pod.
    #[arg(long)]
    no_check: bool,
}

/// Flags of `kontiki uninstall`.
#[derive(Debug, Args)]
pub(super) struct UninstallArgs {
    /// Do not ask before the data is deleted.
    #[arg(short, long)]
    yes: bool,
    /// Keep the data of the server and its configuration.
    #[arg(long)]
    keep_data: bool,
}

impl InstallVerb {
    pub(super) fn run(self, root: &Command, progress: &ProgressReporter) -> Result<(), Failure> {
        let (role, how) = match &self {
            Self::Server(given) => (ServiceRole::Server, &given.how),
            Self::Agent(given) => (ServiceRole::Agent, &given.how),
            Self::Witness(given) => (ServiceRole::Witness, &given.how),
        };

        // The values of the flags are checked by now. The file gets them as they were typed.
        let words: Vec<OsString> = std::env::args_os().collect();
        let matches = root.clone().get_matches_from(words);
        let name = role.to_string();

        let flags = matches
            .subcommand_matches("install")
            .and_then(|install| install.subcommand_matches(&name))
            .expect("this command was given");

        if role == ServiceRole::Agent && flags.contains_id("kubeconfig") {
            return Err(Failure::new(
                FailureCode::Usage,
                "cannot install a node agent that takes the place of a kubelet",
            )
            .fix("run `kontiki agent --kubeconfig FILE` in the unit of the kubelet"));
        }

        let command = root.find_subcommand(&name).expect("the command exists");
        let configuration = InstallSettings::of_flags(role, command, flags)?;

        if let (ServiceRole::Witness, Some(token)) = (role, &configuration.token) {
            WitnessEnrolment::check_token(token)?;
        }

        let installation = Installation::plan(&configuration, how.force)?;

        if how.dry_run {
            return answer(installation.to_string().trim_end());
        }

        if !how.no_check {
            kontiki_host::install::check(&configuration)?;
        }

        installation.write(progress)?;

        if how.no_start {
            return answer("start it with: systemctl enable --now kontiki");
        }

        let next = kontiki_host::install::start(role, progress)?;

        if !how.no_check && role != ServiceRole::Witness {
            kontiki_host::connectivity::after_install(progress)?;
        }

        answer(&next)?;

        if role == ServiceRole::Server && !flags.contains_id("join") {
            progress.step("").done(
                "the objects are backed up on this host; to keep backups elsewhere, run: kontiki backup schedule s3://BUCKET/FOLDER",
            );
        }

        Ok(())
    }
}

impl UninstallArgs {
    pub(super) fn run(&self, root: &Command, progress: &ProgressReporter) -> Result<(), Failure> {
        let settings = HostSettings::of_command(root, None)?;
        kontiki_host::install::uninstall(&settings, self.keep_data, self.yes, progress)
    }
}
