//! `kontiki upgrade apply` and `rollback`: replace the program of all hosts. The hosts record the progress, so either command
//! continues where an earlier one has stopped, also from another machine.

use std::path::{Path, PathBuf};

use clap::Args;
use command::failure::{Failure, FailureCode};
use command::output::answer;
use command::process::run;
use command::progress::ProgressReporter;
use kontiki_backup::folder::Backup;
use kontiki_host::files::UPGRADE_DIR;
use kontiki_host::role::ServiceRole;
use kontiki_host::upgrade::login::HostLock;
use kontiki_host::upgrade::release::KontikiRelease;
use kontiki_host::upgrade::signature::PublisherKey;

use super::fleet::{FleetFlags, ReachedHost, UpgradeFleet, feature_level, print_order};
use super::health;
use crate::cli::member::ConnectionFlags;

pub(super) const BACKUP_DIR: &str = "/var/backups/kontiki-upgrade";

#[derive(Debug, Args)]
pub(in crate::cli) struct UpgradeApplyArgs {
    /// Directory on this machine, or URL, with the SHA256SUMS and the archives of a release.
    release: String,
    /// Checksum that the file SHA256SUMS must have. A URL with http:// needs it or --public-key.
    #[arg(long, value_name = "SUM")]
    sha256: Option<String>,
    /// Public key of the publisher, in PEM. The release must then have its signature in SHA256SUMS.sig.
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
    /// Where the contacted server writes a backup first: a directory on its host, or s3://, gs:// or az://BUCKET/FOLDER.
    #[arg(long, value_name = "DIR", default_value = BACKUP_DIR, value_parser = crate::cli::backup::directory)]
    backup: PathBuf,
    /// Install although a host does not meet the requirements, and run no test pods.
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    fleet: FleetFlags,
}

impl UpgradeApplyArgs {
    pub(super) fn run(&self, progress: &ProgressReporter) -> Result<(), Failure> {
        let key = self.public_key.as_deref().map(PublisherKey::read).transpose()?;
        let mut release = KontikiRelease::open(&self.release, self.sha256.as_deref(), key.as_ref())?;
        run(async { super::survey::check_release(&self.fleet.connection.api()?).await })?;
        let mut fleet = self.fleet.reach(progress)?;
        self.check(&fleet, &release)?;

        let pending: Vec<_> = fleet
            .hosts
            .iter()
            .filter(|one| !one.has_upgraded_to(&release))
            .collect();

        for one in &pending {
            let processor = one.found.get("processor");
            release.archive(processor)?;

            one.found
                .package()
                .map(|format| release.package(processor, format))
                .transpose()?;
        }

        if self.fleet.dry_run {
            return print_order(&pending, &format!("install kontiki {}", release.version));
        }

        if !pending.is_empty() {
            self.prepare(&pending, &mut release, progress)?;
        }

        let step: Vec<_> = ["switch", "new", "previous"]
            .into_iter()
            .chain(self.no_check.then_some("--no-check"))
            .collect();

        for (done, one) in pending.iter().enumerate() {
            let running = progress.step(&format!("upgrading {}", one.host.label()));

            let mut upgrade = || {
                self.fleet
                    .health
                    .wait_for_others(&self.fleet.connection, &one.host)?;
                fleet.holds.iter_mut().try_for_each(HostLock::check)?;
                one.login.run("upgrade", &step)?;
                one.wait_after_restart(&self.fleet.health, &self.fleet.connection)
            };

            upgrade().map_err(|failure| {
                failure.fix(format!(
                    "{} of {} hosts are upgraded; repeat the command to continue, or roll back with `kontiki upgrade rollback`",
                    fleet.hosts.len() - pending.len() + done,
                    fleet.hosts.len()
                ))
            })?;

            running.done(&format!("{} upgraded", one.host.label()));
        }

        fleet
            .hosts
            .iter()
            .try_for_each(|one| one.login.run("finish the upgrade of", &["finish"]).map(drop))?;

        answer(&format!(
            "{} of {} hosts run kontiki {}; `kontiki upgrade rollback` works until `kontiki upgrade commit`",
            fleet.hosts.len(),
            fleet.hosts.len() + fleet.skipped.len(),
            release.version
        ))
    }

