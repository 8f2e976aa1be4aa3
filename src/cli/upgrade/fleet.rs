//! The hosts of a cluster during an upgrade: finds and locks them, and prepares each for its new program.

use clap::Args;
use command::failure::{Failure, FailureCode};
use command::process::run;
use command::progress::ProgressReporter;
use kontiki_host::role::ServiceRole;
use kontiki_host::upgrade::hosts::{self, HostInspection, UpgradeHost};
use kontiki_host::upgrade::login::{HostLock, HostLogin};
use kontiki_host::upgrade::release::KontikiRelease;
use netproxy::views::items;

use super::health::HealthFlags;
use super::survey;
use crate::cli::member::ConnectionFlags;

#[derive(Debug, Args)]
pub(in crate::cli) struct FleetFlags {
    #[command(flatten)]
    pub(super) connection: ConnectionFlags,
    /// Command that logs in to other hosts, such as 'ssh -l admin -i KEY'. The account is root, or has sudo without a password.
    #[arg(long, value_name = "COMMAND", default_value = "ssh")]
    ssh: String,
    /// Destination for SSH of a host that is not reached at its address in the cluster. Can be repeated.
    #[arg(long, value_name = "NAME=DESTINATION", value_parser = destination)]
    host: Vec<(String, String)>,
    /// Hosts to leave as they are.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    skip: Vec<String>,
    #[command(flatten)]
    pub(super) health: HealthFlags,
    /// Check the hosts and print their order, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
}

pub(super) struct ReachedHost {
    pub(super) host: UpgradeHost,
    pub(super) login: HostLogin,
    pub(super) found: HostInspection,
}

pub(super) struct UpgradeFleet {
    /// In the order of an upgrade.
    pub(super) hosts: Vec<ReachedHost>,
    pub(super) skipped: Vec<UpgradeHost>,
    pub(super) holds: Vec<HostLock>,
}

fn destination(text: &str) -> Result<(String, String), &'static str> {
    let pair = text
        .split_once('=')
        .filter(|(name, place)| !name.is_empty() && !place.is_empty());

    pair.map(|(name, place)| (name.to_owned(), place.to_owned()))
        .ok_or("expected NAME=DESTINATION, such as worker=admin@192.0.2.7")
}

impl FleetFlags {
    /// Logs in to every host, and changes none.
    pub(super) fn reach(&self, progress: &ProgressReporter) -> Result<UpgradeFleet, Failure> {
        if self.connection.local()?.is_some() {
            return Err(Failure::new(
                FailureCode::Usage,
                "the hosts of a local cluster have no installation to change",
            )
            .fix("replace the binary on this machine, and run `kontiki local restart HOST` for each host"));
        }

        let all = run(async {
            let servers = self
                .connection
                .members()?
                .with_quorum(FailureCode::Unavailable)
                .await?;

            let api = self.connection.api()?;
            let nodes = api.get("/api/v1/nodes", &[]).await?;

            if let Some(warning) = survey::operations(&api).await {
                eprintln!("{warning}");
            }

            Ok(hosts::list(&servers, items(&nodes["items"])))
        })?;

        let mut named = self.skip.iter().chain(self.host.iter().map(|(name, _)| name));

        if let Some(name) = named.find(|name| all.iter().all(|host| host.name != **name)) {
            return Err(Failure::new(
                FailureCode::NotFound,
                format!("no such host in this cluster: {name}"),
            )
            .fix("use a name of `kontiki member list` or `kubectl get nodes`"));
        }

        let mut fleet = UpgradeFleet {
            hosts: Vec::new(),
            skipped: Vec::new(),
            holds: Vec::new(),
        };

        for host in all {
            if self.skip.contains(&host.name) || (host.role == ServiceRole::Agent && host.version.is_none()) {
                let why = if self.skip.contains(&host.name) {
                    "--skip"
                } else {
                    "it runs another kubelet"
                };

                progress
                    .step("")
                    .done(&format!("{} left out: {why}", host.label()));

                fleet.skipped.push(host);
                continue;
            }

            let running = progress.step(&format!("inspecting {}", host.label()));
            let login = self.login(&host)?;

            if host.role == ServiceRole::Server || fleet.holds.is_empty() {
                fleet.holds.push(login.hold()?);
            }

            let found = HostInspection::parse(&login.run("inspect", &["inspect"])?);
            host.check(&found)?;
            running.done(&format!("{} inspected", host.label()));
            fleet.hosts.push(ReachedHost { host, login, found });
        }

        Ok(fleet)
    }

