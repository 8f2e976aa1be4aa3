//! Appends to a file without the page cache, which would allocate and fill a page for every 4 KiB that is written once and
//! hardly ever read. The kernel accepts only whole blocks from aligned memory, so each write repeats the incomplete block at the
//! end of the last one, as the page cache does.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

/// A multiple of the block size of common devices.
pub(super) const BLOCK_BYTES: usize = 4096;
/// Maximum size of one write.
const BUFFER_BYTES: usize = 512 << 10;

/// Writes a file from its beginning. The length of the file must be a multiple of [`BLOCK_BYTES`].
pub(super) struct DirectWriter {
    file: File,
    /// Its aligned part begins with the bytes of the incomplete block.
    buffer: Vec<u8>,
    offset: usize,
}

impl DirectWriter {
    /// `None` if the file system or the device cannot do this.
    pub(super) fn open(path: &Path) -> Option<Self> {
        let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);

        let mut direct = Self {
            file,
            buffer: vec![0; BUFFER_BYTES + BLOCK_BYTES],
            offset: 0,
        };

        direct
            .file
            .write_all_at(&aligned(&mut direct.buffer)[..BLOCK_BYTES], 0)
            .ok()?;

        Some(direct)
    }

    /// Writes the next bytes. They are durable after a sync of the file.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let buffer = aligned(&mut self.buffer);

        for part in bytes.chunks(BUFFER_BYTES - BLOCK_BYTES) {
            let kept = self.offset % BLOCK_BYTES;
            let end = kept + part.len();
            let padded = end.next_multiple_of(BLOCK_BYTES);
            buffer[kept..end].copy_from_slice(part);
            buffer[end..padded].fill(0);

            self.file
                .write_all_at(&buffer[..padded], (self.offset - kept) as u64)?;

            buffer.copy_within(end - end % BLOCK_BYTES..end, 0);
            self.offset += part.len();
        }

        Ok(())
    }
}

fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let address = buffer.as_ptr().addr();
    &mut buffer[address.next_multiple_of(BLOCK_BYTES) - address..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_appended_bytes_and_zeros_after_each_write() {
        const FILE_BYTES: usize = 4 * BUFFER_BYTES;
        let file = tempfile::NamedTempFile::new().expect("a writable temporary directory");
        file.as_file().set_len(FILE_BYTES as u64).expect("writable");

        let Some(mut direct) = DirectWriter::open(file.path()) else {
            return skipped::report!("the temporary directory has no direct writes");
        };

        let mut written = Vec::new();

        for bytes in [1, BLOCK_BYTES - 1, BLOCK_BYTES, 5000, 2 * BUFFER_BYTES + 1, 3, 0] {
            let bytes = if bytes == 0 {
                FILE_BYTES - written.len()
            } else {
                bytes
            };

            let next: Vec<u8> = (1..=251).cycle().skip(bytes % 251).take(bytes).collect();
            direct.append(&next).expect("writable");
            written.extend(next);
            let found = std::fs::read(file.path()).expect("readable");
            assert_eq!(found.len(), FILE_BYTES);
            assert!(found.starts_with(&written) && found[written.len()..].iter().all(|byte| *byte == 0));
        }
    }
}
