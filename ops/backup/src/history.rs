//! Decides which backup has a state. Within a history, revisions decide. Among histories, the one counts that began after the
//! others had ended. Times only translate `--at TIME` into a revision.
//!
//! ```text
//! a   ──────────●───────┤ 900              the servers are lost
//! b             └ restored at 500 ───┤     follows a at 900
//! c   └ restored at 100 ──┤                follows a at 900, and b at its end: this is `latest`
//! ```
//! If `a` had written revision 901 after the first backup of `b`, both would have run at the same time, and the user would choose.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use command::failure::{Failure, FailureCode};
use raft_store::Store;

use crate::folder::{self, ArchivePosition, Backup, BackupLineage};
use crate::moment::RestoreTarget;

/// `recover` and `restore --cluster` advance the revision by this much.
const GAP: u64 = 1_000_000_000;
/// Backups that name no history are taken to be of the same one if their revisions are closer than this.
pub(crate) const NEAR: u64 = GAP / 2;

/// Reads the last state that a backup contains at or before a moment.
pub(crate) type ReadPosition<'a> = &'a dyn Fn(&Backup, RestoreTarget) -> Result<ArchivePosition, Failure>;

/// A running server, with the cluster, the history and the revision that it has.
pub struct RunningServer {
    pub(crate) cluster: String,
    pub(crate) identity: String,
    pub(crate) server: String,
    pub(crate) revision: u64,
}

/// The backups of one history, in the order of their revisions. It has at least one.
pub(crate) struct BackupHistory<'a> {
    pub(crate) name: String,
    pub(crate) backups: Vec<&'a Backup>,
}

/// A backup, and its last state at or before the requested moment.
type BackupAtMoment<'a> = (&'a Backup, ArchivePosition);

impl RunningServer {
    /// Reads the identity and the current revision of a server from its store.
    pub fn of(store: &Store) -> Self {
        let view = store.view();

        Self {
            cluster: folder::cluster_of(&view),
            identity: store.identity().unwrap_or_default().to_owned(),
            server: store
                .own_member()
                .map(|member| member.id.to_string())
                .unwrap_or_default(),
            revision: view.revision().0,
        }
    }
}

/// The directory of the backups, also if `from` names one of them.
pub fn directory_of(from: &Path) -> &Path {
    let is_one = from.extension().is_some_and(|end| end == "json")
        && !command::machine::path(from).is_ok_and(|from| from.is_dir());

    from.parent().filter(|_| is_one).unwrap_or(from)
}

/// The last backup of a server's history, or of the history that follows the others. No archive is read.
pub fn newest<'a>(backups: &'a [Backup], member: Option<&RunningServer>) -> Option<&'a Backup> {
    let histories = BackupHistory::all(backups);

    let is_followed =
        |old: &BackupHistory<'_>| histories.iter().any(|new| new.follows(old, old.last().revision));

    let own = member.and_then(|member| BackupHistory::own(&histories, member));

    let present = own.or_else(|| {
        histories
            .iter()
            .max_by_key(|one| (!is_followed(one), one.last().revision))
    });

    present.map(BackupHistory::last)
}

/// The history of a server's next backup. `is_lost` tells whether the server has forgotten a state that it has recorded.
pub(crate) fn lineage(
    backups: &[Backup],
    member: &RunningServer,
    is_lost: &dyn Fn(&ArchivePosition) -> bool,
    read: ReadPosition<'_>,
) -> Result<BackupLineage, Failure> {
    let histories = BackupHistory::all(backups);
    let mut own = BackupHistory::own(&histories, member);
    let mut rewinds = 0;

    if let Some(history) = own {
        let mut is_rewound = false;

        for last in history
            .last_ones(RestoreTarget::Latest)
            .filter(|last| last.server == member.server)
        {
            is_rewound |= is_lost(&read(last, RestoreTarget::Latest)?);
        }

        match history.lineages().next() {
            _ if is_rewound => {
                own = None;
                rewinds = history.rewinds() + 1;
            }
            Some(lineage) => return Ok(lineage.clone()),
            None => {}
        }
    }

    let others = histories
        .iter()
        .filter(|history| own.is_none_or(|own| own.name != history.name));

    let follows = others
        .map(|other| Ok((other.name.clone(), other.end(read)?)))
        .collect::<Result<_, Failure>>()?;

    Ok(BackupLineage {
        identity: member.identity.clone(),
        rewinds,
        follows,
    })
}