    fn check(&self, fleet: &UpgradeFleet, release: &KontikiRelease) -> Result<(), Failure> {
        let mut servers = fleet
            .skipped
            .iter()
            .filter(|host| host.role == ServiceRole::Server);

        if let Some(old) = servers.find(|host| host.version.as_ref() != Some(&release.version)) {
            return Err(Failure::new(
                FailureCode::Skew,
                format!("{} does not run kontiki {}", old.label(), release.version),
            )
            .why("no node may be newer than a server")
            .fix("upgrade a server before you leave it out"));
        }

        run(async {
            for one in &fleet.hosts {
                if let Some(why) = health::fault(&self.fleet.connection, &one.host).await? {
                    return Err(Failure::new(FailureCode::Conflict, "the cluster is not ready for the upgrade").why(why).fix(
                        "repair the host, leave a worker node out with --skip, or undo an upgrade with `kontiki upgrade rollback`",
                    ));
                }
            }

            Ok(())
        })
    }

    /// Everything that can fail without a restart comes before the first one.
    fn prepare(
        &self,
        pending: &[&ReachedHost],
        release: &mut KontikiRelease,
        progress: &ProgressReporter,
    ) -> Result<(), Failure> {
        for one in pending {
            one.receive(release, progress)?;
        }

        for one in pending.iter().filter(|one| one.host.role == ServiceRole::Server) {
            one.plan(release)?;
        }

        back_up(&self.fleet.connection, &self.backup, progress)?;

        let level = feature_level(&self.fleet.connection)?;
        pending.iter().try_for_each(|one| one.keep(release, level))
    }
}

/// Lets the contacted server write a backup.
pub(super) fn back_up(
    connection: &ConnectionFlags,
    dir: &Path,
    progress: &ProgressReporter,
) -> Result<(), Failure> {
    let running = progress.step("writing a backup");
    let backup: Backup = run(connection.members()?.create_backup(dir))?;

    running.done(&format!("backup {} written to {}", backup.name, dir.display()));
    Ok(())
}

pub(super) fn roll_back(flags: &FleetFlags, progress: &ProgressReporter) -> Result<(), Failure> {
    let level = feature_level(&flags.connection).map_err(|failure| {
        match failure.is(FailureCode::Unavailable) {
        true => failure.fix(format!(
            "if no server works, run on each: sudo {UPGRADE_DIR}/previous/kontiki install server; if that \
             directory has a package, install it instead"
        )),
        false => failure,
    }
    })?;

    let mut fleet = flags.reach(progress)?;

    fleet
        .hosts
        .iter()
        .try_for_each(|one| one.host.check_rollback(&one.found, level))?;

    if let Some([one, other]) = fleet
        .hosts
        .windows(2)
        .find(|pair| pair[0].found.get("release") != pair[1].found.get("release"))
    {
        return Err(Failure::new(
            FailureCode::Conflict,
            "the hosts would roll back to different versions",
        )
        .why(format!(
            "{} and {} had different last upgrades",
            one.host.label(),
            other.host.label()
        ))
        .fix("leave out with --skip those that the last upgrade has not reached"));
    }

    let mut pending: Vec<_> = fleet
        .hosts
        .iter()
        .filter(|one| one.found.get("running") != "previous")
        .collect();

    // No node may be newer than a server, but a server that is down cannot wait.
    pending.sort_by_key(|one| (!one.host.is_down, one.host.role == ServiceRole::Server));

    if flags.dry_run {
        return print_order(&pending, "install the previous program");
    }

    for one in pending {
        let running = progress.step(&format!("returning {} to its previous program", one.host.label()));

        let mut go_back = || {
            if !one.host.is_down {
                flags.health.wait_for_others(&flags.connection, &one.host)?;
            }

            flags.health.wait_for_journals(&flags.connection)?;

            fleet.holds.iter_mut().try_for_each(HostLock::check)?;
            one.host
                .check_rollback(&one.found, feature_level(&flags.connection)?)?;

            one.login
                .run("roll back", &["switch", "previous", "new", "--no-check"])?;

            // Further servers may be down, and come next.
            if one.host.is_down {
                Ok(())
            } else {
                one.wait_after_restart(&flags.health, &flags.connection)
            }
        };

        go_back().map_err(|failure| failure.or_fix("remove the cause, and repeat the command"))?;
        running.done(&format!("{} rolled back", one.host.label()));
    }

    let all = fleet.hosts.len() + fleet.skipped.len();

    answer(&format!(
        "{} of {all} hosts run their previous program",
        fleet.hosts.len()
    ))
}
