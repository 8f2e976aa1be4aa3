//! Reads the files that `fileKeyRef` of an environment variable refers to.

use std::io::Read;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

use crate::model::spec;
use crate::volumes;

/// Largest file of environment variables, in bytes. The kernel accepts 2 MiB for all variables and arguments of a process.
const SIZE_MAX: u64 = 1 << 20;

/// Returns the content of a file in a volume of the pod; `None` if it does not exist. Containers write these files, so that
/// links are followed inside the volume only.
pub fn read(pod: &Pod, pod_dir: &Path, volume: &str, path: &str) -> Result<Option<String>, String> {
    let volumes = spec::spec(pod).volumes.iter().flatten();

    let root = volumes
        .into_iter()
        .find(|other| other.name == volume)
        .and_then(|found| volumes::path(pod_dir, found));

    let root = root.ok_or_else(|| format!("cannot find the volume {volume:?} referenced by FileKeyRef"))?;

    read_in(&root, path)
        .map_err(|error| format!("cannot read the file {path:?} of volume {volume:?}: {error}"))
}

fn read_in(root: &PathBuf, path: &str) -> Result<Option<String>, String> {
    let directory = rustix::fs::open(
        root,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .map_err(|error| error.to_string())?;

    // Without NONBLOCK, a named pipe would block the agent.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;

    let file = match openat2(directory, path, flags, Mode::empty(), ResolveFlags::IN_ROOT) {
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
        other => std::fs::File::from(other.map_err(|error| error.to_string())?),
    };

    if !file.metadata().is_ok_and(|metadata| metadata.is_file()) {
        return Err("it is not a regular file".into());
    }

    let mut bytes = Vec::new();

    file.take(SIZE_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| error.to_string())?;

    if bytes.len() as u64 > SIZE_MAX {
        return Err("it is larger than 1 MiB".into());
    }

    String::from_utf8(bytes)
        .map(Some)
        .map_err(|_| "it is not UTF-8".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_of_the_volume_are_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("volume");
        std::fs::create_dir(&root).expect("a volume");
        std::fs::write(dir.path().join("outside"), "secret").expect("a file");
        std::fs::write(root.join("env"), "A='1'").expect("a file");
        std::fs::write(root.join("large"), vec![b'a'; (1 << 20) + 1]).expect("a file");
        std::os::unix::fs::symlink("env", root.join("link")).expect("a link");
        std::os::unix::fs::symlink("../outside", root.join("escape")).expect("a link");
        let read = |path: &str| read_in(&root, path);
        assert_eq!(read("env"), Ok(Some("A='1'".into())));
        assert_eq!(read("link"), Ok(Some("A='1'".into())));
        assert_eq!(read("missing"), Ok(None));
        assert_eq!(read("escape"), Ok(None));
        assert_eq!(read("."), Err("it is not a regular file".into()));
        assert_eq!(read("large"), Err("it is larger than 1 MiB".into()));
    }
}
