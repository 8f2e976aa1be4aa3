//! `kontiki upgrade job`: upgrades the host of a Job of system-upgrade-controller.
//!
//! It takes the same steps as `kontiki upgrade apply` does on that host, so `kontiki upgrade rollback` undoes both. The controller
//! repeats a Job that fails, and each run continues where the last one has stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::process::run;
use command::progress::ProgressReporter;
use kontiki_host::role::ServiceRole;
use kontiki_host::upgrade::hosts::{self, HostInspection, UpgradeHost};
use kontiki_host::upgrade::login::HostLogin;
use kontiki_host::upgrade::pod::{UpgradePod, in_container};
use kontiki_host::upgrade::release::KontikiRelease;
use kontiki_host::upgrade::turn::{self, PlanProgress};
use netproxy::views::items;

use super::apply::BACKUP_DIR;
use super::fleet::ReachedHost;
use super::health::HealthFlags;
use crate::cli::member::ConnectionFlags;

/// The Jobs of all nodes ask for the Plan at this interval.
const POLL_PAUSE: Duration = Duration::from_secs(3);
const AFTER_FAILURE: &str =
    "remove the cause, then delete the Plan and apply it again; the later hosts wait meanwhile";

#[derive(Debug, Args)]
pub(in crate::cli) struct UpgradeJobArgs {
    /// Directory in the container with the SHA256SUMS and the archives of the release.
    release: PathBuf,
    #[command(flatten)]
    health: HealthFlags,
}

struct UpgradeJob<'a> {
    pod: &'a UpgradePod,
    /// It acts as the service account, which may only read.
    connection: ConnectionFlags,
    health: &'a HealthFlags,
    progress: &'a ProgressReporter,
}

/// The cluster at the moment at which it is the turn of this host.
struct Turn {
    hosts: Vec<UpgradeHost>,
    own: UpgradeHost,
    attempt: String,
}

impl UpgradeJobArgs {
    pub(super) fn run(&self, progress: &ProgressReporter) -> Result<(), Failure> {
        let pod = UpgradePod::read()?;
        let mut release = KontikiRelease::open(&in_container(&self.release).to_string_lossy(), None, None)?;
        let program = std::env::current_exe().step("cannot find the binary of this process")?;

        pod.on_host(|| {
            let job = UpgradeJob {
                pod: &pod,
                connection: ConnectionFlags::of_client(pod.api.clone()),
                health: &self.health,
                progress,
            };

            job.run(&mut release, &in_container(&program))
        })
    }
}

