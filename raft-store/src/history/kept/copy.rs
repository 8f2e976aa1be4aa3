//! Copies the kept changes to a member that has none: first their table, and then their data file, one page after the other.
//!
//! The data arrives in a folder of its own, which a start removes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::peer::KeptRequest;

use super::files::{KeptChanges, TABLE, create, data_path, remove};
use super::kind::KeptKind;
use super::table::KeptTable;
use crate::history::History;
use crate::history::copy::PAGE_BYTES;
use crate::volume::FILE_MODE;

const FOLDER: &str = "incoming";

/// The kept changes of one kind that are being received.
pub(crate) struct IncomingKept {
    history: Arc<History>,
    kind: KeptKind,
    /// `None` until the table has arrived.
    download: Option<KeptDownload>,
}

/// A table, and the beginning of its data file. The folder is removed when this is dropped.
struct KeptDownload {
    folder: PathBuf,
    table: KeptTable,
    data: Arc<File>,
    received_bytes: u64,
}

impl IncomingKept {
    /// One for each kind that the history lacks.
    pub(crate) fn missing(history: &Arc<History>) -> Vec<Self> {
        if !history.lacks_older() {
            return Vec::new();
        }

        let missing = KeptKind::ALL
            .into_iter()
            .filter(|kind| history.kept(*kind).is_none());

        missing
            .map(|kind| Self {
                history: history.clone(),
                kind,
                download: None,
            })
            .collect()
    }

    /// The request for the next page.
    pub(crate) fn wanted(&self) -> KeptRequest {
        let download = self.download.as_ref();

        KeptRequest {
            is_for_deletions: self.kind == KeptKind::Deletions,
            data_file: download.map(|download| download.table.number),
            offset: download.map_or(0, |download| download.received_bytes),
        }
    }

    /// Stores the next page, and returns itself if it needs more. Blocks on the disk.
    pub(crate) fn take(mut self, page: &[u8]) -> io::Result<Option<Self>> {
        let history = self.history.clone();
        let _writing = history.writing.lock();

        let Some(dir) = &history.dir else {
            return Ok(None);
        };

        if page.is_empty() {
            return Ok(None);
        }

        let download = match self.download.take() {
            Some(download) => download.extended(page)?,
            None => KeptDownload::begin(dir, KeptTable::decode(self.kind, page)?)?,
        };

        let until = download.table.until.revision;

        if until > history.shared.state().revision() {
            return Err(io::Error::other(format!("revision {until} is not applied yet")));
        }

        if !history.can_use(&download.table) {
            return Ok(None);
        }

        if download.received_bytes < download.table.length {
            self.download = Some(download);
            return Ok(Some(self));
        }

        let kept = download.commit(dir)?;
        history.inventory().kept[self.kind as usize] = Some(Arc::new(kept));
        Ok(None)
    }
}

impl KeptDownload {
    fn begin(dir: &Path, table: KeptTable) -> io::Result<Self> {
        let folder = dir.join(FOLDER);
        fs::create_dir_all(&folder)?;
        let data = Arc::new(create(&data_path(&folder, table.number))?);

        Ok(Self {
            folder,
            table,
            data,
            received_bytes: 0,
        })
    }

    fn extended(mut self, page: &[u8]) -> io::Result<Self> {
        // The sender may have added blocks since it sent the table.
        let missing_bytes = usize::try_from(self.table.length - self.received_bytes).unwrap_or(usize::MAX);
        let page = &page[..page.len().min(missing_bytes)];

        self.data.write_all_at(page, self.received_bytes)?;
        self.received_bytes += page.len() as u64;
        Ok(self)
    }

    fn commit(self, dir: &Path) -> io::Result<KeptChanges> {
        self.data.sync_data()?;
        durable::write(&self.folder.join(TABLE), FILE_MODE, self.table.encode())?;

        let folder = self.table.kind.folder(dir);
        remove(&folder);
        durable::rename(&self.folder, &folder)?;

        Ok(KeptChanges::new(self.data.clone(), self.table.clone()))
    }
}

impl Drop for KeptDownload {
    fn drop(&mut self) {
        remove(&self.folder);
    }
}

impl History {
    /// The table, or a page of the data file. Empty if this member has no such changes. Blocks on the disk.
    pub(crate) fn kept_page(&self, request: KeptRequest) -> io::Result<Vec<u8>> {
        let kind = if request.is_for_deletions {
            KeptKind::Deletions
        } else {
            KeptKind::Changes
        };

        let Some(kept) = self.kept(kind) else {
            return Ok(Vec::new());
        };

        let Some(number) = request.data_file else {
            return Ok(kept.table.encode());
        };

        if number != kept.table.number {
            return Err(io::Error::other("the data file was replaced"));
        }

        let rest_bytes =
            usize::try_from(kept.table.length.saturating_sub(request.offset)).unwrap_or(usize::MAX);
        let mut page = vec![0; rest_bytes.min(PAGE_BYTES)];
        kept.data.read_exact_at(&mut page, request.offset)?;
        Ok(page)
    }

    /// Whether the changes of another member reach up to the oldest generation of this one. Their size does not count: the sender
    /// has the same limits, and the next write makes room by removing a generation, which is worth less.
    fn can_use(&self, table: &KeptTable) -> bool {
        self.lacks_older()
            && self.kept(table.kind).is_none()
            && table.until.revision >= self.oldest().revision
            && self.can_grow()
    }
}
