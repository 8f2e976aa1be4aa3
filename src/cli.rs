//! The command line: commands and flags, as docs/reference/cli.md describes them. Each command is implemented in its own module.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgMatches, Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use command::failure::{Failure, FailureCode};
use kontiki_cluster::config::files::HostSettings;

mod about;
mod access;
mod agent;
mod api;
mod apply;
mod audit;
mod backup;
mod cert;
mod check;
mod config;
mod connection;
mod controller_flags;
mod dev;
mod export;
mod extras;
mod get;
mod help;
mod history;
mod image;
mod images;
mod import;
mod install;
mod keys;
mod kubeconfig;
mod local;
mod log;
mod member;
mod monitoring;
mod node;
mod notify;
mod parts;
mod recover;
mod rehearsal;
mod restore;
mod revert;
mod rotate;
mod secrets;
mod separate;
mod server;
mod server_dir;
mod settings;
mod start_files;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod token;
mod top;
mod ui;
mod upgrade;
mod volume;
mod witness;

/// A complete Kubernetes cluster in a single binary.
#[derive(Debug, Parser)]
#[command(name = "kontiki", version = kontiki_cluster::skew::VERSION, propagate_version = true, arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    verb: CliVerb,
    #[command(flatten)]
    log: log::LogFlags,
}

// The order is that of the help, and decides under which of its headings a command stands.
#[derive(Debug, Subcommand)]
enum CliVerb {
    /// Show whether the cluster is healthy, and what to do if it is not.
    Status(status::StatusArgs),
    /// Show what uses the store and the server.
    Top(top::TopArgs),
    /// Print a link that opens the web UI as the user of the kubeconfig.
    Ui(ui::UiArgs),
    /// Show the settings of the server on this host, and change those of the running cluster.
    Config {
        #[command(subcommand)]
        verb: config::ConfigVerb,
    },
    /// Push images to the cluster without a registry, and list and remove them.
    Image {
        #[command(subcommand)]
        verb: image::ImageVerb,
    },
    /// Apply the objects in files as one transaction: all of them, or none.
    Apply(apply::ApplyArgs),
    /// List the built-in volumes, move them to other nodes, and recover those of a lost node.
    Volume {
        #[command(subcommand)]
        verb: volume::VolumeVerb,
    },
    /// List the changes of an object: when, by whom, and in which fields.
    History(history::HistoryArgs),
    /// Compare an object at two times, or list everything that has changed between them.
    Diff(history::DiffArgs),
    /// Show the last writer of each field of an object.
    Blame(history::BlameArgs),
    /// Show objects as they were at a time or a revision.
    Get(get::GetArgs),
    /// Revert an object to the content that it had at a time or a revision.
    Revert(revert::RevertArgs),
    /// Create a deleted object again, or a deleted namespace with its contents.
    Undelete(apply::UndeleteArgs),
    /// Create, schedule and verify backups of a running cluster.
    Backup(backup::BackupCommandArgs),
    /// Restore an object, a namespace or a lost cluster to a time or a revision.
    Restore(restore::RestoreArgs),
    /// Make a new cluster from the data of one stopped server or witness, after the majority of the servers was lost.
    Recover(recover::RecoverArgs),
    /// Create the data of a first server from a cluster of kubeadm, k3s, RKE2 or k0s.
    Import(Box<import::ImportArgs>),
    /// Write the cluster for upstream's control plane, or namespaces as manifests.
    Export {
        #[command(subcommand)]
        verb: export::ExportVerb,
    },
    /// Check whether this host can run a server, a worker node or a witness, or whether the network of the cluster works.
    Check(Box<check::CheckArgs>),
    /// Install Kontiki on this host as a systemd service.
    Install {
        #[command(subcommand)]
        verb: install::InstallVerb,
    },
    /// Manage the tokens with which hosts join.
    Token {
        #[command(subcommand)]
        verb: token::TokenVerb,
    },
    /// List, remove and replace the servers and witnesses of a cluster.
    Member {
        #[command(subcommand)]
        verb: member::MemberVerb,
    },
    /// Upgrade a cluster to a new version, or roll back.
    Upgrade {
        #[command(subcommand)]
        verb: upgrade::UpgradeVerb,
    },
    /// Remove Kontiki from this host, with its pods, network rules and data.
    Uninstall(install::UninstallArgs),
    /// Create kubeconfigs for other users, and print that of a container.
    Kubeconfig {
        #[command(subcommand)]
        verb: kubeconfig::KubeconfigVerb,
    },
    /// List and rotate the certificates of the server or worker node on this host, and the CAs of the cluster.
    Cert {
        #[command(subcommand)]
        verb: cert::CertVerb,
    },
    /// Rotate the key that encrypts Secrets, and encrypt further resources.
    Secrets(secrets::SecretsArgs),
    /// Manage clusters on this machine that run in network namespaces.
    Local {
        #[command(subcommand)]
        verb: local::LocalVerb,
    },
    /// Run an API server, controllers and a scheduler without root, for tests of operators.
    Dev(Box<dev::DevArgs>),
    /// Run a control-plane replica, and a worker node unless --no-agent is given.
    Server(Box<server::ServerArgs>),
    /// Run a worker node that joins the cluster of a server.
    Agent(Box<agent::AgentArgs>),
    /// Run a witness: a third vote that lets a cluster of two servers tolerate the loss of one.
    Witness(Box<witness::WitnessArgs>),
    /// Run only the controllers, in the place of kube-controller-manager.
    Controllers(Box<separate::ControllersArgs>),
    /// Run only the scheduler, in the place of kube-scheduler.
    Scheduler(separate::SchedulerArgs),
    /// Run only the service proxy, in the place of kube-proxy.
    Proxy(Box<separate::ProxyArgs>),
    /// Test the receivers to which the cluster sends its findings.
    Notify {
        #[command(subcommand)]
        verb: notify::NotifyVerb,
    },
    /// Export alerts and a dashboard.
    Monitoring {
        #[command(subcommand)]
        verb: monitoring::MonitoringVerb,
    },
    /// Print the versions of kontiki and of Kubernetes.
    Version(about::VersionArgs),
    /// Print a script that completes commands and flags in a shell.
    Completion(about::CompletionArgs),
}

