//! The container images of a host, and where they come from: archives, standard input, and the images of a local Docker or
//! containerd.

use std::fmt;
use std::fs::File;
use std::io::{IsTerminal as _, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};

use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use command::shell;
use kontiki_images::ctr::export_words;
use kontiki_images::names::{complete, is_path};
use nodeagent::runtime::ContainerRuntime;
use nodeagent::runtime::cri::CriClient;
use serde::Serialize;
use values::command_line;

use crate::layout::HostLayout;

/// The namespaces of a local containerd in which images are searched: those of `ctr` and `nerdctl`, and of Kubernetes.
const NAMESPACES: [&str; 2] = ["default", "k8s.io"];

/// An image, as `local image list` prints it.
#[derive(Debug, Serialize)]
pub struct LoadedImage {
    /// The name with which pods refer to it.
    name: String,
    id: String,
    /// Size of its compressed layers in bytes.
    size: u64,
}

impl fmt::Display for LoadedImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{:.1} MB", self.name, self.size as f64 / 1e6)
    }
}

/// The images that the container runtime of a host has, sorted by name. An image with several names is listed with each.
///
/// # Errors
/// The container runtime does not respond.
pub fn list(host: &HostLayout) -> Result<Vec<LoadedImage>, Failure> {
    let socket = host.runtime_socket();

    let found = run(async {
        CriClient::new(&socket.to_string_lossy())
            .images()
            .await
            .map_err(|error| {
                Failure::new(
                    FailureCode::Other,
                    format!("cannot list the images of {}", host.name),
                )
                .why(error)
                .fix(format!(
                    "start the cluster: {}",
                    crate::clusters::start(&host.cluster().name)
                ))
            })
    })?;

    let mut images: Vec<LoadedImage> = Vec::new();

    for image in found {
        let names = if image.repo_tags.is_empty() {
            &image.repo_digests
        } else {
            &image.repo_tags
        };

        images.extend(names.iter().map(|name| LoadedImage {
            name: name.clone(),
            id: image.id.clone(),
            size: image.size,
        }));
    }

    images.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(images)
}

/// Loads an image into the container runtimes of the hosts: `-` for an archive on standard input, the path of an archive (OCI
/// layout or `docker save`), or the name of an image that Docker or containerd on this machine has.
///
/// # Errors
/// There is no such file or image, or containerd rejects the archive.
pub fn load(hosts: &[HostLayout], from: &str) -> Result<(), Failure> {
    if from == "-" && std::io::stdin().is_terminal() {
        return Err(
            Failure::new(FailureCode::Usage, "no image archive on standard input")
                .fix("pipe an archive: docker save IMAGE | kontiki local image load -"),
        );
    }

    let (host, others) = hosts.split_first().expect("a cluster has a host");

    if others.is_empty() || Path::new(from).is_file() {
        return hosts.iter().try_for_each(|host| load_into(host, from));
    }

    if from != "-" {
        load_into(host, from)?;

        return others
            .iter()
            .try_for_each(|other| copy(host, other, &complete(from)));
    }

    // Standard input can be read only once.
    let archive = host.cluster().dir().join("image.tar");
    let copied = File::create(&archive).and_then(|mut file| std::io::copy(&mut std::io::stdin(), &mut file));

    let loaded = copied
        .step("cannot read the image from standard input")
        .and_then(|_| {
            let archive = archive.to_string_lossy();
            hosts.iter().try_for_each(|host| load_into(host, &archive))
        });

    let _ = std::fs::remove_file(&archive);
    loaded
}

/// Copies all images of a host to another one. Returns their number.
///
/// # Errors
/// The container runtime of a host does not respond.
pub fn copy_all(from: &HostLayout, to: &HostLayout) -> Result<usize, Failure> {
    let images = list(from)?;

    // Images without a tag are listed by their digest, and belong to one that has a tag. A node gets pushed images
    // from the cluster.
    let is_copied = |name: &&str| !name.contains('@') && !name.starts_with("pushed.kontiki.invalid/");

    let names: Vec<&str> = images
        .iter()
        .map(|image| &*image.name)
        .filter(is_copied)
        .collect();

    for name in &names {
        copy(from, to, name)?;
    }

    Ok(names.len())
}

/// Copies an image from one host to another, which is faster than another export by Docker.
fn copy(from: &HostLayout, to: &HostLayout, name: &str) -> Result<(), Failure> {
    let socket = from.runtime_socket().to_string_lossy().into_owned();

    let export = [
        &["ctr", "-a", &socket, "-n", "k8s.io"],
        export_words(),
        &["-", name],
    ]
    .concat();

    copied(to, &export)?.map_err(|why| {
        Failure::new(
            FailureCode::Other,
            format!("cannot copy the image to {}", to.name),
        )
        .why(why)
    })
}

fn load_into(host: &HostLayout, from: &str) -> Result<(), Failure> {
    if from == "-" {
        return import(host, "-", Stdio::inherit());
    }

    if Path::new(from).is_file() {
        return import(host, from, Stdio::null());
    }

    if is_path(from) {
        return Err(
            Failure::new(FailureCode::NotFound, format!("no such image archive: {from}"))
                .fix("create one with `docker save` or `examples/images/build`"),
        );
    }

    let full = complete(from);
    let verb = export_words();
    let containerd = NAMESPACES.map(|namespace| [&["ctr", "-n", namespace], verb, &["-", &full]].concat());
    let mut reasons = Vec::new();

    for command in [vec!["docker", "save", from]].iter().chain(&containerd) {
        match copied(host, command)? {
            Ok(()) => return Ok(()),
            Err(reason) => reasons.push(format!("{}: {reason}", command[0])),
        }
    }

    reasons.dedup();

    let command = command_line!("docker pull {}", from);
    Err(Failure::new(
        FailureCode::NotFound,
        format!("no such file, and no such image on this machine: {from}"),
    )
    .why(reasons.join("; "))
    .fix(format!("build or pull it, for example: {command}")))
}

/// The reason why a program has exported no image.
#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error("not installed")]
    NotInstalled,
    #[error("{last_line}")]
    Failed { last_line: String },
}

/// Imports what a command writes to its standard output. The inner error says why the command has no image.
fn copied(host: &HostLayout, command: &[&str]) -> Result<Result<(), ExportError>, Failure> {
    let (program, arguments) = command.split_first().expect("a command has a name");

    let Some(program) = shell::find(program) else {
        return Ok(Err(ExportError::NotInstalled));
    };

    let mut exporting = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .step("cannot export the image")?;

    let archive = exporting.stdout.take().expect("a piped stdout");
    let imported = import(host, "-", archive.into());
    let mut text = String::new();

    // The program reports its failure in a few lines, which fit into the pipe.
    let _ = exporting
        .stderr
        .take()
        .expect("a piped stderr")
        .read_to_string(&mut text);

    match exporting.wait().step("cannot export the image")?.code() {
        // Without a code, it was killed because containerd had stopped reading.
        Some(0) | None => imported.map(Ok),
        Some(_) => {
            let last_line = text.trim().lines().last().unwrap_or("no reason given").to_owned();
            Ok(Err(ExportError::Failed { last_line }))
        }
    }
}

fn import(host: &HostLayout, archive: &str, input: Stdio) -> Result<(), Failure> {
    let socket = host.runtime_socket().to_string_lossy().into_owned();
    let command = ["ctr", "-a", &socket, "-n", "k8s.io", "images", "import", archive];
    shell::run_with("cannot load the image", &command, input).map(drop)
}