/// The backup that has the state of a moment.
pub(crate) fn find<'a>(
    backups: &'a [Backup],
    member: Option<&RunningServer>,
    at: RestoreTarget,
    read: ReadPosition<'_>,
) -> Result<Option<BackupAtMoment<'a>>, Failure> {
    let histories = BackupHistory::all(backups);
    let mut candidates = Vec::new();

    for history in histories
        .iter()
        .filter(|history| history.last_ones(at).next().is_some())
    {
        let has_it = match at {
            RestoreTarget::Revision(revision) => {
                history.distance(revision) < NEAR && history.find(at, read)?.is_some()
            }
            _ => true,
        };

        candidates.extend(has_it.then_some(history));
    }

    let own = member.and_then(|member| BackupHistory::own(&histories, member));

    let present = match own.filter(|own| candidates.iter().any(|candidate| candidate.name == own.name)) {
        Some(own) => vec![own],
        None => not_followed(candidates, read)?,
    };

    let mut found = Vec::new();

    for history in &present {
        found.extend(history.find(at, read)?);
    }

    if let [only] = present[..]
        && only.lineages().next().is_none()
        && let Some(rival) = out_of_order(backups, at)
    {
        found.push((rival, read(rival, at)?));
        found.dedup_by(|one, other| one.0.name == other.0.name);
    }

    if found.len() > 1 {
        Err(ambiguous(&found))
    } else {
        Ok(found.pop())
    }
}

/// The histories after whose end no other one began; all of them if there is no such one.
fn not_followed<'h, 'a>(
    histories: Vec<&'h BackupHistory<'a>>,
    read: ReadPosition<'_>,
) -> Result<Vec<&'h BackupHistory<'a>>, Failure> {
    let mut present = Vec::new();

    for old in &histories {
        let is_followed = |end| histories.iter().any(|new| new.follows(old, end));

        if !(is_followed(old.last().revision) && is_followed(old.end(read)?)) {
            present.push(*old);
        }
    }

    Ok(if present.is_empty() { histories } else { present })
}

/// Among backups that name no history: the last one of a server by its clock, if it has written higher revisions before. Either
/// the clock was set back or the cluster was restored twice, and the files do not tell which.
fn out_of_order(backups: &[Backup], at: RestoreTarget) -> Option<&Backup> {
    let is_relevant = |backup: &&Backup| {
        backup.history.is_none() && backup.precedes(at) && !matches!(at, RestoreTarget::Revision(_))
    };

    let unnamed = || backups.iter().filter(is_relevant);

    unnamed().find_map(|one| {
        let last = unnamed()
            .filter(|other| other.server == one.server)
            .max_by_key(|other| other.time)?;

        (last.revision < one.revision).then_some(last)
    })
}

fn ambiguous(found: &[BackupAtMoment<'_>]) -> Failure {
    let described = |(backup, reach): &BackupAtMoment<'_>| {
        format!(
            "{} leads to revision {} of {:.0}",
            backup.path.display(),
            reach.revision,
            reach.time
        )
    };

    Failure::new(
        FailureCode::Conflict,
        "the backups have several histories of the cluster, and none replaces the others",
    )
    .why(found.iter().map(described).collect::<Vec<_>>().join("\n"))
    .fix("name one of these files with --from")
}

impl<'a> BackupHistory<'a> {
    /// Groups backups that are in the order of their revisions.
    pub(crate) fn all(backups: &'a [Backup]) -> Vec<Self> {
        let mut named = BTreeMap::<String, Vec<&Backup>>::new();
        let mut unnamed = Vec::new();

        for backup in backups {
            match &backup.history {
                Some(BackupLineage {
                    identity, rewinds, ..
                }) => named
                    .entry(format!("{identity}-{rewinds}"))
                    .or_default()
                    .push(backup),
                None => unnamed.push(backup),
            }
        }

        let mut histories: Vec<Self> = named
            .into_iter()
            .map(|(name, backups)| Self { name, backups })
            .collect();

        for run in unnamed.chunk_by(|one, next| next.revision - one.revision < NEAR) {
            let first = run[0].revision;
            let last = run[run.len() - 1].revision;
            let name = format!("unnamed-{}", last / GAP);
            let distance = |history: &Self| history.distance(history.last().revision.clamp(first, last));
            let fits = |history: &&mut Self| distance(history) < NEAR && history.seen(&name).is_none();

            let nearest = histories
                .iter_mut()
                .filter(fits)
                .min_by_key(|history| distance(history));

            match nearest {
                Some(history) => {
                    history.backups.extend(run);

                    history
                        .backups
                        .sort_by_key(|backup| (backup.revision, backup.time));
                }
                None => histories.push(Self {
                    name,
                    backups: run.to_vec(),
                }),
            }
        }

        histories
    }

