//! Gives each pod with a user namespace its own ids of the node: from the ranges of the user `kubelet` in /etc/subuid, or
//! else from all ids above the node's own.
//!
//! The ids of a pod never change, because files of its volumes may belong to them. A change of the ranges therefore
//! concerns only new pods.
//!
//! Upstream: `pkg/kubelet/userns`.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use json_tree::{Value, json};
use parking_lot::Mutex;

use crate::container::security::IDS_PER_POD;

/// The file with the ids of a pod, in its directory. Name and content are upstream's, so that a node can be taken over.
const FILE: &str = "userns";
/// The owner of the ranges, as upstream.
const USER: &str = "kubelet";
const POD_IDS: u64 = IDS_PER_POD as u64;
/// The ids below belong to the users of the node, and the kernel refuses the highest one.
const USABLE: Range<u64> = POD_IDS..u32::MAX as u64;
/// Only one pod at a time gets ids, so that two pods never get the same.
static ASSIGNING: Mutex<()> = Mutex::new(());

/// The reason why a pod gets no ids.
#[derive(Debug, thiserror::Error)]
pub enum UserIdError {
    // The cause is part of the text, because the whole text becomes an event.
    #[error("cannot use {path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    #[error(
        "{path} has the entry {entry:?}; it must be {USER}:FIRST:COUNT, with both numbers at least {POD_IDS} and a sum \
         below 2^32"
    )]
    Entry { path: PathBuf, entry: String },
    #[error("{path} is damaged, so the ids of its pod are unknown; delete that pod")]
    Damaged { path: PathBuf },
    #[error("/etc/subuid and /etc/subgid have different ranges for {USER}; make them equal")]
    Mismatch,
    #[error("all user ids are in use; each pod needs {POD_IDS} from the ranges of {USER} in /etc/subuid")]
    Exhausted,
}

/// Returns the first of the ids that a pod's user namespace uses. `pods` contains the directories of all pods.
pub fn assign(etc: &Path, pods: &Path, uid: &str) -> Result<u32, UserIdError> {
    let _one = ASSIGNING.lock();

    if let Some((first, _)) = assigned(&pods.join(uid))? {
        return Ok(first);
    }

    let mut used = Vec::new();

    for entry in std::fs::read_dir(pods).map_err(failed(pods))? {
        if let Some((first, length)) = assigned(&entry.map_err(failed(pods))?.path())? {
            used.push(u64::from(first)..u64::from(first).saturating_add(length));
        }
    }

    let first = free_block(&ranges(etc)?, &used, uid).ok_or(UserIdError::Exhausted)?;
    let mapping = json!([{ "hostId": first, "containerId": 0, "length": IDS_PER_POD }]);
    let text = json!({ "uidMappings": mapping, "gidMappings": mapping }).to_string();
    let file = pods.join(uid).join(FILE);

    durable::write(&file, durable::PUBLIC, text).map_err(failed(&file))?;

    Ok(first)
}

/// The first id of a pod, and the number of its ids. Only a pod without the file has none.
fn assigned(pod_dir: &Path) -> Result<Option<(u32, u64)>, UserIdError> {
    let path = pod_dir.join(FILE);

    match std::fs::read(&path) {
        Ok(text) => mapping(&text).map(Some).ok_or(UserIdError::Damaged { path }),
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(UserIdError::Io { path, error }),
    }
}

fn mapping(text: &[u8]) -> Option<(u32, u64)> {
    let known: Value = serde_json::from_slice(text).ok()?;
    let mapping = &known["uidMappings"][0];
    let first = u32::try_from(mapping["hostId"].as_u64()?).ok()?;

    Some((first, mapping["length"].as_u64()?))
}

/// The first id of a free block. The search begins at a place that depends on the pod, so that pods on different nodes, or one
/// after the other, rarely get the same ids.
fn free_block(ranges: &[Range<u64>], used: &[Range<u64>], uid: &str) -> Option<u32> {
    let blocks = ranges
        .iter()
        .flat_map(|range| (range.start..=range.end - POD_IDS).step_by(IDS_PER_POD as usize));

    // Pods from before a change of the ranges may have any part of a block.
    let is_free = |first: &u64| {
        used.iter()
            .all(|ids| ids.end <= *first || first + POD_IDS <= ids.start)
    };

    let mut hasher = DefaultHasher::new();
    uid.hash(&mut hasher);

    let count = blocks.clone().count();
    let start = usize::try_from(hasher.finish().checked_rem(count as u64)?).ok()?;
    let first = blocks.cycle().skip(start).take(count).find(is_free)?;

    u32::try_from(first).ok()
}

/// The ids that pods may get. A pod has the same numbers for users and groups.
fn ranges(etc: &Path) -> Result<Vec<Range<u64>>, UserIdError> {
    let accounts = read(&etc.join("passwd"))?;

    // An entry may name its owner by number.
    let number = accounts
        .lines()
        .find_map(|line| line.strip_prefix(USER)?.strip_prefix(':')?.split(':').nth(1));

    let users = entries(&etc.join("subuid"), number)?;

    if users != entries(&etc.join("subgid"), number)? {
        return Err(UserIdError::Mismatch);
    }

    Ok(if users.is_empty() { vec![USABLE] } else { users })
}

