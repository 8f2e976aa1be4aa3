//! Decides which scheduled backups a server removes.
//!
//! Its *anchor* is its own last backup that is older than the kept time. From there on, its own backups have every state. So it
//! removes only what ends before the anchor: its own backups, those of removed servers, and those of earlier histories.
//!
//! The date of a host can jump, so the age of a backup is the sum of the steps from each backup to the next. A step that is longer
//! than the interval, or negative, is an outage or a jump, and does not count with its length.

use command::failure::Failure;
use jiff::{SignedDuration, Timestamp};

use crate::folder::Backup;
use crate::history::{BackupHistory, ReadPosition};
use crate::moment::RestoreTarget;

/// A backup may begin this late, or by a tenth of the interval, without an outage.
const DELAY_MIN: SignedDuration = SignedDuration::from_secs(5);

#[derive(Clone, Copy)]
pub(crate) struct BackupRetention {
    pub(crate) every: SignedDuration,
    pub(crate) keep: SignedDuration,
}

/// The backups in a directory, from the point of view of the server that prunes them.
pub(crate) struct ServerBackups<'h, 'a> {
    pub(crate) histories: &'h [BackupHistory<'a>],
    pub(crate) own: &'h BackupHistory<'a>,
    pub(crate) server: &'h str,
    /// The members of the cluster. Each removes its own backups.
    pub(crate) servers: &'h [String],
}

impl BackupRetention {
    /// The index of the last backup that is older than the kept time. `times` are those of one server's scheduled backups, in
    /// the order in which it wrote them.
    pub(crate) fn anchor(self, times: &[Timestamp], now: Timestamp) -> Option<usize> {
        let step_max = self.every.saturating_add((self.every / 10).max(DELAY_MIN));
        let mut measured = SignedDuration::ZERO;
        let mut later = now;

        // A host that is often off has only long steps, so these count as one interval each. One of them may be a jump ahead, and
        // so may another one for each jump back.
        let mut outages: i32 = -1;

        for (index, time) in times.iter().enumerate().rev() {
            match later.duration_since(*time) {
                step if step.is_negative() => outages -= 1,
                step if step > step_max => outages += 1,
                step => measured = measured.saturating_add(step),
            }

            if measured.saturating_add(self.every.saturating_mul(outages.max(0))) > self.keep {
                return Some(index);
            }

            later = *time;
        }

        None
    }
}

