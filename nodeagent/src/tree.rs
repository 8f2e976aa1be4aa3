//! Creates the agent's private directories, and walks and removes the directories that containers write.
//!
//! A container can nest directories without end, and replace one with a link at any moment. The walk therefore uses no
//! recursion and no paths: it opens each directory from its open parent, and never follows a link.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

/// Levels of directories that a walk enters. Each takes an open file, of which a process may have as few as 1024.
pub const DEPTH_MAX: usize = 512;
/// Level at which a removal moves a directory to the top, so that it needs few open files at any depth.
const REMOVAL_DEPTH_MAX: usize = 64;

/// A file or a directory that the walk has found.
pub struct WalkEntry<'a> {
    pub parent: BorrowedFd<'a>,
    pub name: &'a CStr,
    pub stat: &'a Stat,
    /// 0 for the top.
    pub depth: usize,
}

pub trait WalkVisitor {
    /// Called first. Returns whether the walk visits the content of a directory, and calls [`WalkVisitor::leave`].
    fn enter(&mut self, _found: &WalkEntry<'_>) -> io::Result<bool> {
        Ok(true)
    }

    /// Called after the content of a directory.
    fn leave(&mut self, _found: &WalkEntry<'_>) -> io::Result<()> {
        Ok(())
    }
}

/// The error of a walk that exceeds [`DEPTH_MAX`].
#[derive(Debug, thiserror::Error)]
#[error("directories are nested more than {DEPTH_MAX} levels deep")]
pub struct TooDeep;

/// A directory whose content is being visited.
struct WalkLevel {
    dir: Dir,
    name: CString,
    stat: Stat,
}

/// Creates a directory, and its parents, that other users cannot read.
pub fn private_directory(path: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o750)
        .create(path)?;

    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o750))
}

/// Visits `top` and everything below it. Files that are deleted or replaced in the meantime are skipped.
pub fn walk(top: &Path, visitor: &mut dyn WalkVisitor) -> io::Result<()> {
    let top = CString::new(top.as_os_str().as_bytes())?;
    let mut open: Vec<_> = visit(CWD, &top, 0, visitor)?.into_iter().collect();

    while let Some(mut level) = open.pop() {
        let Some(entry) = level.dir.read().transpose()? else {
            let parent = open.last().map_or(Ok(CWD), |parent| parent.dir.fd())?;

            visitor.leave(&WalkEntry {
                parent,
                name: &level.name,
                stat: &level.stat,
                depth: open.len(),
            })?;

            continue;
        };

        let below = match entry.file_name().to_bytes() {
            b"." | b".." => None,
            _ => visit(level.dir.fd()?, entry.file_name(), open.len() + 1, visitor)?,
        };

        open.push(level);
        open.extend(below);
    }

    Ok(())
}

fn visit(
    parent: BorrowedFd<'_>,
    name: &CStr,
    depth: usize,
    visitor: &mut dyn WalkVisitor,
) -> io::Result<Option<WalkLevel>> {
    let stat = match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) if depth > 0 => return Ok(None),
        other => other?,
    };

    let found = WalkEntry {
        parent,
        name,
        stat: &stat,
        depth,
    };

    if !visitor.enter(&found)? {
        return Ok(None);
    }

    if !found.is_directory() {
        return visitor.leave(&found).map(|()| None);
    }

    if depth > DEPTH_MAX {
        return Err(io::Error::other(TooDeep));
    }

    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;

    match openat(parent, name, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        other => Ok(Some(WalkLevel {
            dir: Dir::new(other?)?,
            name: name.to_owned(),
            stat,
        })),
    }
}

impl WalkEntry<'_> {
    fn is_directory(&self) -> bool {
        FileType::from_raw_mode(self.stat.st_mode).is_dir()
    }
}

/// Removes a directory of any depth, if it exists. `std::fs::remove_dir_all` is recursive and overflows the stack.
pub fn remove(top: &Path) -> io::Result<()> {
    loop {
        let mut removal = Removal {
            top,
            has_moved: false,
        };

        match walk(top, &mut removal) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !top.exists() => return Ok(()),
            Ok(()) if removal.has_moved => {}
            result => return result,
        }
    }
}

struct Removal<'a> {
    top: &'a Path,
    /// Whether the top has new directories, which this walk may have missed.
    has_moved: bool,
}

impl WalkVisitor for Removal<'_> {
    fn enter(&mut self, found: &WalkEntry<'_>) -> io::Result<bool> {
        if !found.is_directory() || found.depth < REMOVAL_DEPTH_MAX {
            return Ok(true);
        }

        // The time makes the name one that a container has not taken.
        let name = format!("{}-{}", found.stat.st_ino, jiff::Timestamp::now().as_nanosecond());
        renameat(found.parent, found.name, CWD, self.top.join(name))?;
        self.has_moved = true;
        Ok(false)
    }

    fn leave(&mut self, found: &WalkEntry<'_>) -> io::Result<()> {
        if found.depth == 0 && self.has_moved {
            return Ok(());
        }

        let flags = if found.is_directory() {
            AtFlags::REMOVEDIR
        } else {
            AtFlags::empty()
        };

        match unlinkat(found.parent, found.name, flags) {
            Err(Errno::NOENT) => Ok(()),
            other => Ok(other?),
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Nests directories, and writes a file of `bytes` into the last one.
    pub fn nest(top: &Path, levels: usize, bytes: usize) {
        let mut parent = rustix::fs::open(top, OFlags::PATH, Mode::empty()).expect("opened");

        for _ in 0..levels {
            rustix::fs::mkdirat(&parent, "directory", Mode::RWXU).expect("created");
            parent = openat(&parent, "directory", OFlags::PATH, Mode::empty()).expect("opened");
        }

        let file = openat(&parent, "file", OFlags::CREATE | OFlags::WRONLY, Mode::RWXU).expect("created");
        io::Write::write_all(&mut std::fs::File::from(file), &vec![1; bytes]).expect("written");
    }

    #[test]
    fn any_depth_is_removed_on_a_small_stack_and_no_link_is_followed() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let [top, outside] = ["top", "outside"].map(|name| folder.path().join(name));

        [&top, &outside]
            .iter()
            .for_each(|path| std::fs::create_dir(path).expect("created"));

        nest(&top, 3000, 1);
        nest(&outside, 0, 1);
        std::os::unix::fs::symlink(&outside, top.join("link")).expect("a link");
        let path = top.clone();

        let removal = std::thread::Builder::new()
            .stack_size(64 << 10)
            .spawn(move || remove(&path));

        removal
            .expect("a thread")
            .join()
            .expect("no panic")
            .expect("removed");

        assert!(!top.exists() && outside.join("file").exists());
        remove(&top).expect("nothing to remove");
    }
}
