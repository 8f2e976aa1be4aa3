//! The probe image, whose pods test the network of a cluster. The agent makes it when a pod asks for it, from a small program
//! that it carries and the C library of the host, so that no registry is needed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{IMPORT_MAX, archive};
use crate::runtime::ContainerRuntime;

/// No registry can have this name. The tag is the version of the program's interface.
pub const IMAGE: &str = "kontiki.invalid/probe:1";
/// The reason with which a container waits if the import fails.
pub const IMPORT_FAILED: &str = "ErrImageImport";
const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/probe"));
const LOADER: &str = "ld.so";
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Imports the image if the runtime does not have it.
pub async fn provide(runtime: &dyn ContainerRuntime) -> Result<(), String> {
    let find = || runtime.image(IMAGE.to_owned());

    let importing = async {
        if find().await.map_err(|error| error.message)?.is_some() {
            return Ok(());
        }

        let archive = tasks::spawn_blocking(image)
            .await
            .map_err(|error| error.to_string())??;

        runtime.import(archive).await.map_err(|error| error.message)?;

        // CRI learns of an import through an event.
        while find().await.map_err(|error| error.message)?.is_none() {
            tokio::time::sleep(POLL_PAUSE).await;
        }

        Ok(())
    };

    let result = tokio::time::timeout(IMPORT_MAX, importing).await;
    result.unwrap_or_else(|_| Err(format!("the import takes longer than {IMPORT_MAX:?}")))
}

fn image() -> Result<Vec<u8>, String> {
    let read =
        |path: &Path| std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()));

    let mut contents = Vec::new();

    for (name, path) in libraries(&String::from_utf8_lossy(&read(Path::new("/proc/self/maps"))?)) {
        contents.push((name, read(&path)?));
    }

    let mut files = vec![("probe", 0o755, PROGRAM)];

    files.extend(
        contents
            .iter()
            .map(|(name, content)| (*name, 0o755, content.as_slice())),
    );

    // A static build has no loader.
    let start: &[&str] = match contents.iter().any(|(name, _)| *name == LOADER) {
        true => &["/ld.so", "--library-path", "/", "/probe"],
        false => &["/probe"],
    };

    Ok(archive::of_files(IMAGE, &files, start))
}

/// The libraries of this process that the program needs too: the name in the image, and the file on the host.
fn libraries(maps: &str) -> Vec<(&'static str, PathBuf)> {
    let paths = || {
        maps.lines()
            .filter_map(|line| line.split_whitespace().nth(5))
            .map(Path::new)
    };

    let find = |(name, start): (&'static str, &str)| {
        let path = paths().find(|path| {
            path.file_name()
                .is_some_and(|file| file.to_string_lossy().starts_with(start))
        })?;

        // The mapped file may have a version in its name, and an upgrade may have removed it.
        Some((
            name,
            if name == LOADER {
                path.to_owned()
            } else {
                path.with_file_name(name)
            },
        ))
    };

    [
        (LOADER, "ld-linux"),
        ("libc.so.6", "libc.so"),
        ("libgcc_s.so.1", "libgcc_s"),
    ]
    .into_iter()
    .filter_map(find)
    .collect()
}

#[cfg(test)]
#[allow(dead_code, reason = "a module only so that the lints read it")]
mod main;

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn libraries_are_found_in_the_layouts_of_debian_and_rhel() {
        let found = |paths: &[&str]| {
            let maps: String = paths
                .iter()
                .map(|path| format!("7f00-7f01 r--p 0 fe:00 1  {path}\n"))
                .collect();

            libraries(&maps)
                .into_iter()
                .map(|(_, path)| path.display().to_string())
                .collect::<Vec<_>>()
        };

        let debian = [
            "/lib/a/ld-linux-aarch64.so.1",
            "/lib/a/libc.so.6",
            "/lib/a/libgcc_s.so.1",
        ];

        assert_eq!(found(&debian), debian);

        assert_eq!(
            found(&[
                "",
                "[heap]",
                "/l/libgcc_s-11-2023.so.1 (deleted)",
                "/l/libcap.so.2",
                "/l/libc.so.6"
            ]),
            ["/l/libc.so.6", "/l/libgcc_s.so.1"]
        );
    }

    #[test]
    fn the_program_reports_the_steps_that_fail() {
        let dir = tempfile::tempdir().expect("a directory");
        let program = dir.path().join("probe");
        let report = dir.path().join("report");
        std::fs::write(&program, PROGRAM).expect("a file");
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("an executable");

        // A process that another test starts can hold the file open for writing for a moment.
        let mut server = loop {
            match Command::new(&program)
                .args(["answer", "0", "yes"])
                .stdout(Stdio::piped())
                .spawn()
            {
                Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy => {
                    std::thread::yield_now()
                }
                started => break started.expect("the program starts"),
            }
        };

        let mut port = String::new();

        BufReader::new(server.stdout.take().expect("a pipe"))
            .read_line(&mut port)
            .expect("the port");

        let connect = |word: &str| format!("connect=127.0.0.1:{}={word}", port.trim());

        let ask = |seconds: &str, steps: &[&str]| {
            Command::new(&program)
                .arg("ask")
                .arg(&report)
                .arg(seconds)
                .args(steps)
                .output()
                .expect("it ends");

            std::fs::read_to_string(&report).expect("a report")
        };

        let good = ask(
            "60",
            &[&connect("yes"), &connect(""), "resolve=127.0.0.1=127.0.0.1"],
        );

        let bad = ask(
            "0",
            &[
                "resolve=127.0.0.1=127.0.0.1,::1",
                "connect=127.0.0.1:0=",
                &connect("yet"),
            ],
        );

        server
            .kill()
            .and_then(|()| server.wait())
            .expect("the server ends");

        assert_eq!(good, "done\n");

        assert_eq!(
            bad,
            "0 the answer lacks ::1\n1 connection refused\n2 another program answers\ndone\n"
        );
    }
}
