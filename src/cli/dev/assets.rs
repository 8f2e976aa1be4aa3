//! Programs in the place of those that the package envtest of controller-runtime starts: `etcd`, `kube-apiserver` and
//! `kubectl`. They are links to `kontiki`, which acts by the name that it is called with.
//!
//! Upstream: `sigs.k8s.io/controller-runtime/pkg/envtest`.

use std::ffi::{OsStr, OsString};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;

use super::{apiserver, etcd};

const ETCD: &str = "etcd";
const APISERVER: &str = "kube-apiserver";
const KUBECTL: &str = "kubectl";

/// Runs the program whose name this process was called with. `None` if that is not one of them.
pub fn named() -> Option<Result<(), Failure>> {
    let mut words = std::env::args_os();
    let name = PathBuf::from(words.next()?);

    match name.file_name()?.to_str()? {
        ETCD => Some(etcd::run()),
        APISERVER => Some(apiserver::run()),
        KUBECTL => Some(kubectl(words)),
        _ => None,
    }
}

/// Prints the folder with the programs.
pub(super) fn print(is_exact: bool) -> Result<(), Failure> {
    let folder = if is_exact { exact_folder()? } else { folder()? };
    answer(&folder.display().to_string())
}

/// The folder for the exact mode. Its `kube-apiserver` is a script, so that a link to it or a copy keeps the mode.
fn exact_folder() -> Result<PathBuf, Failure> {
    let ordinary = folder()?;
    let folder = ordinary.join("exact");
    std::fs::create_dir_all(&folder).step(&format!("cannot create {}", folder.display()))?;

    for name in [ETCD, KUBECTL] {
        replace(&folder, name, |new| {
            std::os::unix::fs::symlink(ordinary.join(name), new)
        })?;
    }

    replace(&folder, APISERVER, |new| {
        std::fs::write(new, script(&ordinary.join(APISERVER)))?;
        std::fs::set_permissions(new, std::fs::Permissions::from_mode(0o755))
    })?;

    Ok(folder)
}

/// A script that runs the program in the exact mode.
fn script(program: &Path) -> Vec<u8> {
    let parts: Vec<&[u8]> = program
        .as_os_str()
        .as_bytes()
        .split(|byte| *byte == b'\'')
        .collect();

    let end = format!("' {} \"$@\"\n", apiserver::EXACT);

    [
        b"#!/bin/sh\nexec '".to_vec(),
        parts.join(&b"'\\''"[..]),
        end.into_bytes(),
    ]
    .concat()
}

/// Creates or replaces a program at once, because another test may start it now. It must be closed before the rename,
/// or the kernel refuses to execute it. The folder is a cache that each call fills again, so nothing is synced.
fn replace(
    folder: &Path,
    name: &str,
    create: impl FnOnce(&Path) -> std::io::Result<()>,
) -> Result<(), Failure> {
    let new = folder.join(format!(".{name}-{}", std::process::id()));
    let program = folder.join(name);

    create(&new)
        .and_then(|()| std::fs::rename(&new, &program))
        .step(&format!("cannot create {}", program.display()))
}

/// The folder with the programs. Each build of `kontiki` has its own, so that a running test keeps its programs.
pub(super) fn folder() -> Result<PathBuf, Failure> {
    let program = std::env::current_exe().step("cannot find the kontiki binary")?;
    let mut hasher = DefaultHasher::new();
    program.hash(&mut hasher);

    let folder = cache()?
        .join("kontiki")
        .join(format!("assets-{:016x}", hasher.finish()));

    std::fs::create_dir_all(&folder).step(&format!("cannot create {}", folder.display()))?;

    for name in [ETCD, APISERVER, KUBECTL] {
        let link = folder.join(name);

        if std::fs::read_link(&link).is_ok_and(|target| target == program) {
            continue;
        }

        replace(&folder, name, |new| std::os::unix::fs::symlink(&program, new))?;
    }

    Ok(folder)
}

/// The user's directory for files that can be made again.
fn cache() -> Result<PathBuf, Failure> {
    let absolute = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };

    absolute("XDG_CACHE_HOME")
        .or_else(|| Some(absolute("HOME")?.join(".cache")))
        .ok_or_else(|| {
            Failure::new(FailureCode::Usage, "no directory for the programs of envtest")
                .why("neither HOME nor XDG_CACHE_HOME is set")
        })
}

/// Runs the kubectl that is installed on this machine.
fn kubectl(words: impl Iterator<Item = OsString>) -> Result<(), Failure> {
    let own = std::env::current_exe().and_then(std::fs::canonicalize).ok();
    let path = std::env::var_os("PATH").unwrap_or_default();

    let program = installed(&path, own.as_deref()).ok_or_else(|| {
        Failure::new(FailureCode::NotFound, "kubectl is not installed")
            .why("kontiki has no kubectl of its own, and no directory in PATH contains one")
            .fix("install kubectl, or set TEST_ASSET_KUBECTL to its path")
    })?;

    let error = Command::new(&program).args(words).exec();
    Err(Failure::new(FailureCode::Other, format!("cannot run {}", program.display())).why(error))
}

/// The first kubectl in PATH that is not `kontiki` itself.
fn installed(path: &OsStr, own: Option<&Path>) -> Option<PathBuf> {
    let programs = std::env::split_paths(path).map(|folder| folder.join(KUBECTL));

    programs.into_iter().find(|program| {
        std::fs::canonicalize(program).is_ok_and(|real| real.is_file() && Some(real.as_path()) != own)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_quotes_the_path() {
        let text = script(Path::new("/it's here/kube-apiserver"));

        assert_eq!(
            text,
            b"#!/bin/sh\nexec '/it'\\''s here/kube-apiserver' --exact \"$@\"\n"
        );
    }

    #[test]
    fn kubectl_is_never_kontiki_itself() {
        let folder = std::env::temp_dir().join(format!("kontiki-assets-{}", std::process::id()));
        let own = folder.join("own");
        let other = folder.join("other");

        for folder in [&own, &other] {
            std::fs::create_dir_all(folder).expect("a folder");
        }

        let program = folder.join("kontiki");
        std::fs::write(&program, "").expect("a file");
        std::os::unix::fs::symlink(&program, own.join(KUBECTL)).expect("a link");
        std::fs::write(other.join(KUBECTL), "").expect("a file");
        let real = std::fs::canonicalize(&program).expect("it exists");
        let path = std::env::join_paths([&own, &other]).expect("a path");
        assert_eq!(installed(&path, Some(&real)), Some(other.join(KUBECTL)));
        assert_eq!(installed(own.as_os_str(), Some(&real)), None);
        std::fs::remove_dir_all(folder).expect("it exists");
    }
}
