//! Looks for missing and truncated files in the directory of a store before it is opened, and changes none of them. Wrong
//! bytes within a file are found by its checksums when the store is opened. The history is not inspected, because it treats a
//! damaged part as a gap.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use crate::log::{self, DamagedStoreFile};
use crate::replica::{CHECKSUM, HEAD, LOG, SNAPSHOTS, check_head};

/// Inspects the directory of a store that has been opened before.
///
/// # Errors
/// A file is missing or damaged, and opening the store would fail or lose data.
pub fn inspect(dir: &Path) -> Result<(), DamagedStoreFile> {
    let log = log::inspect(&dir.join(LOG))?;
    let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "snapshot");

    match files(&dir.join(SNAPSHOTS)).filter(is_snapshot).max() {
        Some(path) if is_cut(&path) => Err(DamagedStoreFile::of(path, "the snapshot ends early")),
        None if log.is_some_and(|log| log.is_purged()) => {
            let why = "the log continues a snapshot, and this folder has none";
            Err(DamagedStoreFile::of(dir.join(SNAPSHOTS), why))
        }
        _ => Ok(()),
    }
}

/// Inspects the directory of a running store, which has written a snapshot or not. It finds less than [`inspect`], and a file
/// that is being replaced may look damaged, so the caller should confirm a result.
///
/// # Errors
/// A file is missing or damaged, and the store would not open again.
pub fn inspect_running(dir: &Path, has_snapshot: bool) -> Result<(), DamagedStoreFile> {
    log::inspect_open(&dir.join(LOG))?;
    let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "snapshot");

    match files(&dir.join(SNAPSHOTS)).filter(is_snapshot).max() {
        Some(path) if is_cut(&path) => Err(DamagedStoreFile::of(path, "the snapshot ends early")),
        None if has_snapshot => Err(DamagedStoreFile::of(
            dir.join(SNAPSHOTS),
            "the last snapshot is missing",
        )),
        _ => Ok(()),
    }
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.path())
}

/// Whether the records of a snapshot do not end at its checksum. A format that this version does not know is reported
/// when the store is opened.
fn is_cut(path: &Path) -> bool {
    let walk = || -> io::Result<bool> {
        let mut file = BufReader::new(File::open(path)?);
        let bytes = fs::metadata(path)?.len();
        let mut head = [0; HEAD];
        file.read_exact(&mut head)?;

        if check_head(&head).is_err() {
            return Ok(false);
        }

        let mut end = (HEAD + CHECKSUM) as u64;

        while end < bytes {
            let mut length = [0; 4];
            file.read_exact(&mut length)?;
            let length = u32::from_be_bytes(length);
            file.seek_relative(length.into())?;
            end += 4 + u64::from(length);
        }

        Ok(end != bytes)
    };

    walk().unwrap_or_else(|error| error.kind() == io::ErrorKind::UnexpectedEof)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::tests::fixture::put;
    use crate::{Env, Store, StoreOptions};

    /// The objects of the test, of which two fill a segment.
    const OBJECTS: usize = 7;

    async fn open(dir: &Path) -> Store {
        Store::open(StoreOptions::in_dir(dir), Env::system())
            .await
            .expect("the files are whole")
    }

    fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let all = files(&dir.join(LOG)).chain(files(&dir.join(SNAPSHOTS)));
        let all = all.filter(|path| path.is_file() && !path.ends_with("ballast"));

        all.map(|path| (path.clone(), fs::read(path).expect("readable")))
            .collect()
    }

    /// A log with an index and several segments, after a snapshot.
    async fn written(dir: &Path) {
        let store = open(dir).await;

        for number in 0..OBJECTS {
            let content = if number < 2 {
                "x".repeat(100)
            } else {
                "x".repeat(1500 << 10)
            };

            store
                .propose(put(&number.to_string(), &content))
                .await
                .expect("written");

            if number == 1 {
                store.snapshot().await.expect("taken");
            }
        }

        store.shutdown().await;

        // sled writes its own snapshot when it is opened again.
        open(dir).await.shutdown().await;
    }

    #[tokio::test]
    async fn each_lost_file_is_named_or_not_needed() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let dir = folder.path();
        written(dir).await;
        assert_eq!(inspect(dir), Ok(()));
        let whole = contents(dir);
        let mut refused = 0;
        assert!(whole.contains_key(&dir.join("raft/db")), "{:?}", whole.keys());

        for (path, bytes) in &whole {
            for kept in [None, Some(0), Some(bytes.len() / 2)] {
                kept.map_or_else(|| fs::remove_file(path), |kept| fs::write(path, &bytes[..kept]))
                    .expect("writable");

                let before = contents(dir);

                if let Err(damage) = inspect(dir) {
                    let is_named =
                        path.starts_with(&damage.path) || damage.why.contains(&*path.to_string_lossy());

                    assert!(is_named, "{path:?} {kept:?}: {damage:?}");

                    assert!(
                        contents(dir) == before,
                        "{path:?} {kept:?}: another file has changed"
                    );

                    fs::write(path, bytes).expect("writable");
                    refused += 1;
                    continue;
                }

                let store = open(dir).await;
                assert_eq!(store.view().len(), OBJECTS, "{path:?} {kept:?}");
                store.shutdown().await;

                contents(dir)
                    .keys()
                    .try_for_each(fs::remove_file)
                    .expect("writable");

                whole
                    .iter()
                    .try_for_each(|(path, bytes)| fs::write(path, bytes))
                    .expect("writable");
            }
        }

        assert!(
            refused >= 12,
            "three segments and the snapshot are needed: {refused}"
        );

        let store = open(dir).await;
        assert_eq!(store.view().len(), OBJECTS);
        store.shutdown().await;
    }
}
