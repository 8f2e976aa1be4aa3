//! Finds the files that nodes leave on a host, and removes a runtime that only a node has used.

use std::io;
use std::path::Path;
use std::time::Duration;

use proto::cri as api;

use crate::runtime::cri::CriClient;
use crate::runtime::{RuntimeError, RuntimeInventory};
use crate::{AgentOptions, grpc, uninstall, volumes};

const LIST_TIMEOUT: Duration = Duration::from_secs(120);

/// Whether an agent with these directories has run on this host since the last uninstallation.
pub fn has_run(options: &AgentOptions) -> bool {
    uninstall::has_run(options)
}

/// Stops and removes all pods of the runtime at a socket. Returns their number.
///
/// # Errors
/// The runtime does not answer, or does not remove a pod.
pub async fn remove_pods(socket: &Path) -> Result<usize, RuntimeError> {
    // An empty message has no filter.
    let list = |method| grpc::unary(grpc::unix(socket.to_owned()), method, Vec::new(), LIST_TIMEOUT);

    let sandboxes: api::ListPodSandboxResponse =
        grpc::decode(list("/runtime.v1.RuntimeService/ListPodSandbox").await?)?;

    let containers: api::ListContainersResponse =
        grpc::decode(list("/runtime.v1.RuntimeService/ListContainers").await?)?;

    let inventory = RuntimeInventory {
        sandboxes: sandboxes.items,
        containers: containers.containers,
    };

    uninstall::remove(&CriClient::new(&socket.to_string_lossy()), &inventory).await
}

/// Unmounts the images of all built-in volumes, which frees their loop devices. No agent may run.
///
/// # Errors
/// An image cannot be unmounted.
pub fn unmount_volumes() -> io::Result<()> {
    volumes::datasets::unmount_all().map_err(io::Error::other)
}

/// Removes a folder of a stopped runtime, but nothing that is mounted below it. If the folder itself is a mount point or
/// a link to another disk, it stays, empty.
///
/// # Errors
/// A mount or a file cannot be removed.
pub fn remove_folder(folder: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };

    for entry in entries {
        volumes::remove(&entry?.path()).map_err(io::Error::other)?;
    }

    let _ = std::fs::remove_dir(folder);
    Ok(())
}