    /// The history of a running server, if it has a backup.
    pub(crate) fn own<'h>(histories: &'h [Self], member: &RunningServer) -> Option<&'h Self> {
        let named = histories
            .iter()
            .filter(|one| one.lineages().any(|lineage| lineage.identity == member.identity));

        let unnamed = || {
            histories
                .iter()
                .find(|one| one.lineages().next().is_none() && one.distance(member.revision) < NEAR)
        };

        named.max_by_key(|one| one.rewinds()).or_else(unnamed)
    }

    pub(crate) fn rewinds(&self) -> u32 {
        self.lineages().next().map_or(0, |lineage| lineage.rewinds)
    }

    pub(crate) fn scheduled_by(&self, server: &str) -> Vec<&'a Backup> {
        self.backups
            .iter()
            .copied()
            .filter(|backup| backup.scheduled && backup.server == server)
            .collect()
    }

    /// Whether this history began after another one had reached a revision. If it has not seen that one, the gap tells.
    pub(crate) fn follows(&self, old: &Self, revision: u64) -> bool {
        let by_gap = || self.backups[0].revision >= revision.saturating_add(NEAR);
        self.seen(&old.name).map_or_else(by_gap, |seen| revision <= seen)
    }

    /// The highest revision that can be restored.
    pub(crate) fn end(&self, read: ReadPosition<'_>) -> Result<u64, Failure> {
        self.last_ones(RestoreTarget::Latest).try_fold(0, |end, last| {
            Ok(read(last, RestoreTarget::Latest)?.revision.max(end))
        })
    }

    fn last(&self) -> &'a Backup {
        self.backups[self.backups.len() - 1]
    }

    fn lineages(&self) -> impl Iterator<Item = &'a BackupLineage> {
        self.backups.iter().filter_map(|backup| backup.history.as_ref())
    }

    /// The end of another history when this one began.
    fn seen(&self, name: &str) -> Option<u64> {
        self.lineages()
            .filter_map(|lineage| lineage.follows.get(name).copied())
            .min()
    }

    fn distance(&self, revision: u64) -> u64 {
        revision.abs_diff(revision.clamp(self.backups[0].revision, self.last().revision))
    }

    /// For each server, the last scheduled and the last single backup before a moment. The earlier ones lead no further.
    fn last_ones(&self, at: RestoreTarget) -> impl Iterator<Item = &'a Backup> + use<'a> {
        let before = self.backups.iter().copied().filter(|backup| backup.precedes(at));

        let last: BTreeMap<_, _> = before
            .map(|backup| ((&backup.server, backup.scheduled), backup))
            .collect();

        last.into_values()
    }

    fn find(&self, at: RestoreTarget, read: ReadPosition<'_>) -> Result<Option<BackupAtMoment<'a>>, Failure> {
        let mut found = Vec::new();

        for backup in self.last_ones(at) {
            found.push((backup, read(backup, at)?));
        }

        // A damaged archive may have led further than the others.
        let damage = found.iter().find_map(|(_, reach)| reach.damage.clone());

        match (at, damage) {
            (RestoreTarget::Revision(wanted), damage) => {
                found.retain(|(_, reach)| reach.revision >= wanted);
                let shortest = found.into_iter().max_by_key(|(backup, _)| backup.revision);
                damage.filter(|_| shortest.is_none()).map_or(Ok(shortest), Err)
            }
            (_, Some(damage)) => Err(damage),
            (RestoreTarget::Latest, None) => Ok(latest(found)),
            (RestoreTarget::Time(_), None) => Ok(self.translated(found)),
        }
    }

    /// By its own clock, each server had at least one revision at the time, and at most the next one that it recorded. If all
    /// clocks are right, the highest of the former fits all servers. Otherwise most servers decide, and then the earlier state.
    fn translated(&self, found: Vec<BackupAtMoment<'a>>) -> Option<BackupAtMoment<'a>> {
        let range = |(backup, reach): &BackupAtMoment<'a>| {
            let is_next = |next: &&&Backup| {
                (&next.server, next.scheduled) == (&backup.server, backup.scheduled)
                    && next.revision > reach.revision
            };

            let next = reach
                .next
                .or_else(|| self.backups.iter().find(is_next).map(|next| next.revision));

            reach.revision..=next.unwrap_or(u64::MAX)
        };

        let ranges: Vec<_> = found.iter().map(range).collect();

        found.into_iter().max_by_key(|(backup, reach)| {
            let fitting = ranges
                .iter()
                .filter(|range| range.contains(&reach.revision))
                .count();

            (fitting, Reverse(reach.revision), backup.revision)
        })
    }
}

/// Of the backups that lead furthest, the one with the shortest archive.
fn latest(found: Vec<BackupAtMoment<'_>>) -> Option<BackupAtMoment<'_>> {
    found
        .into_iter()
        .max_by_key(|(backup, reach)| (reach.revision, backup.revision))
}

#[cfg(test)]
pub(crate) mod tests;
