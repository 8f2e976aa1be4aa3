//! Receives the files of the kept changes of another member: first their table, and then their data file, one page after the
//! other. They arrive in a folder of their own, which a start removes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mvcc::Revision;

use super::files::{KeptChanges, TABLE, create, data_path, remove};
use super::kind::KeptKind;
use super::table::KeptTable;
use crate::volume::FILE_MODE;

const FOLDER: &str = "incoming";

/// A table, and the beginning of its data file. The folder is removed when this is dropped.
pub(in crate::history) struct KeptDownload {
    folder: PathBuf,
    table: KeptTable,
    data: Arc<File>,
    received_bytes: u64,
}

impl KeptDownload {
    pub(in crate::history) fn begin(dir: &Path, kind: KeptKind, table: &[u8]) -> io::Result<Self> {
        let table = KeptTable::decode(kind, table)?;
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

    /// The last change that the table covers.
    pub(in crate::history) fn until(&self) -> Revision {
        self.table.until.revision
    }

    /// The number of the data file.
    pub(in crate::history) fn data_file(&self) -> u64 {
        self.table.number
    }

    pub(in crate::history) fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    pub(in crate::history) fn is_complete(&self) -> bool {
        self.received_bytes >= self.table.length
    }

    pub(in crate::history) fn extended(mut self, page: &[u8]) -> io::Result<Self> {
        // The sender may have added blocks since it sent the table.
        let missing_bytes = usize::try_from(self.table.length - self.received_bytes).unwrap_or(usize::MAX);
        let page = &page[..page.len().min(missing_bytes)];

        self.data.write_all_at(page, self.received_bytes)?;
        self.received_bytes += page.len() as u64;
        Ok(self)
    }

    pub(in crate::history) fn commit(self, dir: &Path) -> io::Result<KeptChanges> {
        self.data.sync_data()?;
        durable::write(&self.folder.join(TABLE), FILE_MODE, self.table.encode())?;

        let folder = self.table.kind.folder(dir);
        remove(&folder);
        durable::rename(&self.folder, &folder)?;

        Ok(KeptChanges::new(self.data.clone(), &self.table))
    }
}

impl Drop for KeptDownload {
    fn drop(&mut self) {
        remove(&self.folder);
    }
}

impl KeptChanges {
    /// The first page of a download.
    pub(in crate::history) fn encoded_table(&self) -> Vec<u8> {
        self.table.unpack().encode()
    }

    /// A part of the data file with this number.
    pub(in crate::history) fn data_page(
        &self,
        number: u64,
        offset: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<u8>> {
        if number != self.table.number {
            return Err(io::Error::other("the data file was replaced"));
        }

        let rest_bytes = usize::try_from(self.table.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut page = vec![0; rest_bytes.min(bytes_max)];
        self.data.read_exact_at(&mut page, offset)?;
        Ok(page)
    }
}
