//! Copies the standard CNI plugins into the folder in which other programs install theirs, because containerd 1 searches one
//! folder. They are copies, because an installer in a container cannot write through a link.
//!
//! A record has the name, the size and the time of each copy. A file that is not in it belongs to another program, and is
//! never replaced or removed.

use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nodeagent::runtime::report::PLUGINS;

use crate::files::replace_program;

/// The version of CNI in the configuration of the built-in network.
const VERSION: &str = "0.4.0";
/// How long a plugin may take to name its versions.
const ANSWER_MAX: Duration = Duration::from_secs(20);
const POLL_PAUSE: Duration = Duration::from_millis(2);

/// Why the built-in network cannot use the plugins in `folder`. The node also lists bandwidth if it exists.
pub(crate) fn problem(folder: &Path) -> Option<String> {
    let optional = Some(folder.join("bandwidth")).filter(|file| file.exists());

    PLUGINS
        .into_iter()
        .map(|name| folder.join(name))
        .chain(optional)
        .find_map(|file| match versions(&file) {
            Ok(answer) if answer.contains(&format!("\"{VERSION}\"")) => None,
            Ok(_) => Some(format!("{} does not support CNI {VERSION}", file.display())),
            Err(error) => Some(format!("cannot run {}: {error}", file.display())),
        })
}

/// Whether the plugin for host ports in `folder` uses nftables on a host without iptables. It does since version 1.6, which is
/// also the first that supports CNI 1.1.0.
pub(crate) fn works_without_iptables(folder: &Path) -> bool {
    versions(&folder.join("portmap")).is_ok_and(|answer| answer.contains("\"1.1.0\""))
}

/// The answer of a plugin to the command VERSION. It fits into the pipe.
fn versions(plugin: &Path) -> io::Result<String> {
    let mut command = Command::new(plugin);

    command
        .env("CNI_COMMAND", "VERSION")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());

    let mut child = command.spawn()?;
    let began = Instant::now();

    while child.try_wait()?.is_none() {
        if began.elapsed() > ANSWER_MAX {
            child.kill()?;
            child.wait()?;
            return Err(io::ErrorKind::TimedOut.into());
        }

        std::thread::sleep(POLL_PAUSE);
    }

    let output = child.wait_with_output()?;

    if !output.status.success() {
        return Err(io::Error::other(output.status.to_string()));
    }

    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Adds the programs of `standard` that `folder` lacks, and renews the copies whose original has changed.
pub(crate) fn complete(folder: &Path, standard: &Path, record: &Path) -> io::Result<()> {
    let recorded = std::fs::read_to_string(record).unwrap_or_default();

    for entry in std::fs::read_dir(standard)? {
        let entry = entry?;
        let from = entry.path();
        let to = folder.join(entry.file_name());

        let Some(original) = from
            .metadata()
            .ok()
            .filter(|file| file.is_file() && file.mode() & 0o111 != 0)
        else {
            continue;
        };

        let wanted = line(&from, &original);
        let present = to.symlink_metadata().ok().map(|file| line(&to, &file));

        if present.is_some_and(|present| present == wanted || !recorded.lines().any(|own| own == present)) {
            continue;
        }

        // The record comes first, so that an interrupted start leaves no copy that counts as another program's.
        let mut file = std::fs::File::options().create(true).append(true).open(record)?;
        writeln!(file, "{wanted}").and_then(|()| file.sync_all())?;

        replace_program(&to, |path| {
            std::fs::copy(&from, path)?;
            std::fs::File::open(path)?.set_modified(original.modified()?)
        })?;
    }

    Ok(())
}

/// Removes the copies, and `folder` if nothing else is in it.
pub(crate) fn remove(folder: &Path, record: &Path) -> io::Result<()> {
    let Ok(recorded) = std::fs::read_to_string(record) else {
        return Ok(());
    };

    let files: Vec<PathBuf> = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.path())
        .collect();

    for path in files {
        let present = line(&path, &path.symlink_metadata()?);

        if recorded.lines().any(|own| own == present) {
            std::fs::remove_file(path)?;
        }
    }

    // Both fail for a folder with other files.
    let _ = std::fs::remove_dir(folder).and_then(|()| folder.parent().map_or(Ok(()), std::fs::remove_dir));
    std::fs::remove_file(record)
}

/// Whole seconds, because file systems differ in the precision of their times.
fn line(path: &Path, file: &std::fs::Metadata) -> String {
    format!(
        "{} {} {}",
        path.file_name().unwrap_or_default().display(),
        file.len(),
        file.mtime()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_must_run_and_support_the_version() {
        let root = tempfile::tempdir().expect("a directory");

        // A program that this process has written is busy while another test starts a child.
        let put = |name: &str, mode: &str, answer: &str| {
            let script = r#"printf '#!/bin/sh\n%s\n' "$2" >"$0" && chmod "$1" "$0""#;
            let mut shell = Command::new("sh");

            shell
                .args(["-c", script, name, mode, answer])
                .current_dir(root.path());

            assert!(shell.status().expect("a shell").success());
        };

        let good = r#"[ "$CNI_COMMAND" = VERSION ] && echo '{"supportedVersions":["0.3.1","0.4.0"]}'"#;

        for name in PLUGINS {
            put(name, "755", good);
        }

        assert_eq!(problem(root.path()), None);

        for (name, mode, answer, expected) in [
            ("bandwidth", "755", "exit 1", "bandwidth: exit status: 1"),
            (
                "portmap",
                "755",
                r#"echo '{"supportedVersions":["0.3.1"]}'"#,
                "portmap does not support CNI 0.4.0",
            ),
            ("bridge", "644", good, "bridge: Permission denied"),
        ] {
            put(name, mode, answer);
            let found = problem(root.path()).expect("a problem");
            assert!(found.contains(expected), "{found}");
        }
    }

    #[test]
    fn copies_follow_their_originals_and_the_plugins_of_others_stay() {
        let root = tempfile::tempdir().expect("a directory");
        let [folder, standard, record] = ["cni/bin", "standard", "record"].map(|name| root.path().join(name));

        let put = |path: PathBuf, text: &str| {
            replace_program(&path, |path| std::fs::write(path, text)).expect("written");
        };

        let names = ["bridge", "istio-cni", "loopback", "portmap"];
        let texts = || names.map(|name| std::fs::read_to_string(folder.join(name)).unwrap_or_default());

        let release = |version: &str| {
            for name in ["bridge", "loopback", "portmap"] {
                put(standard.join(name), version);
            }

            complete(&folder, &standard, &record).expect("copied");
        };

        put(folder.join("loopback"), "cilium");
        release("1.1");
        assert_eq!(texts(), ["1.1", "", "cilium", "1.1"]);
        put(folder.join("istio-cni"), "istio");
        put(folder.join("portmap"), "calico");
        release("1.10");
        assert_eq!(texts(), ["1.10", "istio", "cilium", "calico"]);
        remove(&folder, &record).expect("removed");
        assert_eq!(texts(), ["", "istio", "cilium", "calico"]);
    }
}
