//! Reads and writes trees of files whose names and links are chosen by pods.
//!
//! Every access starts at an open directory, follows no link, and enters no other mount. Only regular files and directories are opened.

mod entry;
mod log;
mod reader;
mod root;
mod writer;

pub(crate) use self::entry::{FileEntry, FileEntryKind, FileTime, InodeStamp, compare, join};
pub(crate) use self::log::{SpillLog, SpillLogReader, SpillLogWriter, decode, encode};
pub(crate) use self::reader::{EntryVisitor, FileContents, FoundEntry, VolumeWalk};
pub(crate) use self::root::TreeRoot;
pub(crate) use self::writer::{FileChange, LinkKey, TreeWriter};
