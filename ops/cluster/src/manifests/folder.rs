//! Reads the folder of manifests. A file counts only when two readings in a row have found it unchanged.
//!
//! A file that is still being written can be valid YAML with objects missing, and those objects would be deleted. For the
//! same reason, a folder that cannot be listed completely counts as unreadable, not as a folder with fewer files.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use access::text_file;

use super::plan::{ManifestFileError, ParsedManifest, checksum};

/// The entry that stands for the folder itself if it cannot be listed.
const WHOLE: &str = ".";
/// Each file has a record that every server lists.
const FILES_MAX: usize = 500;
/// The largest published manifests, with their definitions, have about a third of this.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// It ends circles of links.
const DEPTH_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ManifestContent {
    /// The file has appeared, changed or vanished since the reading before.
    Changing,
    Unreadable(String),
    /// The file was read, and has this checksum.
    Read(String),
}

pub(super) struct ManifestDirectory {
    path: PathBuf,
    files: ManifestFiles,
}

/// By their paths in the folder.
type ManifestFiles = BTreeMap<String, (FileStamp, ManifestContent)>;

/// Changes with each write to a file, and with its permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FileStamp {
    File {
        inode: u64,
        bytes: u64,
        changed: (i64, i64),
    },
    Failed(String),
    Missing,
}

impl ManifestDirectory {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            files: ManifestFiles::new(),
        }
    }

    pub(super) fn files(&self) -> BTreeMap<String, ManifestContent> {
        self.files
            .iter()
            .map(|(file, (_, content))| (file.clone(), content.clone()))
            .collect()
    }

    /// Whether a file that [`Self::files`] lacks does not exist.
    pub(super) fn is_complete(&self) -> bool {
        !self.files.contains_key(WHOLE)
    }

    /// Reads the folder, and returns whether something has changed.
    pub(super) async fn scan(&mut self) -> bool {
        let Some(files) = self.read().await else {
            return false;
        };

        std::mem::replace(&mut self.files, files) != self.files
    }

    /// Whether the folder is as the last scan has found it. This does not count as a reading.
    pub(super) async fn is_unchanged(&self) -> bool {
        self.read().await.is_some_and(|files| files == self.files)
    }

    async fn read(&self) -> Option<ManifestFiles> {
        let path = self.path.clone();
        let before = self.files.clone();

        tasks::spawn_blocking(move || scan(&path, &before)).await.ok()
    }

    /// The objects of a file; `None` if it no longer has this checksum.
    pub(super) async fn parse(
        &self,
        file: &str,
        expected: &str,
    ) -> Option<Result<ParsedManifest, ManifestFileError>> {
        let path = self.path.join(file);
        let expected = expected.to_owned();

        let parse = move || {
            let bytes = read(&path).ok().filter(|bytes| checksum(bytes) == expected)?;
            let text = text_file::decode(&bytes).map_err(ManifestFileError::NotText);
            Some(text.and_then(|text| ParsedManifest::parse(&text)))
        };

        tasks::spawn_blocking(parse)
            .await
            .unwrap_or_else(|error| Some(Err(ManifestFileError::Interrupted(error.into()))))
    }
}

fn scan(folder: &Path, before: &ManifestFiles) -> ManifestFiles {
    let mut stamps = BTreeMap::new();

    let is_absent = folder
        .symlink_metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound);

    if !is_absent && let Err(error) = list(folder, "", &mut stamps) {
        stamps = BTreeMap::from([(WHOLE.to_owned(), FileStamp::Failed(error.to_string()))]);
    }

    // Some editors move a file away before they write it.
    for (file, _) in before
        .iter()
        .filter(|(_, (stamp, _))| *stamp != FileStamp::Missing)
    {
        stamps.entry(file.clone()).or_insert(FileStamp::Missing);
    }

    let content =
        |file: &str, stamp: &FileStamp| match (before.get(file).filter(|(old, _)| old == stamp), stamp) {
            (None, _) | (_, FileStamp::Missing) => ManifestContent::Changing,
            (Some((_, known @ ManifestContent::Read(_))), _) => known.clone(),
            (Some(_), FileStamp::Failed(why)) => ManifestContent::Unreadable(why.clone()),
            (Some(_), FileStamp::File { .. }) => match read(&folder.join(file)) {
                Ok(_) if FileStamp::of(&folder.join(file)) != *stamp => ManifestContent::Changing,
                Ok(bytes) => ManifestContent::Read(checksum(&bytes)),
                Err(error) => ManifestContent::Unreadable(error.to_string()),
            },
        };

    stamps
        .into_iter()
        .map(|(file, stamp)| (file.clone(), (stamp.clone(), content(&file, &stamp))))
        .collect()
}

