//! Repositories in the format of restic, which rustic reads and writes through the server.
//!
//! A snapshot has one directory, [`TOP`], with the files of the volume.
//!
//! rustic is a library in this binary. The program restic would have to be installed on each node, and reads only real
//! directories, so it could not take some files from the volume and others from those that were captured during the pause.

mod backend;
mod backup;
mod gaps;
mod maintenance;
mod nodes;
mod packs;
mod repair;
mod restore;
mod source;
mod trees;

pub(crate) use self::backup::back_up;
pub(crate) use self::maintenance::maintain;
pub(crate) use self::restore::restore;

const TOP: &str = "data";
/// Files are cut into blobs of this size. Databases change their files in place, so borders that depend on the content would find no
/// more equal blobs. For those, rustic also computes tables for each file, which takes longer than all other work on a small one.
const BLOB_BYTES: usize = 1 << 20;
