//! Checks the backups of the objects: those that this server writes, and whether the cluster has any.
//!
//! The destination is listed on a separate thread, one list at a time, because it can be slow or hang and a status has a
//! deadline. A delay counts only from the time when this server has had the schedule and a quorum, so that a restart or an
//! outage is not reported as an overdue backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode};
use jiff::{SignedDuration, Timestamp};
use kontiki_backup::destination::{DamageNote, DamageNotes};
use kontiki_backup::files::is_url;
use kontiki_backup::folder::cluster_of;
use kontiki_backup::request::BackupReport;
use kontiki_backup::schedule::{BackupRunner, BackupSchedule};
use parking_lot::{Condvar, Mutex, MutexGuard};
use values::command_line;

use super::advice::{ServerSelector, span};
use super::catalog::FindingName;
use super::finding::HealthFinding;

/// An object store charges for a list, so it is not repeated earlier.
pub(super) const LISTED_AGE_MAX: Duration = Duration::from_secs(60);
/// How long the previous list stands in for one that does not end.
const PATIENCE: Duration = Duration::from_secs(30);
/// The archive follows the state within about a second.
const ARCHIVE_DELAY_MAX: SignedDuration = SignedDuration::from_secs(40);

/// How long a snapshot may take to be written, at least and at most. Between the two, it is the interval of the schedule.
const BACKUP_DELAYS: (SignedDuration, SignedDuration) =
    (SignedDuration::from_secs(40), SignedDuration::from_mins(15));

/// Without a schedule, an older backup does not count.
const BACKUP_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The backups of this server. Clones share the last list.
#[derive(Clone)]
pub(super) struct BackupLister {
    backups: BackupRunner,
    data: PathBuf,
    state: Arc<(Mutex<BackupListerState>, Condvar)>,
}

#[derive(Default)]
struct BackupListerState {
    /// The last list, when it was begun, and the backup that was being continued then.
    last: Option<(BackupReport, Instant, Option<String>)>,
    /// What verifications had noted in the directory of that list.
    damage: Vec<DamageNote>,
    running: Option<Instant>,
    /// The schedule, and since when this server could follow it.
    followed: Option<(BackupSchedule, Instant)>,
}

/// The backups of this server, and how certain that is.
pub(super) struct BackupListing {
    pub(super) report: BackupReport,
    /// Whether the destination has not answered.
    is_late: bool,
    /// When the backup was made whose archive is being written.
    open: Option<Timestamp>,
    /// The failed verifications that no good one has followed.
    damage: Vec<DamageNote>,
}

impl BackupLister {
    pub(super) fn new(backups: BackupRunner, data: PathBuf) -> Self {
        Self {
            backups,
            data,
            state: Arc::default(),
        }
    }