fn entries(path: &Path, user_number: Option<&str>) -> Result<Vec<Range<u64>>, UserIdError> {
    let mut ranges = Vec::new();

    for entry in read(path)?.lines().map(str::trim) {
        let (owner, numbers) = entry.split_once(':').unwrap_or((entry, ""));

        if owner == USER || Some(owner) == user_number {
            ranges.push(usable_range(numbers).ok_or_else(|| UserIdError::Entry {
                path: path.to_owned(),
                entry: entry.to_owned(),
            })?);
        }
    }

    ranges.sort_by_key(|range| range.start);
    Ok(ranges)
}

/// Parses `FIRST:COUNT`.
fn usable_range(numbers: &str) -> Option<Range<u64>> {
    let (first, count) = numbers.split_once(':')?;
    let first: u64 = first.parse().ok()?;
    let end = first.checked_add(count.parse().ok()?)?;
    let usable = first..end.min(USABLE.end);

    let is_valid = first >= USABLE.start && end <= 1 << 32 && usable.end.checked_sub(first)? >= POD_IDS;
    is_valid.then_some(usable)
}

/// A missing file has no entries.
fn read(path: &Path) -> Result<String, UserIdError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(failed(path)(error)),
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> UserIdError {
    move |error| UserIdError::Io {
        path: path.to_owned(),
        error,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// One folder stands for both /etc and the folder of the pods.
    struct Host(tempfile::TempDir);

    impl Host {
        fn new() -> Host {
            Host(tempfile::tempdir().expect("a temporary directory"))
        }

        fn write(&self, files: &[&str], text: &str) {
            for file in files {
                std::fs::write(self.0.path().join(file), text).expect("written");
            }
        }

        fn ids(&self, uid: &str) -> Result<u32, UserIdError> {
            std::fs::create_dir_all(self.0.path().join(uid)).expect("created");
            assign(self.0.path(), self.0.path(), uid)
        }
    }

    #[test]
    fn every_pod_has_ids_of_its_own_that_never_change() {
        let host = Host::new();
        let ids = |uid: &str| host.ids(uid).expect("ids");
        host.write(&["subuid", "subgid"], "kubelet:65536:131072");

        let of_a = ids("a");
        assert_eq!(BTreeSet::from([of_a, ids("b")]), [65_536, 131_072].into());
        assert_eq!(ids("a"), of_a);

        std::fs::remove_dir_all(host.0.path().join("a")).expect("removed");
        let without_directory = assign(host.0.path(), host.0.path(), "a");
        assert!(matches!(without_directory, Err(UserIdError::Io { .. })));

        assert_eq!(ids("c"), of_a, "the ids of a deleted pod are free");
    }

    #[test]
    fn the_first_pods_of_different_nodes_get_different_ids() {
        let firsts: BTreeSet<u32> = (0..10)
            .map(|pod| Host::new().ids(&format!("pod-{pod}")).expect("ids"))
            .collect();

        assert_eq!(firsts.len(), 10);
        assert!(firsts.iter().all(|first| *first > 0 && first % IDS_PER_POD == 0));
    }

    #[test]
    fn new_pods_get_ids_from_subuid_and_older_pods_keep_theirs() {
        let host = Host::new();
        let ids = |uid: &str| host.ids(uid).expect("ids");
        host.write(&["subuid", "subgid"], "alice:200000:65536\nkubelet:65536:65536\n");
        assert_eq!(ids("old"), 65_536);

        // The old pod has a part of the first block.
        host.write(&["passwd"], "kubelet:x:990:990::/:/bin/false\n");
        host.write(
            &["subuid", "subgid"],
            "kubelet:100000:131072\n990:1048576:70000\n",
        );

        let of_a = ids("a");
        assert_eq!(BTreeSet::from([of_a, ids("b")]), [165_536, 1_048_576].into());
        assert_eq!(ids("old"), 65_536);
        assert!(matches!(host.ids("c"), Err(UserIdError::Exhausted)));

        host.write(&["subgid"], "");
        assert!(matches!(host.ids("c"), Err(UserIdError::Mismatch)));
        assert_eq!(ids("a"), of_a);
    }

    #[test]
    fn no_pod_gets_ids_while_those_of_one_are_unknown() {
        let host = Host::new();
        host.ids("a").expect("ids");
        let of_b = host.ids("b").expect("ids");
        host.write(&["a/userns"], "");

        for uid in ["a", "new"] {
            assert!(matches!(host.ids(uid), Err(UserIdError::Damaged { .. })), "{uid}");
        }

        assert_eq!(host.ids("b").expect("its ids"), of_b);
    }

    #[test]
    fn a_wrong_entry_gives_no_ids() {
        let host = Host::new();

        for numbers in [
            ":0:131072",
            ":65535:65536",
            ":65536:65535",
            ":65536:4294967296",
            ":x:1",
            "",
        ] {
            host.write(&["subuid", "subgid"], &format!("kubelet{numbers}"));
            assert!(
                matches!(host.ids("a"), Err(UserIdError::Entry { .. })),
                "{numbers}"
            );
        }

        // The last block contains the id that the kernel refuses.
        host.write(&["subuid", "subgid"], "kubelet:4294836224:131072");
        assert_eq!(host.ids("a").expect("ids"), 4_294_836_224);
        assert!(matches!(host.ids("b"), Err(UserIdError::Exhausted)));
    }
}
