//! Copies the kept changes to a member that has none, after it has copied the generations.

use std::io;
use std::sync::Arc;

use mvcc::Revision;
use proto::peer::KeptRequest;

use super::History;
use super::copy::PAGE_BYTES;
use super::kept::{KeptDownload, KeptKind};

/// The kept changes of one kind that are being received.
pub(crate) struct IncomingKept {
    history: Arc<History>,
    kind: KeptKind,
    /// `None` until the table has arrived.
    download: Option<KeptDownload>,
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
            data_file: download.map(KeptDownload::data_file),
            offset: download.map_or(0, KeptDownload::received_bytes),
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
            None => KeptDownload::begin(dir, self.kind, page)?,
        };

        let until = download.until();

        if until > history.shared.state().revision() {
            return Err(io::Error::other(format!("revision {until} is not applied yet")));
        }

        if !history.can_use(self.kind, until) {
            return Ok(None);
        }

        if !download.is_complete() {
            self.download = Some(download);
            return Ok(Some(self));
        }

        let kept = download.commit(dir)?;
        history.inventory().kept[self.kind as usize] = Some(Arc::new(kept));
        Ok(None)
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

        match request.data_file {
            Some(number) => kept.data_page(number, request.offset, PAGE_BYTES),
            None => Ok(kept.encoded_table()),
        }
    }

    /// Whether the changes of another member reach up to the oldest generation of this one. Their size does not count: the sender
    /// has the same limits, and the next write makes room by removing a generation, which is worth less.
    fn can_use(&self, kind: KeptKind, until: Revision) -> bool {
        self.lacks_older() && self.kept(kind).is_none() && until >= self.oldest().revision && self.can_grow()
    }
}
