//! Decides which scheduled backups of a volume are removed.
//!
//! The *horizon* is the earliest time that a restore must reach. The newest backup before it stays, because it has the data for
//! that time. As for objects, the number of backups that the kept time needs stays too, whatever the clocks say.

use std::time::Duration;

use api_objects::ids::SnapshotId;
use jiff::{SignedDuration, Timestamp};

/// A scheduled backup that the retention may remove.
#[derive(Clone, Debug)]
pub(super) struct RetentionCandidate {
    pub(super) id: SnapshotId,
    /// The later of its own time and that of its file, so that a node whose clock is behind loses no backup.
    pub(super) time: Timestamp,
}

/// What a repository is still needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepositoryUse {
    /// Its volume is backed up here at this interval, or should be.
    Current(Duration),
    /// Its volume is excluded, or has recent backups in another place.
    Former,
    /// The volume of the repository is deleted.
    Orphaned,
    /// The repository of a later password has the data for all times from the horizon on.
    Superseded,
}

/// The ids of the backups to remove.
pub(super) fn expired(
    mut backups: Vec<RetentionCandidate>,
    usage: RepositoryUse,
    keep: SignedDuration,
    horizon: Timestamp,
) -> Vec<SnapshotId> {
    backups.sort_by_key(|backup| backup.time);
    let old = backups.partition_point(|backup| backup.time < horizon);

    let removed = match usage {
        RepositoryUse::Orphaned | RepositoryUse::Superseded if old == backups.len() => old,
        RepositoryUse::Orphaned | RepositoryUse::Superseded | RepositoryUse::Former => old.saturating_sub(1),
        RepositoryUse::Current(interval) => old
            .saturating_sub(1)
            .min(backups.len().saturating_sub(needed(keep, interval))),
    };

    backups
        .into_iter()
        .take(removed)
        .map(|backup| backup.id)
        .collect()
}

/// The number of backups that cover the kept time.
fn needed(keep: SignedDuration, interval: Duration) -> usize {
    usize::try_from(keep.unsigned_abs().as_secs().div_ceil(interval.as_secs().max(1))).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use kontiki_backup::schedule::BackupSchedule;

    use super::*;

    const KEEP: SignedDuration = SignedDuration::from_secs(30);
    const CURRENT: RepositoryUse = RepositoryUse::Current(Duration::from_secs(10));

    fn time(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// The times of the backups that stay.
    fn kept(times: &[i64], usage: RepositoryUse, horizon: i64) -> Vec<i64> {
        let backups = times.iter().rev().map(|at| RetentionCandidate {
            id: SnapshotId::new(at.to_string()),
            time: time(*at),
        });

        let expired = expired(backups.collect(), usage, KEEP, time(horizon));

        times
            .iter()
            .copied()
            .filter(|at| !expired.contains(&SnapshotId::new(at.to_string())))
            .collect()
    }

    #[test]
    fn the_newest_backup_before_the_horizon_stays() {
        let times = [0, 10, 20, 30, 40, 50];

        for (usage, horizon, expected) in [
            (CURRENT, 10, &times[..]),
            (CURRENT, 11, &times[1..]),
            (CURRENT, 21, &times[2..]),
            // The backups have been failing.
            (CURRENT, 9999, &times[3..]),
            (RepositoryUse::Former, 9999, &times[5..]),
            (RepositoryUse::Orphaned, 50, &times[4..]),
            (RepositoryUse::Orphaned, 51, &[]),
            (RepositoryUse::Superseded, 50, &times[4..]),
            (RepositoryUse::Superseded, 51, &[]),
        ] {
            assert_eq!(kept(&times, usage, horizon), expected, "{usage:?} {horizon}");
        }
    }

    #[test]
    fn every_time_after_the_horizon_restores_the_same_data_as_before() {
        for pattern in 0..64 {
            let times: Vec<i64> = (0..6)
                .filter(|bit| pattern >> bit & 1 == 1)
                .map(|bit| bit * 7)
                .collect();

            for (usage, horizon) in [CURRENT, RepositoryUse::Former]
                .into_iter()
                .flat_map(|usage| (0..45).map(move |at| (usage, at)))
            {
                let kept = kept(&times, usage, horizon);
                let at = |all: &[i64], at| all.iter().copied().rfind(|one| *one <= at);

                assert!(
                    (horizon..50).all(|wanted| at(&kept, wanted) == at(&times, wanted)),
                    "{times:?} {horizon}"
                );
            }
        }
    }

    #[test]
    fn a_date_that_jumps_does_not_move_the_horizon() {
        let schedule = BackupSchedule {
            directory: "/b".into(),
            every: SignedDuration::from_secs(10),
            keep: KEEP,
            verify_every: None,
        };

        let horizon = |objects: &[i64], now| {
            let times: Vec<_> = objects.iter().copied().map(time).collect();
            schedule.horizon(&times, time(now)).map(Timestamp::as_second)
        };

        assert_eq!(horizon(&[0, 60, 70, 80, 90, 100], 105), Some(70));
        assert_eq!(horizon(&[60, 70, 80, 90, 100], 1_000_000), Some(60));
        assert_eq!(horizon(&[70, 80, 90, 100, 1_000_000], 1_000_000), None);
        assert_eq!(horizon(&[100], 1_000_000), None);

        // What was saved or deleted while the date was too early has not expired.
        assert_eq!(horizon(&[60, 70, 80, 90, -9999, 100], 105), Some(-9999));
        assert_eq!(horizon(&[], 105), None);
    }
}
