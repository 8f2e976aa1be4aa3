//! Repositories in the format of restic, which are read and written through the server. rustic reads, checks and prunes them.
//!
//! A snapshot has one directory, [`TOP`], with the files of the volume.
//!
//! rustic is a library in this binary. The program restic would have to be installed on each node, and reads only real
//! directories, so it could not take some files from the volume and others from those that were captured during the pause.

mod archive;
mod backend;
mod backup;
mod cipher;
mod file_parts;
mod holes;
mod maintenance;
mod nodes;
mod packs;
mod repair;
mod restore;
mod trees;

pub(crate) use self::backup::back_up;
pub(crate) use self::maintenance::{is_about_late_loader, maintain};
pub(crate) use self::restore::restore;

const TOP: &str = "data";
/// Files are cut into blobs of this size. Databases change their files in place, so borders that depend on the content would find no
/// more equal blobs.
const BLOB_BYTES: usize = 1 << 20;
/// The level of zstd. Higher ones have larger tables, which are cleared for each small file.
const COMPRESSION: i32 = 1;
