//! The table of mounts in `/proc/PID/mountinfo`. The caller reads the file.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// The file with the mounts of this process.
pub const PATH: &str = "/proc/self/mountinfo";

/// One line of the table, such as `28 1 254:0 / /data rw shared:1 - ext4 /dev/vda rw,seclabel`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountEntry {
    /// The mount point.
    pub point: PathBuf,
    /// The type of the file system.
    pub kind: String,
    /// The device, or another name that depends on the type of the file system.
    pub source: String,
    /// The options of the mount and of its file system, separated by commas.
    options: String,
}

impl MountEntry {
    /// Whether the mount or its file system has an option.
    pub fn has_option(&self, wanted: &str) -> bool {
        self.options.split(',').any(|option| option == wanted)
    }
}

/// The mounts in the order of the table. Incomplete lines are skipped.
pub fn parse(table: &[u8]) -> impl Iterator<Item = MountEntry> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line)
}

/// The innermost mount that contains `path`, which must have no links. Of several mounts on one point, the last is visible.
pub fn containing(table: &[u8], path: &Path) -> Option<MountEntry> {
    parse(table)
        .filter(|mount| path.starts_with(&mount.point))
        .max_by_key(|mount| mount.point.as_os_str().len())
}

fn parse_line(line: &[u8]) -> Option<MountEntry> {
    let mut fields = line.split(|byte| *byte == b' ');
    let point = fields.nth(4)?;
    let mount_options = fields.next()?;

    // The optional fields end with a hyphen. The type of the file system follows, and then the source.
    let kind = fields.by_ref().skip_while(|field| *field != b"-").nth(1)?;
    let source = fields.next()?;
    let options = [mount_options, fields.next_back().unwrap_or_default()].join(&b',');

    Some(MountEntry {
        point: OsString::from_vec(unescape(point)).into(),
        kind: String::from_utf8_lossy(kind).into_owned(),
        source: String::from_utf8_lossy(&unescape(source)).into_owned(),
        options: String::from_utf8_lossy(&options).into_owned(),
    })
}

/// The kernel writes spaces, tabs, line breaks and backslashes as a backslash and three octal digits.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());

    loop {
        let (byte, rest) = match field {
            [
                b'\\',
                high @ b'0'..=b'3',
                middle @ b'0'..=b'7',
                low @ b'0'..=b'7',
                rest @ ..,
            ] => ((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'), rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return bytes,
        };

        bytes.push(byte);
        field = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"28 1 254:0 / / rw,relatime shared:1 master:2 - ext4 /dev/vda rw,seclabel\n\
        incomplete\n\
        31 28 7:1 / /my\\040data rw - ext4 /dev/loop1 rw\n\
        32 31 0:50 / /my\\040data ro - tmpfs my\\040memory rw\n\
        33 28 0:51 / /a\\134040\xff rw - tmpfs  rw\n";

    #[test]
    fn escapes_are_replaced_once_and_other_bytes_remain() {
        let points: Vec<Vec<u8>> = parse(TABLE)
            .map(|mount| mount.point.into_os_string().into_vec())
            .collect();

        assert_eq!(points, [&b"/"[..], b"/my data", b"/my data", b"/a\\040\xff"]);
    }

    #[test]
    fn the_innermost_visible_mount_contains_a_path() {
        let check = |path: &str| {
            let mount = containing(TABLE, Path::new(path)).unwrap();
            (mount.has_option("ro"), mount.has_option("seclabel"), mount.source)
        };

        assert_eq!(check("/my data/raft"), (true, false, "my memory".to_owned()));
        assert_eq!(check("/my database"), (false, true, "/dev/vda".to_owned()));
    }
}