    /// The present schedule and its progress, with a list that is at most `max_age` old if a new one takes at most
    /// `wait_max`. It blocks for that time.
    pub(super) fn read(&self, max_age: Duration, wait_max: Duration) -> BackupListing {
        let asked = Instant::now();
        let step = self.backups.last_step();
        let name = step.backup.as_ref().map(|backup| backup.name.clone());
        let mut state = self.lock();

        let is_fresh = |state: &BackupListerState| {
            state.last.as_ref().is_some_and(|(report, began, continued)| {
                let max_age = if report.directory.as_deref().is_some_and(is_url) {
                    LISTED_AGE_MAX
                } else {
                    max_age
                };

                *began >= asked || (asked.duration_since(*began) <= max_age && *continued == name)
            })
        };

        while !is_fresh(&state) {
            let began = *state.running.get_or_insert_with(|| self.start(name.clone()));

            // No later caller waits for a destination that hangs.
            let Some(left) = wait_max.checked_sub(began.min(asked).elapsed()) else {
                break;
            };

            self.state.1.wait_for(&mut state, left);
        }

        // An object store usually takes longer than a status waits. Its archive shows meanwhile that it works.
        let stands_in = state.last.as_ref().is_some_and(|(report, began, _)| {
            report.directory.as_deref().is_some_and(is_url) || began.elapsed() < LISTED_AGE_MAX + PATIENCE
        });

        let is_late = state
            .running
            .is_some_and(|began| !stands_in || began.elapsed() > PATIENCE);

        let mut report = state.last.as_ref().map(|last| last.0.clone()).unwrap_or_default();
        let mut damage = state.damage.clone();
        drop(state);

        // An invalid schedule is the failure of the step.
        report.schedule = BackupSchedule::of(&self.backups.store.view()).unwrap_or_default();

        if let Some(BackupSchedule { directory, .. }) = &report.schedule
            && report.directory.as_ref() != Some(directory)
        {
            damage.clear();
            let schedule = report.schedule.clone();
            let directory = Some(directory.clone());

            // A list that has ended in a panic has no directory.
            let unlisted = report.unlisted.filter(|_| report.directory.is_none());

            report = BackupReport {
                schedule,
                directory,
                unlisted,
                ..BackupReport::default()
            };
        }

        let open = step.backup.filter(|_| step.archives_to == report.directory);

        report
            .lost
            .take_if(|lost| open.as_ref().is_none_or(|open| open.name != *lost));

        let archives_to = step.archives_to;
        let archived_until = step.archived_until;
        let failure = step.failure;

        let last = report
            .last
            .take()
            .or(open.clone().filter(|_| report.lost.is_none()));

        let images_failure = self.backups.images_failure();
        let verification = self.backups.verification();

        let report = BackupReport {
            archives_to,
            archived_until,
            failure,
            last,
            images_failure,
            verification,
            removal_failure: step.removal_failure,
            is_remote: report.is_remote || report.directory.as_deref().is_some_and(is_url),
            lacks_export: self.backups.lacks_export(),
            ..report
        };

        BackupListing {
            report,
            is_late,
            open: open.map(|open| open.time),
            damage,
        }
    }

    /// How long this server has been able to follow the present schedule. Must be called regularly.
    pub(super) fn followed_for(&self, schedule: Option<&BackupSchedule>, has_quorum: bool) -> Duration {
        let schedule = schedule.filter(|_| has_quorum);
        let mut state = self.lock();

        if state.followed.as_ref().map(|(followed, _)| followed) != schedule {
            state.followed = schedule.map(|schedule| (schedule.clone(), Instant::now()));
        }

        state
            .followed
            .as_ref()
            .map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    fn start(&self, continued: Option<String>) -> Instant {
        let listing = self.clone();
        let began = Instant::now();

        std::thread::spawn(move || {
            let report = contained(|| BackupReport::of(&listing.backups, &listing.data));
            let damage = report.directory.as_deref().map(|dir| listing.damage_in(dir));

            let mut state = listing.lock();

            // A destination that does not answer says nothing about known damage.
            if let Ok(damage) = damage.transpose() {
                state.damage = damage.unwrap_or_default();
            }

            state.last = Some((report, began, continued));
            state.running = None;
            listing.state.1.notify_all();
        });

        began
    }

    fn damage_in(&self, dir: &Path) -> Result<Vec<DamageNote>, Failure> {
        let cluster = cluster_of(&self.backups.store.view());
        DamageNotes::new(dir, &cluster).all()
    }

    fn lock(&self) -> MutexGuard<'_, BackupListerState> {
        self.state.0.lock()
    }
}

/// After a panic the backups count as not checked, because an empty report would say that there are none.
fn contained(list: impl FnOnce() -> BackupReport) -> BackupReport {
    controller_runtime::panics::contain("status", "", list).unwrap_or_else(|| BackupReport {
        unlisted: Some(Failure::new(
            FailureCode::Other,
            "an internal error has ended the list; the log has it",
        )),
        ..BackupReport::default()
    })
}

