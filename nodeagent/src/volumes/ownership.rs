//! fsGroup: a volume's files belong to a group that all containers of the pod are members of.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;

use crate::pod::spec;

/// Permissions that the group gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    ReadOnly,
    ReadWrite,
}

/// Gives a persistent volume to the pod's group, if it has one. With the policy `OnRootMismatch`, a correct top directory
/// stands for all files.
pub async fn give_to_pod(path: &Path, pod: &Pod) -> io::Result<()> {
    let Some(group) = spec::fs_group(pod) else { return Ok(()) };
    let policy = spec::spec(pod)
        .security_context
        .as_ref()
        .and_then(|context| context.fs_group_change_policy.as_deref());
    let (path, trusts_top) = (path.to_owned(), policy == Some("OnRootMismatch"));
    let change = move || {
        let top = std::fs::metadata(&path)?;
        let is_done = trusts_top && i64::from(top.gid()) == group && top.mode() & 0o2770 == 0o2770;
        if is_done { Ok(()) } else { change_group(&path, group, Access::ReadWrite) }
    };
    tokio::task::spawn_blocking(change).await?
}

/// Changes the group of a directory and of everything in it. New files inherit the group.
pub fn change_group(path: &Path, group: i64, access: Access) -> io::Result<()> {
    let group = u32::try_from(group).map_err(io::Error::other)?;
    visit(path, &|path, metadata| change_one(path, metadata, group, access))
}

fn change_one(path: &Path, metadata: &std::fs::Metadata, group: u32, access: Access) -> io::Result<()> {
    lchown(path, None, Some(group))?;
    if metadata.is_symlink() {
        return Ok(());
    }
    let shared = match access {
        Access::ReadOnly => 0o440,
        Access::ReadWrite => 0o660,
    };
    let directory = if metadata.is_dir() { 0o2110 } else { 0 };
    let mode = metadata.permissions().mode() & 0o7777;
    std::fs::set_permissions(path, Permissions::from_mode(mode | shared | directory))
}

fn visit(path: &Path, act: &dyn Fn(&Path, &std::fs::Metadata) -> io::Result<()>) -> io::Result<()> {
    let metadata = std::fs::symlink_metadata(path)?;
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path)? {
            visit(&entry?.path(), act)?;
        }
    }
    // A directory is changed last, so that an interrupted change does not look complete.
    act(path, &metadata)
}
