//! Tries each kind of request that a restore sends to an object store, before a cluster writes its first backup there. A backup
//! needs only uploads, so it would succeed in a store from which it cannot be read back. All functions block.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use raft_store::Env;

use crate::files::{self, is_url};
use crate::folder::failed;
use crate::tree::BackupFolder;

const FOLDER: &str = "probe";
const FILE_BYTES: u64 = 1000;
/// The beginning, the middle and the end of the file.
const RANGES: [Range<u64>; 3] = [0..1, 300..700, 900..FILE_BYTES];
/// The lists of some stores show a new object only after a moment.
const LIST_ATTEMPTS_MAX: usize = 4;
const LIST_PAUSE: Duration = Duration::from_millis(500);

/// A request that was not answered as a restore needs it.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{request} has failed: {cause}")]
    Failed { request: &'static str, cause: io::Error },
    #[error("{request} has given a wrong answer")]
    Wrong { request: &'static str },
}

/// Fails if a backup could not be read back. A directory passes, and so do credentials that allow only writes.
pub(crate) fn probe(destination: &Path) -> Result<(), Failure> {
    if !is_url(destination) {
        return Ok(());
    }

    let tree = BackupFolder(destination.join(FOLDER));
    let folder = format!("{:016x}", Env::system().random.next());
    let path = format!("{folder}/file");
    let content: Vec<u8> = (0..FILE_BYTES).map(|offset| (offset % 251) as u8).collect();

    if tree
        .folders()
        .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    {
        return Ok(());
    }

    tree.put(&path, &content)
        .map_err(|error| failed(destination, &error))?;

    let tried = try_lists(&tree, &folder).and_then(|()| try_reads(&tree, &path, &content));

    // A restore deletes nothing, and a bucket may forbid it.
    if let Err(error) = tree.remove(&path) {
        tracing::debug!(%error, "cannot remove the file that has tested the destination");
    }

    match tried {
        Ok(()) => Ok(()),
        Err(ProbeError::Failed { cause, .. }) if cause.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(error) => {
            let what = format!("a backup in {} could not be restored", destination.display());

            Err(Failure::new(FailureCode::Other, what)
                .why(error)
                .fix("correct or upgrade the store and any proxy before it, or choose another destination"))
        }
    }
}

fn try_lists(tree: &BackupFolder, folder: &str) -> Result<(), ProbeError> {
    let is_listed = || {
        let below = tree.list(folder)?;

        io::Result::Ok(
            below.iter().map(|file| file.bytes).eq([FILE_BYTES])
                && tree.folders()?.iter().any(|name| name == folder)
                && files::list(&tree.0.join(folder))?.len() == 1,
        )
    };

    let mut answer = is_listed();

    for _ in 1..LIST_ATTEMPTS_MAX {
        if matches!(answer, Ok(false)) {
            std::thread::sleep(LIST_PAUSE);
            answer = is_listed();
        }
    }

    judge("listing the names and sizes in a folder", answer)
}

fn try_reads(tree: &BackupFolder, path: &str, content: &[u8]) -> Result<(), ProbeError> {
    let whole = tree.read(path, None);
    judge("reading an object", whole.map(|whole| whole == content))?;

    for range in RANGES {
        let expected = &content[range.start as usize..range.end as usize];
        let part = tree.read(path, Some(range));
        judge("reading a range of an object", part.map(|part| part == expected))?;
    }

    let is_missing = match tree.read(&format!("{path}-missing"), None) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        read => read.map(|_| false),
    };

    judge("asking for an object that does not exist", is_missing)
}

fn judge(request: &'static str, is_right: io::Result<bool>) -> Result<(), ProbeError> {
    match is_right {
        Ok(true) => Ok(()),
        Ok(false) => Err(ProbeError::Wrong { request }),
        Err(cause) => Err(ProbeError::Failed { request, cause }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::fake::{StoreFault, serve};

    /// With `rclone serve s3`, each backup succeeded and each restore of a volume failed.
    #[test]
    fn a_store_is_used_if_its_objects_can_be_read_in_any_way() {
        for fault in [
            StoreFault::None,
            StoreFault::IgnoresRanges,
            StoreFault::RangeWithStatusOk,
            StoreFault::RangeWithWholeBody,
            StoreFault::RangeWithoutHeader,
            StoreFault::RefusesRanges,
        ] {
            let tree = BackupFolder(serve(fault));
            assert!(probe(&tree.0).is_ok(), "{fault:?}: {:?}", probe(&tree.0));
            assert!(tree.list("").unwrap().is_empty());

            tree.put("pack", b"0123456789").unwrap();
            assert_eq!(tree.read("pack", Some(2..5)).unwrap(), "234", "{fault:?}");

            for beyond in [8..11, 10..12] {
                let error = tree.read("pack", Some(beyond)).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::UnexpectedEof, "{fault:?}");
            }
        }
    }

    #[test]
    fn a_store_that_gives_wrong_answers_is_refused_with_the_request() {
        for (fault, request) in [
            (StoreFault::RangeFromStart, "reading a range"),
            (StoreFault::ListsNothing, "listing"),
            (StoreFault::ListsNoSizes, "listing"),
            (StoreFault::RefusesMissingObjects, "does not exist"),
        ] {
            let summary = probe(&serve(fault)).unwrap_err().summary();
            assert!(summary.contains(request), "{fault:?}: {summary}");
        }
    }

    #[test]
    fn credentials_that_allow_only_writes_pass() {
        probe(&serve(StoreFault::AllowsOnlyWrites)).unwrap();
    }
}
