//! The requests of a worker for the files of repositories, and the replies of the server.
//!
//! Each is one data frame of JSON, followed by the data frames of its content. A worker waits for the reply before its next
//! request. A request names a file by kind and id, so it cannot name any path outside of a repository.

use std::ops::Range;

use aws_lc_rs::digest::{SHA256, digest};
use rustic_core::Id;
use serde::{Deserialize, Serialize};

/// The largest file. Packs have 8 MiB, unless one holds the list of a directory with hundreds of thousands of entries.
pub(crate) const FILE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StorageRequest {
    pub repository: usize,
    pub action: StorageOperation,
    /// The length of the content.
    pub bytes: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StorageOperation {
    /// The reply has pairs of id and size in JSON.
    List(RepositoryFileKind),
    Read(RepositoryFileName, Option<Range<u64>>),
    Put(RepositoryFileName),
    Remove(RepositoryFileName),
    /// The content has the snapshots of the outcome in JSON. They may be too many for a control frame.
    Report,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StorageReply {
    /// Content of this length follows.
    Content(usize),
    Missing,
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum RepositoryFileKind {
    Config,
    Key,
    Snapshot,
    Index,
    Pack,
}

/// A file of a repository. Except for the configuration, its id is the hash of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RepositoryFileName {
    pub kind: RepositoryFileKind,
    pub id: Id,
}

impl RepositoryFileKind {
    pub fn directory(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Key => "keys",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
        }
    }
}

impl RepositoryFileName {
    pub fn path(&self) -> String {
        let directory = self.kind.directory();
        let id = self.id.to_hex();

        match self.kind {
            RepositoryFileKind::Config => directory.to_owned(),
            RepositoryFileKind::Pack => format!("{directory}/{}/{}", &id[..2], &*id),
            RepositoryFileKind::Key | RepositoryFileKind::Snapshot | RepositoryFileKind::Index => {
                format!("{directory}/{}", &*id)
            }
        }
    }

    pub fn fits(&self, content: &[u8]) -> bool {
        self.kind == RepositoryFileKind::Config || self.id == hash(content)
    }
}

/// The id in the last component of a path.
pub(crate) fn id_of(path: &str) -> Option<Id> {
    path.rsplit('/').next()?.parse().ok()
}

pub(crate) fn hash(content: &[u8]) -> Id {
    Id::new(sha256(content))
}

pub(crate) fn sha256(content: &[u8]) -> [u8; 32] {
    digest(&SHA256, content)
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}
