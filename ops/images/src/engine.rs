//! Gets an image from Docker, Podman or containerd on this machine. Their own programs write it, so that the contexts, sockets and
//! stores of the user apply.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use command::failure::{Failure, FailureCode};

use crate::files::ArchiveFiles;
use crate::{ctr, names, scan};

/// The namespaces of containerd that are searched without `CONTAINERD_NAMESPACE`: that of `ctr` and `nerdctl`, and that of
/// Kubernetes.
const NAMESPACES: [&str; 2] = ["default", "k8s.io"];
const SOCKET: &str = "/run/containerd/containerd.sock";
/// Size of the messages of a program that are kept.
const MESSAGES_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
#[error("containerd: {socket}: {error}")]
struct ContainerdUnreachable {
    socket: String,
    error: io::Error,
}

/// A program that keeps images on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerEngine {
    /// The archive of an image comes from `docker save`.
    Docker,
    /// The archive of an image comes from `podman save`.
    Podman,
    /// The archive of an image comes from `ctr images export`.
    Containerd,
}

/// Why a program has written no archive.
struct EngineError {
    message: String,
    /// Whether it has failed after it began to write. It has the image then.
    has_begun: bool,
}

impl ContainerEngine {
    /// The engines in the order in which they are asked.
    pub const ALL: [Self; 3] = [Self::Docker, Self::Podman, Self::Containerd];

    /// The name for messages and flags.
    pub fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Containerd => "containerd",
        }
    }

    /// The commands that write the image. The first one that succeeds applies.
    fn commands(self, image: &str) -> Vec<Vec<String>> {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let is_id = names::is_id(image);

        if self != Self::Containerd {
            // For a name without a tag, Docker would write all tags of the repository.
            let tag = if is_id || names::tag(image).is_some() {
                ""
            } else {
                ":latest"
            };

            return vec![words(&[self.name(), "save", &format!("{image}{tag}")])];
        }

        let image = if is_id {
            image.to_owned()
        } else {
            names::complete(image)
        };

        let own = std::env::var("CONTAINERD_NAMESPACE")
            .ok()
            .filter(|namespace| !namespace.is_empty());

        let namespaces = own.as_deref().map_or(NAMESPACES.to_vec(), |own| vec![own]);
        let verb = ctr::export_words();

        // A pulled image usually has only the platform of this machine, and the export of all then fails. So does the list for
        // Docker if indexes are nested.
        let exports = namespaces.into_iter().flat_map(|namespace| {
            let export =
                |flags: &[&str]| words(&[&["ctr", "-n", namespace], verb, flags, &["-", &image]].concat());

            [
                export(&["--skip-manifest-json", "--all-platforms"]),
                export(&["--skip-manifest-json"]),
            ]
        });

        exports.collect()
    }
}

/// The archive of an image from the first of the engines that has it, and what to call it in messages.
pub(crate) fn export(
    engines: &[ContainerEngine],
    image: &str,
    progress: &mut dyn FnMut(u64),
) -> Result<(ArchiveFiles, String), Failure> {
    let mut reasons = Vec::new();

    for engine in engines {
        if *engine == ContainerEngine::Containerd
            && let Err(error) = reach_containerd()
        {
            reasons.push(error.to_string());
            continue;
        }

        let origin = format!("{image} of {}", engine.name());
        let mut begun = None;

        for words in engine.commands(image) {
            match run(&words, &origin, progress)? {
                Ok(files) => return Ok((files, origin)),
                Err(EngineError {
                    message,
                    has_begun: true,
                }) => begun = Some(message),
                Err(EngineError { message, .. }) => reasons.push(format!("{}: {message}", words[0])),
            }
        }

        // Another engine may have an older image of the same name.
        if let Some(message) = begun {
            return Err(Failure::new(FailureCode::Other, format!("cannot export {origin}")).why(message));
        }
    }

    reasons.dedup();

    Err(Failure::new(
        FailureCode::NotFound,
        format!("no such file, and no such image on this machine: {image}"),
    )
    .why(reasons.join("\n"))
    .fix("build or pull the image as this user, or name an archive"))
}

/// `ctr` would wait ten seconds for a socket that is absent, in each of its commands.
fn reach_containerd() -> Result<(), ContainerdUnreachable> {
    let own = std::env::var("CONTAINERD_ADDRESS")
        .ok()
        .filter(|address| !address.is_empty());

    let socket = own
        .as_deref()
        .map_or(SOCKET, |address| address.trim_start_matches("unix://"));

    match UnixStream::connect(socket) {
        Ok(_) => Ok(()),
        Err(error) => Err(ContainerdUnreachable {
            socket: socket.to_owned(),
            error,
        }),
    }
}

fn run(
    words: &[String],
    origin: &str,
    progress: &mut dyn FnMut(u64),
) -> Result<Result<ArchiveFiles, EngineError>, Failure> {
    let mut command = Command::new(&words[0]);

    command
        .args(&words[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());

    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            let message = if error.kind() == io::ErrorKind::NotFound {
                "not installed".to_owned()
            } else {
                error.to_string()
            };

            return Ok(Err(EngineError {
                message,
                has_begun: false,
            }));
        }
    };

    let mut messages = child.stderr.take().expect("a piped stderr");

    let listener = std::thread::spawn(move || {
        let mut kept = Vec::new();
        let _ = messages.by_ref().take(MESSAGES_BYTES_MAX).read_to_end(&mut kept);
        let _ = io::copy(&mut messages, &mut io::sink());
        kept
    });

    let mut archive = BufReader::new(child.stdout.take().expect("a piped stdout"));
    let has_begun = archive.fill_buf().is_ok_and(|first| !first.is_empty());

    // The pipe is closed afterwards, so a program that still writes ends.
    let scanned = scan::stream(Box::new(archive), progress);

    let status = child
        .wait()
        .map_err(|error| Failure::new(FailureCode::Other, format!("cannot export {origin}")).why(error))?;

    // If this side has given up, the program has only failed because of that.
    let is_own_fault = has_begun && !matches!(scanned, Ok(_) | Err(crate::error::ArchiveError::Damaged(_)));

    if status.success() || is_own_fault {
        return scanned.map(Ok).map_err(|fault| fault.failure(origin));
    }

    let messages = listener.join().unwrap_or_default();

    let last = String::from_utf8_lossy(&messages)
        .trim()
        .lines()
        .last()
        .map(str::to_owned);

    let message = last.map_or_else(
        || status.to_string(),
        |line| line.trim_start_matches("ctr: ").to_owned(),
    );

    Ok(Err(EngineError { message, has_begun }))
}
