//! Decides whether a device may be formatted. Every doubt is a refusal, because formatting destroys data.

use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use crate::volumes::error::DiskError;
use crate::volumes::program;

/// The program that probes a device, without its cache.
pub(super) const BLKID: [&str; 4] = ["blkid", "-p", "-o", "export"];
/// The exit code of blkid for a device without a signature, and for one that it cannot read.
const NOT_FOUND: i32 = 2;
/// The bytes at each end of a device that must be readable. RAID and partition tables also have signatures at the end.
const EDGE_BYTES: u64 = 1 << 20;
/// The size of the smallest device. The entry of an extended partition is smaller.
const SIZE_MIN: u64 = 4096;

/// What a device contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeviceContent {
    Blank,
    FileSystem,
    /// Any other signature: a partition table, swap space, or a member of RAID, LVM or LUKS.
    Other,
}

/// Probes a device with the command `blkid`.
pub(super) async fn probe(blkid: &[&str], device: &Path) -> Result<DeviceContent, DiskError> {
    let path = device.to_owned();
    let read = tasks::spawn_blocking(move || read_edges(&path)).await;

    read.unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| DiskError::Read {
            device: device.to_owned(),
            error,
        })?;

    let name = device.to_string_lossy();
    let output = program::output(blkid[0].as_ref(), &[&blkid[1..], &[&*name]].concat()).await?;
    let [found, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));

    classify(output.status.code(), &found, errors.trim()).ok_or_else(|| DiskError::Unknown {
        device: device.to_owned(),
        status: output.status,
        stderr: errors.trim().to_owned(),
    })
}

fn read_edges(device: &Path) -> io::Result<()> {
    let mut file = std::fs::File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?.max(SIZE_MIN);
    let length = size.min(EDGE_BYTES);
    let mut buffer = vec![0; usize::try_from(length).map_err(io::Error::other)?];

    [0, size - length].into_iter().try_for_each(|start| {
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut buffer)
    })
}

/// `None` if the answer proves nothing. BusyBox's blkid, for example, succeeds without output for a partition table.
fn classify(code: Option<i32>, found: &str, errors: &str) -> Option<DeviceContent> {
    let facts: Vec<&str> = found
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with("DEVNAME="))
        .collect();

    // These describe the entry of a partition in the table of its disk, not its content.
    let is_entry = |line: &&str| line.starts_with("PART_ENTRY_");

    match code? {
        0 if facts.contains(&"USAGE=filesystem") => Some(DeviceContent::FileSystem),
        0 if !facts.iter().all(is_entry) => Some(DeviceContent::Other),
        0 if !facts.is_empty() && errors.is_empty() => Some(DeviceContent::Blank),
        NOT_FOUND if facts.is_empty() && errors.is_empty() => Some(DeviceContent::Blank),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(bytes: u64) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().set_len(bytes).expect("a size");
        file
    }

    #[tokio::test]
    async fn a_device_is_blank_only_if_blkid_says_so_without_a_doubt() {
        let device = device(3 << 20);

        for (script, expected) in [
            ("exit 2", Some(DeviceContent::Blank)),
            (
                "echo DEVNAME=d; echo PART_ENTRY_SCHEME=gpt",
                Some(DeviceContent::Blank),
            ),
            (
                "echo TYPE=xfs; echo USAGE=filesystem; echo PART_ENTRY_SCHEME=gpt",
                Some(DeviceContent::FileSystem),
            ),
            ("echo PTTYPE=dos", Some(DeviceContent::Other)),
            (
                "echo PTTYPE=dos; echo PART_ENTRY_TYPE=0x5",
                Some(DeviceContent::Other),
            ),
            (
                "echo TYPE=crypto_LUKS; echo USAGE=crypto",
                Some(DeviceContent::Other),
            ),
            (
                "echo TYPE=LVM2_member; echo USAGE=raid",
                Some(DeviceContent::Other),
            ),
            (r#"echo '/dev/d: TYPE="ext4"'"#, Some(DeviceContent::Other)),
            ("exit 0", None),
            ("echo DEVNAME=d", None),
            ("echo PTTYPE=gpt; exit 2", None),
            ("echo Input/output error >&2; exit 2", None),
            ("echo PART_ENTRY_SCHEME=gpt; echo Input/output error >&2", None),
            // A wrong usage, and several signatures that contradict each other.
            ("exit 4", None),
            ("exit 8", None),
            ("kill -9 $$", None),
        ] {
            assert_eq!(
                probe(&["sh", "-c", script], device.path()).await.ok(),
                expected,
                "{script}"
            );
        }
    }

    #[tokio::test]
    async fn a_device_that_cannot_be_read_or_probed_is_not_blank() {
        let folder = tempfile::tempdir().expect("a directory");
        let empty = device(0);
        let whole = device(SIZE_MIN);
        let absent = folder.path().join("absent");

        for unreadable in [&*absent, folder.path(), empty.path()] {
            let probed = probe(&["sh", "-c", "exit 2"], unreadable).await;
            assert!(matches!(probed, Err(DiskError::Read { .. })), "{probed:?}");
        }

        let probed = probe(&[&*absent.to_string_lossy()], whole.path()).await;
        assert!(matches!(probed, Err(DiskError::Program(_))), "{probed:?}");
    }
}
