//! Decides which scheduled backups a server removes.
//!
//! Its *anchor* is its own last backup that is older than the kept time. From there on, its own backups have every state. So it
//! removes only what ends before the anchor: its own backups, those of removed servers, and those of earlier histories.

use command::failure::Failure;
use jiff::{SignedDuration, Timestamp};

use crate::folder::Backup;
use crate::history::{BackupHistory, ReadPosition};
use crate::moment::RestoreTarget;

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

impl<'a> ServerBackups<'_, 'a> {
    /// The backups to remove before the next one is written.
    pub(crate) fn expired(
        &self,
        BackupRetention { every, keep }: BackupRetention,
        now: Timestamp,
        read: ReadPosition<'_>,
    ) -> Result<Vec<&'a Backup>, Failure> {
        let own = self.own.scheduled_by(self.server);
        let is_old = |time| now.duration_since(time) > keep;

        // A clock that jumps ahead makes every backup seem old, so the number that the kept time needs stays in any case.
        let needed = usize::try_from(keep.as_secs() / every.as_secs()).unwrap_or(usize::MAX);
        let candidates = &own[..(own.len() + 1).saturating_sub(needed.max(1))];

        let Some(anchor) = candidates.iter().rposition(|backup| is_old(backup.time)) else {
            return Ok(Vec::new());
        };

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
    use crate::history::tests::{Folder, member, time};

    /// Server 1 of the history `b` writes a backup every 10 seconds and keeps 20. Server 2 is a member too.
    #[track_caller]
    fn check(backups: &[&str], now: i64, expected: &[usize]) {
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

        let mut lines: Vec<usize> = expired
            .iter()
            .map(|backup| backup.name.parse().unwrap())
            .collect();

        lines.sort();
        assert_eq!(lines, expected);
    }

    const OWN: [&str; 4] = [
        "b 1 10@0 20@10",
        "b 1 20@10 30@20",
        "b 1 30@20 40@30",
        "b 1 40@30 50@40",
    ];

    #[test]
    fn a_backup_stays_until_its_successor_is_older_than_the_kept_time() {
        check(&OWN, 30, &[]);
        check(&OWN, 31, &[0]);
        check(&OWN, 41, &[0, 1]);
    }

    #[test]
    fn a_clock_that_jumps_ahead_removes_no_more_than_usual() {
        check(&OWN, 1_000_000, &[0, 1]);
        check(&OWN[..1], 1_000_000, &[]);
    }

    #[test]
    fn backups_of_a_removed_server_go_once_they_end_before_the_kept_time() {
        let others = [
            "b 7 5@0 15@5",
            "- 7 15@5 30@20",
            "b 8 15@5 31@21",
            "b 2 5@0 15@5",
            "b 7 single 5@0",
        ];

        check(&[&OWN[..], &others[..]].concat(), 41, &[0, 1, 4, 5]);
    }

    #[test]
    fn the_only_copy_of_a_recent_state_stays_whatever_the_clock_of_its_server_says() {
        check(&["b 7 5@-900 35@-890", "b 1 40@30 50@40"], 41, &[]);
        check(&[&OWN[..], &["b 7 5@-900 35@-890"][..]].concat(), 41, &[0, 1]);
    }

    #[test]
    fn an_earlier_history_goes_after_the_kept_time_unless_it_has_continued() {
        let own = ["b:a=90 1 1G10@100 1G20@110", "b:a=90 1 1G20@110 1G30@120"];
        let with = |old: &'static str| [own[0], own[1], old];
        check(&with("a 2 50@0 90@10"), 115, &[]);
        check(&with("a 2 50@0 90@10"), 121, &[2]);
        check(&with("- 1 50@0 90@10"), 121, &[2]);
        check(&with("a 1 50@0 91@10"), 121, &[]);
    }
}