impl BackupListing {
    /// `followed` is the time for which the server has had this schedule and a quorum.
    pub(super) fn findings(
        &self,
        server: &ServerSelector,
        followed: Duration,
        now: Timestamp,
    ) -> Vec<HealthFinding> {
        let BackupReport {
            schedule,
            failure,
            unlisted,
            lost,
            ..
        } = &self.report;

        if let Some(failure) = failure {
            let what = format!("backups fail on {server}: {}", failure.summary());

            let fix = match failure
                .advice()
                .filter(|advice| advice.contains(command::disk_identity::CONSENT))
            {
                Some(advice) => format!("on {}: {advice}", server.0),
                None => format!(
                    "correct that on {}, or choose another place: kontiki backup schedule DIR",
                    server.0
                ),
            };

            let failing = server.finding(FindingName::BackupFailing, what, fix);
            return [failing]
                .into_iter()
                .chain(self.of_verification(server))
                .chain(self.of_removal(server))
                .collect();
        }

        let mut found: Vec<_> = self.of_verification(server).into_iter().collect();
        found.extend(self.of_removal(server));

        let Some(schedule) = schedule else {
            return found;
        };

        let place = schedule.directory.display();
        found.extend(self.of_images(server));
        found.extend(self.of_shortening(server));

        if let Some(failure) = unlisted {
            found.push(server.unchecked("the backups", failure.summary()));
        } else if self.is_late {
            found.push(server.unchecked("the backups", format_args!("{place} was not listed in time")));
        }

        found.extend(lost.as_ref().map(|name| {
            let what =
                format!("the backup {name}, whose archive {server} continues, is no longer in {place}");

            server.finding(
                FindingName::BackupLost,
                what,
                format!("the server writes a new one within minutes; find out what removes files in {place}"),
            )
        }));

        let delay = self.delay(schedule, followed, now);

        // Silence would count as the end of an earlier finding.
        if delay.is_none() && self.looks_late(schedule, now) {
            found.push(server.unchecked(
                "the backups",
                "they are late, but it has just started or has had no quorum",
            ));
        }

        found.extend(delay.map(|delay| {
            let fix = format!(
                "check that {place} responds and is fast enough, and {}",
                server.log()
            );

            server.finding(FindingName::BackupOverdue, format!("{server} {delay}"), fix)
        }));

        found
    }

    fn of_images(&self, server: &ServerSelector) -> Option<HealthFinding> {
        let failure = self.report.images_failure.as_ref()?;
        let what = format!("backups of pushed images fail on {server}: {}", failure.summary());

        Some(server.finding(
            FindingName::BackupFailing,
            what,
            format!("correct that on {}", server.0),
        ))
    }

    fn of_removal(&self, server: &ServerSelector) -> Option<HealthFinding> {
        let failure = self.report.removal_failure.as_ref()?;

        Some(server.finding(
            FindingName::BackupRemovalFailing,
            format!("{server} cannot remove old backups: {}", failure.summary()),
            "allow the servers to delete files in the destination; they try again with the next backup",
        ))
    }

    fn of_shortening(&self, server: &ServerSelector) -> Option<HealthFinding> {
        let since = self.report.shortened_to?;

        Some(server.finding(
            FindingName::BackupArchiveShortened,
            format!("{server} has given up archived changes for lack of room; before {since:.0}, only the moments of its backups can be restored"),
            "stop the client that keeps rewriting large objects, or use a larger destination",
        ))
    }

    /// A verification of the schedule or of a user has failed, and no later one has passed.
    fn of_verification(&self, server: &ServerSelector) -> Option<HealthFinding> {
        let BackupReport {
            directory,
            verification,
            last_verified,
            ..
        } = &self.report;

        let of_schedule = verification
            .as_ref()
            .filter(|own| last_verified.is_none_or(|verified| verified <= own.attempted))
            .and_then(|own| own.reported_failure());

        let noted = self.damage.first().map(|note| note.summary.clone());
        let summary = noted.or_else(|| of_schedule.map(Failure::summary))?;
        let command = command_line!("kontiki backup verify {}", directory.as_ref()?);

        Some(server.finding(
            FindingName::BackupDamaged,
            format!("the backups of {server} have failed their verification: {summary}"),
            format!("see what to do; run {}", server.run(&command)),
        ))
    }

    /// Whether the recorded times alone show a delay.
    fn looks_late(&self, schedule: &BackupSchedule, now: Timestamp) -> bool {
        let allowed = schedule
            .every
            .saturating_add(schedule.every.clamp(BACKUP_DELAYS.0, BACKUP_DELAYS.1));

        let newest = self.open.or(self.report.last.as_ref().map(|last| last.time));
        let archived = self.report.archived_until.filter(|_| self.open.is_some());

        newest.is_some_and(|time| now.duration_since(time) > allowed)
            || archived.is_some_and(|until| now.duration_since(until) > ARCHIVE_DELAY_MAX)
    }

