//! The files of the user's machine, as the server of a local cluster reaches them.
//!
//! Such a server has a root directory of its own, which is deleted with the cluster. Its backups belong on the machine, at
//! the path that the user has typed. So it keeps the machine's root directory open before it enters its host. In every
//! other process, the functions of this module leave paths and owners as they are.

use std::borrow::Cow;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown};
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

/// The limit of the kernel for the links in one path.
const LINKS_MAX: usize = 40;

static MACHINE: OnceLock<UserMachine> = OnceLock::new();

struct UserMachine {
    root: File,
    /// The directory of the cluster, which all its hosts share.
    cluster: PathBuf,
    /// The user and the group that own the cluster.
    owner: (u32, u32),
    /// The targets of `--mount`. They lead to the machine already.
    shared: Vec<PathBuf>,
}

/// Keeps the root directory that this process has now.
///
/// # Errors
/// It or the directory of the cluster cannot be opened.
pub fn remember(cluster: &Path, shared: Vec<PathBuf>) -> io::Result<()> {
    let root = File::open("/")?;
    let owner = std::fs::metadata(cluster)?;

    MACHINE.get_or_init(|| UserMachine {
        root,
        cluster: cluster.to_owned(),
        owner: (owner.uid(), owner.gid()),
        shared,
    });

    Ok(())
}

/// The path by which this process reaches an absolute path of the machine.
///
/// # Errors
/// The path contains a circle of links.
pub fn path(path: &Path) -> io::Result<Cow<'_, Path>> {
    match MACHINE
        .get()
        .filter(|machine| !machine.shared.iter().any(|target| path.starts_with(target)))
    {
        Some(machine) => below(
            format!("/proc/self/fd/{}", machine.root.as_raw_fd()).as_ref(),
            path,
        )
        .map(Cow::Owned),
        None => Ok(Cow::Borrowed(path)),
    }
}

/// Creates a private directory with those above it, at a result of [`path`].
///
/// # Errors
/// It cannot be created.
pub fn create_directory(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|folder| !folder.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    missing.into_iter().for_each(give);
    Ok(())
}

/// Gives a new file to the owner of the cluster, who can then read it without sudo.
pub fn give(path: &Path) {
    if let Some(UserMachine {
        owner: (user, group), ..
    }) = MACHINE.get()
    {
        // Some file systems have no owners.
        let _ = lchown(path, Some(*user), Some(*group));
    }
}

/// The directory for what a server remembers about commands: its own, or that of its local cluster, whose load balancer
/// leads each command to another server.
pub fn memory(data: &Path) -> &Path {
    MACHINE.get().map_or(data, |machine| &machine.cluster)
}

/// Follows the links of a path inside `root`. The kernel would follow an absolute one from the root of this process.
fn below(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let mut done = PathBuf::new();
    let mut rest = path.to_owned();
    let mut links = 0;

    loop {
        let mut parts = rest.components();

        let Some(part) = parts.next() else {
            return Ok(root.join(done));
        };

        let mut next = parts.as_path().to_owned();

        match part {
            Component::RootDir => done.clear(),
            Component::ParentDir => drop(done.pop()),
            Component::Normal(name) => match std::fs::read_link(root.join(&done).join(name)) {
                Ok(_) if links == LINKS_MAX => return Err(nix::errno::Errno::ELOOP.into()),
                Ok(target) => {
                    next = target.join(next);
                    links += 1;
                }
                Err(_) => done.push(name),
            },
            Component::CurDir | Component::Prefix(_) => {}
        }

        rest = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_do_not_leave_the_root() {
        let root = std::env::temp_dir().join(format!("kontiki-machine-{}", std::process::id()));
        std::fs::create_dir_all(root.join("data/ann")).expect("a temporary folder");

        for (link, target) in [
            ("home", "/data"),
            ("data/ann/up", "../../../disk"),
            ("circle", "/circle"),
        ] {
            std::os::unix::fs::symlink(target, root.join(link)).expect("a new link");
        }

        for (path, found) in [
            ("/home/ann/new/file", Some("data/ann/new/file")),
            ("/home/ann/up/file", Some("disk/file")),
            ("/home/ann/../bob", Some("data/bob")),
            ("/circle/file", None),
        ] {
            assert_eq!(
                below(&root, path.as_ref()).ok(),
                found.map(|found| root.join(found)),
                "{path}"
            );
        }

        std::fs::remove_dir_all(&root).expect("our own folder");
    }
}
