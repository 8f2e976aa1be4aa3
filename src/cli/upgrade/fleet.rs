//! The hosts of a cluster during an upgrade: finds and locks them, and changes one at a time between checks of health.

use std::time::{Duration, Instant};

use clap::Args;
use command::failure::{Failure, FailureCode};
use command::process::run;
use command::progress::ProgressReporter;
use kontiki_backup::restore::{JOURNAL_LABEL, journal_name};
use kontiki_host::role::ServiceRole;
use kontiki_host::upgrade::hosts::{self, HostInspection, UpgradeHost};
use kontiki_host::upgrade::login::{HostLock, HostLogin};
use netproxy::views::{items, text};

use super::survey;
use crate::cli::member::ConnectionFlags;

const SYSTEM_CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const POLL_PAUSE: Duration = Duration::from_millis(500);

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
    /// How long the cluster must stay healthy after each host.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = crate::cli::access::duration)]
    settle: Duration,
    /// How long to wait for the cluster to become healthy.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = crate::cli::access::duration)]
    timeout: Duration,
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

    pub(super) fn feature_level(&self) -> Result<u32, Failure> {
        run(async { Ok(self.connection.members()?.feature_levels().await?.used) })
    }

    /// Waits until the servers other than this host can carry the cluster.
    pub(super) fn wait_for_others(&self, host: &UpgradeHost) -> Result<(), Failure> {
        self.wait(
            &format!("the cluster is not healthy enough to restart {}", host.label()),
            Duration::ZERO,
            async || {
                Ok(hosts::unhealthy(
                    &self.connection.members()?.list().await?,
                    Some(host),
                ))
            },
        )
    }

    /// Waits until no restore or undelete is being written in parts.
    ///
    /// Upgrade from 0.5.0: its servers would never write the remaining parts.
    pub(super) fn wait_for_journals(&self) -> Result<(), Failure> {
        let unfinished = async || {
            let query = [("labelSelector", JOURNAL_LABEL)];
            let listed = self.connection.api()?.get(SYSTEM_CONFIG_MAPS, &query).await?;

            // Admission protects the name, and not the label.
            let mut names = items(&listed["items"])
                .iter()
                .map(|map| text(&map["metadata"]["name"]));
            let record = names.find(|name| name.starts_with(&journal_name("")));

            Ok(record.map(|name| format!("the ConfigMap kube-system/{name} has its remaining objects")))
        };

        self.wait("a restore or an undelete has not ended", Duration::ZERO, unfinished)
            .map_err(|failure| {
                failure.fix("repeat the command after `kontiki volume wait`; to give up those objects, delete the ConfigMap")
            })
    }

    /// Waits until a restarted host and the cluster work, and have done so for a while.
    pub(super) fn wait_after(&self, one: &ReachedHost) -> Result<(), Failure> {
        let what = format!(
            "the cluster is not healthy after the restart of {}",
            one.host.label()
        );

        self.wait(&what, self.settle, async || self.fault(&one.host).await)?;

        one.login
            .run("keep the service running on", &["verify"])
            .map(drop)
    }

    /// Says what is wrong with the servers, or with the node of this host.
    pub(super) async fn fault(&self, host: &UpgradeHost) -> Result<Option<String>, Failure> {
        let api = self.connection.api()?;
        api.send("/readyz", &[], "*/*", None).await?;

        if let Some(node) = &host.node
            && !hosts::is_ready(&api.get(&format!("/api/v1/nodes/{node}"), &[]).await?)
        {
            return Ok(Some(format!("node {node} is not Ready")));
        }

        Ok(hosts::unhealthy(&self.connection.members()?.list().await?, None))
    }

    fn wait(
        &self,
        what: &str,
        lasting: Duration,
        fault: impl AsyncFn() -> Result<Option<String>, Failure>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut healthy_since = None;

        run(async {
            loop {
                match fault().await.unwrap_or_else(|failure| Some(failure.summary())) {
                    None if healthy_since.get_or_insert_with(Instant::now).elapsed() >= lasting => {
                        return Ok(());
                    }
                    None => {}
                    Some(why) if began.elapsed() >= self.timeout => {
                        return Err(Failure::new(FailureCode::TimedOut, what).why(why));
                    }
                    Some(_) => healthy_since = None,
                }

                tokio::time::sleep(POLL_PAUSE).await;
            }
        })
    }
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