    fn delay(&self, schedule: &BackupSchedule, followed: Duration, now: Timestamp) -> Option<String> {
        let followed = SignedDuration::try_from(followed).unwrap_or(SignedDuration::MAX);
        let allowed = schedule.every.clamp(BACKUP_DELAYS.0, BACKUP_DELAYS.1);
        let words = |time: SignedDuration| span(time.as_secs().unsigned_abs());

        let Some(open) = self.open else {
            return (followed > allowed).then(|| "has written no backup for its schedule".to_owned());
        };

        let silence = self
            .report
            .archived_until
            .map_or(followed, |until| now.duration_since(until));

        let age = now.duration_since(open);

        if silence.min(followed) > ARCHIVE_DELAY_MAX {
            Some(format!(
                "has not archived the changes of the last {}",
                words(silence)
            ))
        } else {
            let is_overdue = age.saturating_sub(schedule.every).min(followed) > allowed;
            is_overdue.then(|| format!("has written no backup for {}", words(age)))
        }
    }
}

/// The findings of a cluster whose servers have given these reports.
pub(super) fn recommendation(reports: &[&BackupReport], now: Timestamp) -> Vec<HealthFinding> {
    of_export(reports)
        .into_iter()
        .chain(of_recency(reports, now))
        .collect()
}

fn of_export(reports: &[&BackupReport]) -> Option<HealthFinding> {
    let is_used = |report: &BackupReport| report.schedule.is_some() || report.last.is_some();
    let report = reports
        .iter()
        .find(|report| report.is_remote && report.lacks_export && is_used(report))?;

    Some(HealthFinding::new(
        FindingName::BackupKeysNotExported,
        "",
        format!(
            "the key of the backups in {} was never exported, so they are lost together with the servers",
            report.directory.as_ref()?.display()
        ),
        "on a server: kontiki backup export-keys FILE",
    ))
}