/// Adds the manifests in `folder`, whose path in the top folder is `prefix`.
fn list(folder: &Path, prefix: &str, stamps: &mut BTreeMap<String, FileStamp>) -> io::Result<()> {
    if prefix.matches('/').count() > DEPTH_MAX {
        return Err(io::Error::other(format!(
            "{prefix} is deeper than {DEPTH_MAX} directories"
        )));
    }

    let named = |error: io::Error| io::Error::other(format!("{}: {error}", folder.display()));

    for entry in std::fs::read_dir(folder).map_err(named)? {
        let path = entry.map_err(named)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();

        if name.starts_with('.') || path.with_added_extension("skip").exists() {
            continue;
        }

        if path.is_dir() {
            list(&path, &format!("{prefix}{name}/"), stamps)?;
        } else if text_file::is_input(&path, text_file::YAML_OR_JSON) {
            stamps.insert(format!("{prefix}{name}"), FileStamp::of(&path));
        }

        if stamps.len() > FILES_MAX {
            return Err(io::Error::other(format!(
                "the directory has more than {FILES_MAX} manifests"
            )));
        }
    }

    Ok(())
}

impl FileStamp {
    fn of(path: &Path) -> Self {
        match path.metadata() {
            // Reading a pipe would never end.
            Ok(found) if !found.is_file() => Self::Failed("it is not a regular file".to_owned()),
            Ok(found) => Self::File {
                inode: found.ino(),
                bytes: found.len(),
                changed: (found.ctime(), found.ctime_nsec()),
            },
            Err(error) => Self::Failed(error.to_string()),
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    let mut bytes = Vec::new();

    if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {} MiB; split it",
            FILE_BYTES_MAX >> 20
        )));
    }

    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_counts_when_it_was_the_same_twice() {
        let folder = std::env::temp_dir().join(format!("kontiki-manifests-{}", std::process::id()));
        let mut files = ManifestFiles::new();

        let mut next = || {
            files = scan(&folder, &files);

            let shown = files
                .iter()
                .map(|(file, (_, content))| format!("{file}:{:.4}", format!("{content:?}")));

            shown.collect::<Vec<_>>().join(" ")
        };

        assert_eq!(next(), "");
        std::fs::create_dir_all(folder.join("sub")).unwrap();

        for name in [
            "a.yaml",
            "sub/b.json",
            ".a.yaml",
            "a.yaml~",
            "c.yml",
            "c.yml.skip",
        ] {
            std::fs::write(folder.join(name), "x").unwrap();
        }

        std::os::unix::fs::symlink("nowhere", folder.join("link.yaml")).unwrap();
        assert_eq!(next(), "a.yaml:Chan link.yaml:Chan sub/b.json:Chan");
        std::fs::write(folder.join("a.yaml"), "longer").unwrap();
        assert_eq!(next(), "a.yaml:Chan link.yaml:Unre sub/b.json:Read");
        std::fs::remove_file(folder.join("link.yaml")).unwrap();
        assert_eq!(next(), "a.yaml:Read link.yaml:Chan sub/b.json:Read");
        assert_eq!(next(), "a.yaml:Read sub/b.json:Read");
        std::os::unix::fs::symlink(".", folder.join("circle")).unwrap();
        assert_eq!(next(), ".:Chan a.yaml:Chan sub/b.json:Chan");
        assert_eq!(next(), ".:Unre");
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
