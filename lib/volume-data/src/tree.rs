//! Reads and writes trees of files whose names and links are chosen by pods.
//!
//! Every access starts at an open directory, follows no link, and enters no other mount. Only regular files and directories are opened.

mod entry;
mod log;
mod reader;
mod root;
mod writer;

pub(crate) use self::entry::{Entry, Kind, Stamp, Time, compare, join};
pub(crate) use self::log::{Log, LogWriter, Records, decode, encode};
pub(crate) use self::reader::{Contents, Found, Visit, Walk};
pub(crate) use self::root::Root;
pub(crate) use self::writer::{FileChange, LinkKey, Writer};