fn of_recency(reports: &[&BackupReport], now: Timestamp) -> Option<HealthFinding> {
    let is_scheduled = reports.iter().any(|report| report.schedule.is_some());
    let mut recent: Vec<(&Path, bool)> = Vec::new();

    for BackupReport {
        last,
        directory,
        verification,
        archives_to,
        ..
    } in reports
    {
        // Without a schedule, only the backups beside the data of the server have an archive.
        let is_local = archives_to == directory;

        // The schedule verifies its backups itself, and a failure has a finding of its own.
        let is_verified = verification
            .as_ref()
            .is_some_and(|own| own.failure.is_none() || own.reported_failure().is_some());

        let last = last
            .as_ref()
            .filter(|last| is_scheduled || (!is_local && now.duration_since(last.time) < BACKUP_AGE_MAX));

        recent.extend(
            last.zip(directory.as_deref())
                .map(|(last, dir)| (dir, is_verified || last.verified.is_some())),
        );
    }

    match recent.first() {
        // The servers name the cause.
        None if reports
            .iter()
            .any(|report| report.failure.is_some() || report.lost.is_some()) =>
        {
            None
        }
        None if is_scheduled => Some(HealthFinding::new(
            FindingName::NoRecentBackup,
            "",
            "the first backup is not complete yet",
            "wait for it",
        )),
        None if reports.iter().any(|report| report.archives_to.is_some()) => Some(HealthFinding::new(
            FindingName::BackupOnlyLocal,
            "",
            "the backups are only on the disks of the servers, and lack the data of volumes",
            "kontiki backup schedule DIR",
        )),
        None => Some(HealthFinding::new(
            FindingName::NoRecentBackup,
            "",
            "there is no recent backup",
            "kontiki backup schedule DIR",
        )),
        Some(_) if recent.iter().any(|(_, is_verified)| *is_verified) => None,
        Some((dir, _)) => {
            let fix = command_line!("kontiki backup verify --boot {}", dir);

            Some(HealthFinding::new(
                FindingName::BackupNotVerified,
                "",
                "the last backup is not verified",
                fix,
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_not_checked_after_a_panic() {
        let every = SignedDuration::from_hours(1);

        let schedule = Some(BackupSchedule {
            directory: "/b".into(),
            every,
            keep: every,
            verify_every: None,
        });

        let report = BackupReport {
            schedule,
            ..contained(|| panic!("planted"))
        };

        let listed = BackupListing {
            report,
            is_late: false,
            open: None,
            damage: Vec::new(),
        };

        let found = listed.findings(
            &ServerSelector::named("a".into()),
            Duration::ZERO,
            Timestamp::UNIX_EPOCH,
        );

        assert!(
            found
                .iter()
                .any(|one| one.is(FindingName::ServerCheckIncomplete) && one.what.contains("internal error"))
        );
    }

    #[test]
    fn any_failed_verification_is_reported_until_a_later_one_passes() {
        let time = |second| Timestamp::constant(second, 0);

        for (code, last_verified, is_reported) in [
            (FailureCode::Damaged, None, true),
            (FailureCode::Other, Some(time(5)), true),
            (FailureCode::Damaged, Some(time(15)), false),
            (FailureCode::Unavailable, None, false),
        ] {
            let verification = kontiki_backup::schedule::BackupVerification {
                attempted: time(10),
                failure: Some(Failure::new(code, "failed")),
                ..Default::default()
            };

            let listed = BackupListing {
                report: BackupReport {
                    directory: Some("/b".into()),
                    verification: Some(verification),
                    last_verified,
                    ..BackupReport::default()
                },
                is_late: false,
                open: None,
                damage: Vec::new(),
            };

            let found = listed.of_verification(&ServerSelector::named("a".into()));
            assert_eq!(found.is_some(), is_reported, "{code:?}");
        }
    }

    #[test]
    fn backups_that_leave_the_hosts_need_an_export_and_local_ones_a_schedule() {
        let names = |report: &BackupReport| -> Vec<_> {
            let found = recommendation(&[report], Timestamp::UNIX_EPOCH);
            let known = [FindingName::BackupKeysNotExported, FindingName::BackupOnlyLocal];
            known
                .into_iter()
                .filter(|name| found.iter().any(|one| one.is(*name)))
                .collect()
        };

        let mut report = BackupReport {
            directory: Some("/b".into()),
            archives_to: Some("/b".into()),
            last: Some(Default::default()),
            lacks_export: true,
            ..BackupReport::default()
        };

        assert_eq!(names(&report), [FindingName::BackupOnlyLocal]);

        report.schedule = Some(BackupSchedule {
            directory: "/b".into(),
            every: BACKUP_AGE_MAX,
            keep: BACKUP_AGE_MAX,
            verify_every: None,
        });

        assert_eq!(names(&report), []);
        report.is_remote = true;
        assert_eq!(names(&report), [FindingName::BackupKeysNotExported]);
        report.lacks_export = false;
        assert_eq!(names(&report), []);
    }

    #[test]
    fn a_schedule_that_makes_no_progress_is_overdue() {
        let now = Timestamp::UNIX_EPOCH;
        let ago = |seconds: Option<i64>| seconds.map(|seconds| now - SignedDuration::from_secs(seconds));
        let every = SignedDuration::from_hours(1);

        let schedule = Some(BackupSchedule {
            directory: "/b".into(),
            every,
            keep: every,
            verify_every: None,
        });

        // The seconds for which the schedule was followed, and since the backup and the last frame.
        for (followed, backup, frame, expected) in [
            (800, None, None, None),
            (1000, None, None, Some("has written no backup for its schedule")),
            (9000, Some(4000), Some(1), None),
            (
                9000,
                Some(4600),
                Some(1),
                Some("has written no backup for 76 minutes"),
            ),
            (5, Some(90_000), Some(90_000), None),
            (
                9000,
                Some(100),
                Some(50),
                Some("has not archived the changes of the last 50 seconds"),
            ),
        ] {
            let report = BackupReport {
                schedule: schedule.clone(),
                archived_until: ago(frame),
                ..BackupReport::default()
            };

            let listed = BackupListing {
                report,
                is_late: false,
                open: ago(backup),
                damage: Vec::new(),
            };

            let found = listed.findings(
                &ServerSelector::named("a".into()),
                Duration::from_secs(followed),
                now,
            );

            assert_eq!(
                found.iter().any(|one| one.is(FindingName::ServerCheckIncomplete)),
                followed == 5,
                "{backup:?}"
            );

            assert_eq!(
                found.first().and_then(|one| one.what.strip_prefix("server a ")),
                expected,
                "{backup:?}"
            );
        }
    }
}