impl<'a> ServerBackups<'_, 'a> {
    /// The backups to remove before the next one is written.
    pub(crate) fn expired(
        &self,
        retention: BackupRetention,
        now: Timestamp,
        read: ReadPosition<'_>,
    ) -> Result<Vec<&'a Backup>, Failure> {
        let BackupRetention { every, keep } = retention;
        let own = self.own.scheduled_by(self.server);
        let times: Vec<_> = own.iter().map(|backup| backup.time).collect();
        let is_old = |time| now.duration_since(time) > keep;

        // If new backups have been failing, the number that the kept time needs stays in any case.
        let needed = usize::try_from(keep.as_secs() / every.as_secs()).unwrap_or(usize::MAX);

        let (Some(anchor), Some(anchor_max)) = (retention.anchor(&times, now), own.len().checked_sub(needed))
        else {
            return Ok(Vec::new());
        };

        let anchor = anchor.min(anchor_max);

        let mut expired = own[..anchor].to_vec();
        let position = own[anchor].revision;

        for history in self.histories {
            let is_own = history.name == self.own.name;

            // A history that went on beside this one belongs to another cluster.
            if !is_own && !self.own.follows(history, history.end(read)?) {
                continue;
            }

            for backup in history.backups.iter().copied().filter(|backup| backup.scheduled) {
                let is_expired = match is_own {
                    true if backup.server == self.server || self.servers.contains(&backup.server) => false,
                    true => {
                        backup.revision <= position
                            && read(backup, RestoreTarget::Latest)?.revision <= position
                    }
                    false => is_old(read(backup, RestoreTarget::Latest)?.time),
                };

                expired.extend(is_expired.then_some(backup));
            }
        }

        Ok(expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::{Folder, GAP, TestBackup, backup_of_server, member, time};

    /// Server 1 of the history `b` writes a backup every 10 seconds and keeps 20. Server 2 is a member too.
    #[track_caller]
    fn check(backups: &[&TestBackup], now: i64, expected: &[usize]) {
        let folder = Folder::of(backups);
        let histories = BackupHistory::all(&folder.backups);
        let own = BackupHistory::own(&histories, &member("b", 0)).unwrap();

        let place = ServerBackups {
            histories: &histories,
            own,
            server: "1",
            servers: &["1".into(), "2".into()],
        };

        let retention = BackupRetention {
            every: SignedDuration::from_secs(10),
            keep: SignedDuration::from_secs(20),
        };

        let expired = place
            .expired(retention, time(now), &|backup, at| folder.read(backup, at))
            .unwrap();

        let mut indexes: Vec<usize> = expired
            .iter()
            .map(|backup| backup.name.parse().unwrap())
            .collect();

        indexes.sort();
        assert_eq!(indexes, expected);
    }

    fn own_backups() -> [TestBackup; 4] {
        [
            backup_of_server(1)
                .history("b")
                .snapshot(10, time(0))
                .frame(20, time(10)),
            backup_of_server(1)
                .history("b")
                .snapshot(20, time(10))
                .frame(30, time(20)),
            backup_of_server(1)
                .history("b")
                .snapshot(30, time(20))
                .frame(40, time(30)),
            backup_of_server(1)
                .history("b")
                .snapshot(40, time(30))
                .frame(50, time(40)),
        ]
    }

    #[test]
    fn a_backup_stays_until_its_successor_is_older_than_the_kept_time() {
        let own = own_backups();
        let own = own.each_ref();

        check(&own, 30, &[]);
        check(&own, 31, &[0]);
        check(&own, 41, &[0, 1]);
    }

    #[test]
    fn a_clock_that_jumps_ahead_removes_nothing() {
        let own = own_backups();
        let own = own.each_ref();

        check(&own, 1_000_000, &[]);
        check(&own[..1], 1_000_000, &[]);
    }

    #[test]
    fn only_time_that_has_passed_makes_a_backup_old() {
        const YEAR: i64 = 365 * 86_400;

        let retention = BackupRetention {
            every: SignedDuration::from_secs(10),
            keep: SignedDuration::from_secs(20),
        };

        for (case, seconds, now, anchor) in [
            ("no jump", &[0, 10, 20, 30][..], 35, Some(1)),
            ("just after a jump", &[0, 10, 20], YEAR, None),
            ("later", &[0, 10, 20, YEAR, YEAR + 10], YEAR + 15, Some(1)),
            ("a start with an early date", &[0, 10, -YEAR, 12], 22, None),
            ("two such starts", &[0, -YEAR, 2, -YEAR, 4], 14, None),
            ("a late date was corrected", &[YEAR, 0, 10, 20], 25, Some(1)),
            ("the host is often off", &[0, 100, 200, 300, 400], 500, Some(1)),
        ] {
            let times: Vec<_> = seconds
                .iter()
                .map(|second| Timestamp::constant(*second, 0))
                .collect();
            assert_eq!(
                retention.anchor(&times, Timestamp::constant(now, 0)),
                anchor,
                "{case}"
            );
        }
    }

    #[test]
    fn backups_of_a_removed_server_go_once_they_end_before_the_kept_time() {
        let own = own_backups();
        let own = own.each_ref();

        let others = [
            &backup_of_server(7)
                .history("b")
                .snapshot(5, time(0))
                .frame(15, time(5)),
            &backup_of_server(7).snapshot(15, time(5)).frame(30, time(20)),
            &backup_of_server(8)
                .history("b")
                .snapshot(15, time(5))
                .frame(31, time(21)),
            &backup_of_server(2)
                .history("b")
                .snapshot(5, time(0))
                .frame(15, time(5)),
            &backup_of_server(7)
                .history("b")
                .unscheduled()
                .snapshot(5, time(0)),
        ];

        check(&[&own[..], &others[..]].concat(), 41, &[0, 1, 4, 5]);
    }

    #[test]
    fn the_only_copy_of_a_recent_state_stays_whatever_the_clock_of_its_server_says() {
        let own = own_backups();
        let own = own.each_ref();

        check(
            &[
                &backup_of_server(7)
                    .history("b")
                    .snapshot(5, time(-900))
                    .frame(35, time(-890)),
                &backup_of_server(1)
                    .history("b")
                    .snapshot(40, time(30))
                    .frame(50, time(40)),
            ],
            41,
            &[],
        );
        check(
            &[
                &own[..],
                &[&backup_of_server(7)
                    .history("b")
                    .snapshot(5, time(-900))
                    .frame(35, time(-890))][..],
            ]
            .concat(),
            41,
            &[0, 1],
        );
    }

    #[test]
    fn an_earlier_history_goes_after_the_kept_time_unless_it_has_continued() {
        let own = [
            &backup_of_server(1)
                .history("b")
                .follows("a", 90)
                .snapshot(GAP + 10, time(100))
                .frame(GAP + 20, time(110)),
            &backup_of_server(1)
                .history("b")
                .follows("a", 90)
                .snapshot(GAP + 20, time(110))
                .frame(GAP + 30, time(120)),
        ];

        check(
            &[
                own[0],
                own[1],
                &backup_of_server(2)
                    .history("a")
                    .snapshot(50, time(0))
                    .frame(90, time(10)),
            ],
            115,
            &[],
        );
        check(
            &[
                own[0],
                own[1],
                &backup_of_server(2)
                    .history("a")
                    .snapshot(50, time(0))
                    .frame(90, time(10)),
            ],
            121,
            &[2],
        );
        check(
            &[
                own[0],
                own[1],
                &backup_of_server(1).snapshot(50, time(0)).frame(90, time(10)),
            ],
            121,
            &[2],
        );
        check(
            &[
                own[0],
                own[1],
                &backup_of_server(1)
                    .history("a")
                    .snapshot(50, time(0))
                    .frame(91, time(10)),
            ],
            121,
            &[],
        );
    }
}
