//! Checks what users and their programs write: the files of the manifests, and objects that two writers keep changing.
//! Neither changes the health of the cluster.

use std::collections::BTreeMap;

use jiff::Timestamp;
use raft_store::backup::FrozenState;
use raft_store::history::EVIDENCE;
use raft_store::{Key, WriteOrigin};
use values::command_line;

use super::advice::{arguments, subject};
use super::catalog::FindingName;
use super::finding::{HealthFinding, in_turns};
use kontiki_cluster::manifests::ManifestStatus;

/// Number of changes that are looked at, and their greatest age.
const CHANGES_MAX: usize = 5000;
const AGE_US_MAX: i64 = 30_000_000;
/// How often the writer of an object has to alternate. A pod that starts has about five writers in turn.
const TURNS_MIN: usize = 20;
/// Number of objects and of files that are named.
const NAMED_MAX: usize = 50;

pub(super) fn of_manifests(files: &[ManifestStatus]) -> Vec<HealthFinding> {
    let failing = files
        .iter()
        .filter(|file| !file.findings.is_empty())
        .take(NAMED_MAX);

    let of_file = |ManifestStatus { file, findings, .. }: &ManifestStatus| {
        let finding = |(what, fix): &(String, &str)| {
            HealthFinding::new(
                FindingName::ManifestNotApplied,
                format!("manifest/{file}"),
                format!("manifest {file}: {what}"),
                *fix,
            )
        };

        findings.iter().map(finding).collect::<Vec<_>>()
    };

    failing.flat_map(of_file).collect()
}

/// The objects whose specifications two writers change in turn. A controller that only follows with the status is no rival.
pub(super) fn of_writers(state: &FrozenState, now: Timestamp) -> Vec<HealthFinding> {
    let changes = state.newest_changes().take(CHANGES_MAX);
    let changes = changes.filter(|change| &*change.key().resource != EVIDENCE);
    let written = changes.filter_map(|change| Some((change.key(), change.origin.as_deref()?)));
    rivals(written.filter(|(_, origin)| now.as_microsecond() - origin.time_us < AGE_US_MAX))
}

fn rivals<'a>(writes: impl Iterator<Item = (&'a Key, &'a WriteOrigin)>) -> Vec<HealthFinding> {
    let mut writers = BTreeMap::<(&Key, bool), Vec<(&str, &str)>>::new();

    for (
        key,
        WriteOrigin {
            user,
            client,
            request,
            ..
        },
    ) in writes
    {
        let turns = writers.entry((key, request.ends_with("status"))).or_default();

        if turns.last() != Some(&(&**client, &**user)) {
            turns.push((client, user));
        }
    }

    let finding = |(
        (
            Key {
                resource,
                namespace,
                name,
            },
            _,
        ),
        turns,
    ): ((&Key, bool), Vec<(&str, &str)>)| {
        let object = subject(resource, namespace, name);
        let mut rivals = [turns[0], turns[1]];
        rivals.sort_unstable();
        let [one, other] = rivals.map(|(client, user)| format!("{client} ({user})"));
        let what = format!("{one} and {other} keep overwriting {object}");

        let history = command_line!("kontiki history {}", arguments(resource, namespace, name));
        let fix = format!("let only one of them set the field: {history}");

        HealthFinding::new(FindingName::WritersFighting, object, what, fix)
    };

    let fights = writers.into_iter().filter(|(_, turns)| turns.len() > TURNS_MIN);
    let mut found = in_turns(fights.map(finding), |finding| &finding.subject);
    found.truncate(NAMED_MAX);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_fight_if_they_alternate_on_one_part() {
        let key = Key::new("configmaps", "n", "c");

        let origin = |(client, request): (&str, &str)| WriteOrigin {
            time_us: 0,
            user: "u".into(),
            client: client.into(),
            request: request.into(),
        };

        for (pair, rounds, expected) in [
            (
                [("b", "patch"), ("a", "update")],
                11,
                Some("a (u) and b (u) keep overwriting configmaps/n/c"),
            ),
            ([("b", "patch"), ("a", "update")], 10, None),
            ([("a", "patch"), ("a", "update")], 99, None),
            ([("b", "patch"), ("a", "update status")], 99, None),
        ] {
            let origins = pair.map(origin);

            let found = rivals(
                origins
                    .iter()
                    .cycle()
                    .take(2 * rounds)
                    .map(|origin| (&key, origin)),
            );

            assert_eq!(found.first().map(|one| &*one.what), expected, "{pair:?}");
        }
    }
}
