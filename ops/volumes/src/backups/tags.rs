//! The tags of a snapshot, by which a user finds it with restic and the retention knows its own.

use jiff::Timestamp;
use kontiki_backup::history::NamedBackup;
use volume_data::orders::Snapshot;

use crate::inventory::Volume;

/// Why a backup is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The schedule makes it, and will delete it.
    Scheduled,
    /// A user has asked for it. It is never deleted. The time is that of its backup of the objects, which earlier versions do not
    /// record.
    Manual(Option<Timestamp>),
}

impl Kind {
    /// The kind of a snapshot. Those that a user has added with restic are manual.
    pub fn of(snapshot: &Snapshot) -> Self {
        if snapshot.tags.iter().any(|tag| tag == Self::Scheduled.tag()) {
            Self::Scheduled
        } else {
            Self::Manual(tag(snapshot, "objects").and_then(|time| time.parse().ok()))
        }
    }

    /// The tag of its snapshots.
    pub fn tag(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Manual(_) => "manual",
        }
    }
}

/// The value of the tag `namespace`, `claim`, `node` or `copy`.
pub fn tag<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
}

/// Removes the snapshots of a volume that were made after a named backup, except those that are a part of it.
pub fn keep_named(snapshots: &mut Vec<Snapshot>, named: Option<NamedBackup>) {
    let Some(NamedBackup { end, manual_until }) = named else { return };
    let is_tagged = snapshots.iter().any(|one| Kind::of(one) == Kind::Manual(Some(end)));
    let untagged = snapshots.iter().filter(|one| !is_tagged && Kind::of(one) == Kind::Manual(None));
    let own = untagged.map(|one| one.time).filter(|time| (end..manual_until).contains(time)).min();
    snapshots.retain(|one| match Kind::of(one) {
        // The time of the snapshot is by the clock of a node, and this one by that of the server.
        Kind::Manual(Some(of_objects)) => of_objects <= end,
        Kind::Manual(None) | Kind::Scheduled => one.time <= end || Some(one.time) == own,
    });
}

/// The tags of a new snapshot.
pub(super) fn tags(volume: &Volume, node: &str, kind: Kind) -> Vec<String> {
    let named = [("namespace", &*volume.namespace), ("claim", &*volume.claim), ("node", node)];
    let named = named.into_iter().chain(volume.place.copy.as_deref().map(|copy| ("copy", copy)));
    let of_objects = if let Kind::Manual(Some(time)) = kind { Some(format!("objects={time}")) } else { None };
    named
        .map(|(name, value)| format!("{name}={value}"))
        .chain([kind.tag().to_owned()])
        .chain(of_objects)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot is its second, followed by `s` if it is scheduled, by `m` if an earlier version has made it by hand, or by the
    /// second of its backup of the objects. The named backup is that of second 3.
    #[test]
    fn a_named_backup_has_its_own_data_and_no_later_one() {
        let time = |digit: &str| Timestamp::constant(digit.parse().unwrap(), 0);
        let snapshot = |word: &str| {
            let tag = match &word[1..] {
                "s" => "scheduled".to_owned(),
                "m" => "manual".to_owned(),
                second => format!("objects={}", time(second)),
            };
            Snapshot { id: word.to_owned(), time: time(&word[..1]), bytes: 0, tags: vec![tag] }
        };
        for (case, all, manual_until, expected) in [
            ("a later backup", "2s 43 5s 76", "6", "2s 43"),
            ("the clock of the node is behind", "03 25", "5", "03"),
            ("a snapshot by restic", "43 5m", "9", "43"),
            ("an earlier version", "4s 5m 6m", "9", "5m"),
            ("without volumes", "1m 7m", "6", "1m"),
            ("a scheduled backup", "2s 4m 5s", "3", "2s"),
        ] {
            let mut snapshots = Vec::from_iter(all.split(' ').map(snapshot));
            keep_named(
                &mut snapshots,
                Some(NamedBackup { end: time("3"), manual_until: time(manual_until) }),
            );
            assert_eq!(Vec::from_iter(snapshots.into_iter().map(|one| one.id)).join(" "), expected, "{case}");
        }
    }
}