impl Cli {
    /// Parses the command line of this process. `kontiki server` and `kontiki agent` take settings that it does not contain
    /// from the environment and from configuration files.
    ///
    /// # Errors
    /// A configuration file or a variable is invalid.
    pub fn read() -> Result<Self, Failure> {
        Self::parse_own(|error| error.exit())
    }

    fn parse_own(refused: fn(clap::Error) -> Failure) -> Result<Self, Failure> {
        let mut words: Vec<OsString> = std::env::args_os().collect();
        let mut matches = help::grouped(Self::command())
            .try_get_matches_from(&words)
            .map_err(refused)?;

        if let Some((name @ ("server" | "agent" | "witness"), command)) = matches.subcommand() {
            words.extend(configured(name, command)?);
            matches = Self::command().try_get_matches_from(&words).map_err(refused)?;
        }

        Self::from_arg_matches(&matches).map_err(refused)
    }

    /// Reads the configuration of this server or agent and the files that it names, as its next start would. Nothing is applied.
    fn check_files() -> Result<(), Failure> {
        let parsed = Self::parse_own(|error| {
            // The usage follows after an empty line.
            let text = error.to_string();
            let message = text.split("\n\n").next().unwrap_or_default();
            Failure::new(FailureCode::Usage, message.trim_start_matches("error: "))
        });

        match parsed?.verb {
            CliVerb::Server(server) => server.check_files(),
            CliVerb::Agent(agent) => agent.check_files(),
            _ => Ok(()),
        }
    }

    /// Runs the command.
    ///
    /// # Errors
    /// The failure of the command, with its exit code.
    pub fn run(self) -> Result<(), Failure> {
        self.log.start()?;
        let progress = command::progress::ProgressReporter::new(self.log.quiet);

        match self.verb {
            CliVerb::Status(status) => status.run(),
            CliVerb::Top(top) => top.run(),
            CliVerb::Ui(ui) => ui.run(&progress),
            CliVerb::Config { verb } => verb.run(&built()),
            CliVerb::Image { verb } => verb.run(&progress),
            CliVerb::Apply(apply) => apply.run(),
            CliVerb::Volume { verb } => verb.run(&progress),
            CliVerb::History(history) => history.run(),
            CliVerb::Diff(diff) => diff.run(),
            CliVerb::Blame(blame) => blame.run(),
            CliVerb::Get(get) => get.run(),
            CliVerb::Revert(revert) => revert.run(),
            CliVerb::Undelete(undelete) => undelete.run(),
            CliVerb::Backup(backup) => backup.run(&progress),
            CliVerb::Restore(restore) => restore.run(&progress),
            CliVerb::Recover(recover) => recover.run(),
            CliVerb::Import(import) => import.run(&progress),
            CliVerb::Export { verb } => verb.run(),
            CliVerb::Check(check) => check.run(&built(), &progress),
            CliVerb::Install { verb } => verb.run(&built(), &progress),
            CliVerb::Token { verb } => verb.run(&progress),
            CliVerb::Member { verb } => verb.run(),
            CliVerb::Upgrade { verb } => verb.run(&progress),
            CliVerb::Uninstall(uninstall) => uninstall.run(&built(), &progress),
            CliVerb::Kubeconfig { verb } => verb.run(),
            CliVerb::Cert { verb } => verb.run(&progress),
            CliVerb::Secrets(secrets) => secrets.run(),
            CliVerb::Local { verb } => verb.run(&progress),
            CliVerb::Dev(dev) => dev.run(&progress),
            CliVerb::Server(server) => server.run(Self::check_files),
            CliVerb::Agent(agent) => agent.run(Self::check_files),
            CliVerb::Witness(witness) => witness.run(),
            CliVerb::Controllers(controllers) => controllers.run(),
            CliVerb::Scheduler(scheduler) => scheduler.run(),
            CliVerb::Proxy(proxy) => proxy.run(),
            CliVerb::Notify { verb } => verb.run(),
            CliVerb::Monitoring { verb } => verb.run(),
            CliVerb::Version(version) => version.run(),
            CliVerb::Completion(completion) => completion.run(Self::command()),
        }
    }

    /// Whether the log, and therefore the failure of the command, is written as JSON.
    pub fn logs_json(&self) -> bool {
        self.log.is_json()
    }
}

/// The arguments of `kontiki server` or `kontiki agent` from the environment and from configuration files.
fn configured(name: &str, given: &ArgMatches) -> Result<Vec<OsString>, Failure> {
    let root = built();
    let command = root.find_subcommand(name).expect("the command exists");

    let settings =
        HostSettings::of_command(command, given.get_one::<PathBuf>("config").map(PathBuf::as_path))?;

    settings.arguments(&root, command, Some(given))
}

/// The command line, with the flags that all commands share.
fn built() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

pub use dev::test_program;