    fn login(&self, host: &UpgradeHost) -> Result<HostLogin, Failure> {
        let given = self
            .host
            .iter()
            .rfind(|(name, _)| *name == host.name)
            .map(|(_, destination)| destination);

        let destination = given.or(host.address.as_ref()).ok_or_else(|| {
            Failure::new(
                FailureCode::NotFound,
                format!("{} reports no address", host.label()),
            )
            .fix(format!("add --host {}=DESTINATION", host.name))
        })?;

        let own = kontiki_cluster::config::address::HostAddresses::read();
        let is_own = given.is_none() && own.usable().any(|address| destination.parse() == Ok(address));

        Ok(HostLogin {
            label: host.label(),
            ssh: (!is_own).then(|| (self.ssh.clone(), destination.clone())),
        })
    }
}

impl ReachedHost {
    /// Whether an upgrade has installed this release, and the service has started with it.
    pub(super) fn has_upgraded_to(&self, release: &KontikiRelease) -> bool {
        self.found.get("release") == release.id && self.found.get("running") == "new"
    }

    /// Copies the release to the host, unless it is there.
    pub(super) fn receive(
        &self,
        release: &mut KontikiRelease,
        progress: &ProgressReporter,
    ) -> Result<(), Failure> {
        if self.found.get("release") == release.id {
            return Ok(());
        }

        let running = progress.step(&format!("copying the release to {}", self.host.label()));
        let (archive, sum) = release.archive(self.found.get("processor"))?;

        self.login.run_with(
            "copy the release to",
            &["receive", &release.id, &sum],
            archive.into(),
        )?;

        if let Some(format) = self.found.package() {
            let (package, sum) = release.package(self.found.get("processor"), format)?;

            self.login
                .run_with("copy the package to", &["receive_package", &sum], package.into())?;
        }

        running.done(&format!("{} has the release", self.host.label()));
        Ok(())
    }

    /// Checks a server with the received program. Only that knows what it can follow, and each server has its own disk.
    pub(super) fn plan(&self, release: &KontikiRelease) -> Result<(), Failure> {
        self.login
            .run("plan the upgrade on", &["plan", &release.id])
            .map(drop)
    }

    /// Waits until the restarted host and the cluster work, and checks that the service has not ended meanwhile.
    pub(super) fn wait_after_restart(
        &self,
        health: &HealthFlags,
        connection: &ConnectionFlags,
    ) -> Result<(), Failure> {
        health.wait_until_settled(connection, &self.host)?;
        self.login
            .run("keep the service running on", &["verify"])
            .map(drop)
    }

    /// Saves the present program for a rollback. `level` is the feature level of the cluster.
    pub(super) fn keep(&self, release: &KontikiRelease, level: u32) -> Result<(), Failure> {
        // The first new server raises a lower level to that of the previous release, which is no commit.
        let level = level.max(raft_store::FEATURE_LEVEL_MIN).to_string();

        self.login
            .run(
                "save the binary of",
                &["keep", &release.id, &self.host.id, &level],
            )
            .map(drop)
    }
}

pub(super) fn feature_level(connection: &ConnectionFlags) -> Result<u32, Failure> {
    run(async { Ok(connection.members()?.feature_levels().await?.used) })
}

/// The answer of a dry run.
pub(super) fn print_order(hosts: &[&ReachedHost], action: &str) -> Result<(), Failure> {
    let lines = hosts
        .iter()
        .zip(1..)
        .map(|(one, number)| format!("{number:3}  {}: {action}\n", one.host.label()));

    command::output::answer(&format!(
        "{}nothing was changed (--dry-run)",
        lines.into_iter().collect::<String>()
    ))
}