impl UpgradeJob<'_> {
    /// `program` is the binary of the release.
    fn run(&self, release: &mut KontikiRelease, program: &Path) -> Result<(), Failure> {
        let turn = run(self.wait_for_turn())?;
        let label = turn.own.label();

        if turn.own.role == ServiceRole::Agent && turn.own.version.is_none() {
            return answer(&format!("{label} left out: it runs another kubelet"));
        }

        let login = HostLogin {
            label: label.clone(),
            ssh: None,
        };

        let _lock = login.hold()?;
        refuse_repetition(&login, &turn.attempt)?;
        turn::check_version(&turn.hosts, &turn.own, &release.version)?;

        let found = HostInspection::parse(&login.run("inspect", &["inspect"])?);

        turn.own.check(&found).map_err(|failure| {
            failure.fix(format!(
                "upgrade this host yourself, and give its node the label plan.upgrade.cattle.io/{}=disabled",
                self.pod.plan
            ))
        })?;

        let one = ReachedHost {
            host: turn.own.clone(),
            login,
            found,
        };

        if one.has_upgraded_to(release) {
            one.wait_after_restart(self.health, &self.connection)?;
        } else if !was_installed_with(&one, release, program)? {
            self.prepare(&turn, &one, release)?;
            self.switch(&turn, &one)?;
        }

        answer(&format!("{label} runs kontiki {}", release.version))
    }

    async fn wait_for_turn(&self) -> Result<Turn, Failure> {
        loop {
            let plan = self.plan().await?;
            let servers = self.connection.members()?.list().await?;
            let nodes = self.connection.api()?.get("/api/v1/nodes", &[]).await?;
            let hosts = hosts::list(&servers, items(&nodes["items"]));

            let own = hosts
                .iter()
                .find(|host| host.node.as_ref() == Some(&self.pod.node));

            let own = own.cloned().ok_or_else(|| {
                Failure::new(
                    FailureCode::NotFound,
                    format!("no such node in this cluster: {}", self.pod.node),
                )
            })?;

            match plan.awaited(&hosts, &own, &self.pod.hash)? {
                Some(awaited) => self.wait_for(awaited).await?,
                None => {
                    let attempt = plan.attempt;
                    return Ok(Turn { hosts, own, attempt });
                }
            }
        }
    }

    async fn wait_for(&self, awaited: &UpgradeHost) -> Result<(), Failure> {
        answer(&format!("waiting for the Job of {}", awaited.label()))?;

        loop {
            tokio::time::sleep(POLL_PAUSE).await;

            match self.plan().await {
                Ok(plan) if plan.is_applying(awaited) => {}
                Ok(_) => return Ok(()),
                Err(failure) if failure.is(FailureCode::NotFound) => return Err(failure),
                // The API pauses while a single server restarts.
                Err(failure) => tracing::info!(error = failure.summary(), "cannot read the Plan, retrying"),
            }
        }
    }

    async fn plan(&self) -> Result<PlanProgress, Failure> {
        let namespace = self.pod.api.namespace();
        let path = format!(
            "/apis/upgrade.cattle.io/v1/namespaces/{namespace}/plans/{}",
            self.pod.plan
        );
        Ok(PlanProgress::of(&self.connection.api()?.get(&path, &[]).await?))
    }

    /// The steps that restart nothing.
    fn prepare(&self, turn: &Turn, one: &ReachedHost, release: &mut KontikiRelease) -> Result<(), Failure> {
        self.health.wait_for_others(&self.connection, &one.host)?;
        one.receive(release, self.progress)?;

        // No Job knows whether the server before it was selected, so each server keeps a backup of its own.
        if one.host.role == ServiceRole::Server {
            one.plan(release)?;
            super::apply::back_up(
                &ConnectionFlags::of_own_server()?,
                Path::new(BACKUP_DIR),
                self.progress,
            )?;
        }

        // The last Job of an upgrade cannot tell the other hosts that it has ended.
        if turn::has_reached_all(&turn.hosts, &one.host) {
            one.login.run("finish the last upgrade of", &["finish"])?;
        }

        one.keep(release, super::fleet::feature_level(&self.connection)?)?;
        self.health.wait_for_others(&self.connection, &one.host)
    }

    fn switch(&self, turn: &Turn, one: &ReachedHost) -> Result<(), Failure> {
        let running = self.progress.step(&format!("upgrading {}", one.host.label()));

        let result = one
            .login
            .run("upgrade", &["switch", "new", "previous"])
            .and_then(|_| one.wait_after_restart(self.health, &self.connection));

        if let Err(failure) = result {
            let step = ["record_failure", &turn.attempt, &failure.summary()];
            one.login.run("record the failure on", &step)?;
            return Err(failure.fix(AFTER_FAILURE));
        }

        running.done(&format!("{} upgraded", one.host.label()));
        Ok(())
    }
}

/// The controller repeats a Job for ever, and each repetition would restart the service twice.
fn refuse_repetition(login: &HostLogin, attempt: &str) -> Result<(), Failure> {
    let earlier = login.run("inspect", &["failure", attempt])?;

    if earlier.is_empty() {
        return Ok(());
    }

    let what = format!("the upgrade of {} has failed, and is not repeated", login.label);
    Err(Failure::new(FailureCode::Conflict, what)
        .why(earlier.trim())
        .fix(AFTER_FAILURE))
}

/// Whether the host has got this release in another way, as a node that joins after the upgrade has.
fn was_installed_with(one: &ReachedHost, release: &KontikiRelease, program: &Path) -> Result<bool, Failure> {
    // An interrupted Job may have replaced the binary, and not restarted the service.
    let is_under_way = one.found.get("release") == release.id;

    if is_under_way || one.host.version.as_ref() != Some(&release.version) {
        return Ok(false);
    }

    let compared = one
        .login
        .run("inspect", &["compare", &program.to_string_lossy()])?;
    Ok(compared.trim() == "same")
}
