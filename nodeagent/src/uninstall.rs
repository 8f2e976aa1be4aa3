//! Removes from a host what the agent has left there. The agent must not run.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use crate::AgentOptions;
use crate::cgroups::{CgroupDriver, Cgroups};
use crate::container::NODE_LABEL;
use crate::host::facts::HostFacts;
use crate::node::cni;
use crate::runtime::{ContainerRuntime, RuntimeError, RuntimeInventory, cri::CriClient};
use crate::volumes;

/// How long a container may take to end.
const GRACE: Duration = Duration::from_secs(10);

/// The reason why something of the agent remains on the host.
#[derive(Debug, thiserror::Error)]
pub enum UninstallError {
    /// The container runtime did not remove a pod.
    #[error("the container runtime failed: {0}")]
    Runtime(#[from] RuntimeError),
    /// A file, directory or mount could not be removed.
    #[error("cannot remove {path}: {source}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Path { path: String, source: io::Error },
}

/// Removes the pods of this node with their volumes, logs, cgroups and network configuration. Returns the number of pods.
///
/// Upstream's node agent uses the same directories and cgroups. If this agent has never run here, they belong to the other
/// one, and nothing is removed.
///
/// # Errors
/// The runtime or the file system refuses to remove something. A later call continues.
pub async fn uninstall(options: &AgentOptions) -> Result<usize, UninstallError> {
    let network = options
        .cni_conf_dir
        .as_ref()
        .map(|directory| directory.join(cni::FILE));

    if !has_run(options) {
        return Ok(0);
    }

    let socket = options
        .runtime_endpoint
        .strip_prefix("unix://")
        .unwrap_or(&options.runtime_endpoint);

    let mut pods = 0;

    // Without a runtime there are no pods.
    if Path::new(socket).exists() {
        let runtime = CriClient::new(&options.runtime_endpoint);
        pods = remove_pods(&runtime, &options.node_name).await?;
        let driver = runtime.cgroup_driver().await.unwrap_or(CgroupDriver::Cgroupfs);

        Cgroups::new(HostFacts::read(options).cgroup_config(options), driver)
            .remove_all()
            .await;
    }

    let unmounted = volumes::unmount_below(&options.pods_dir).map_err(io::Error::other);
    unmounted.map_err(failed(&options.pods_dir))?;

    // Other networks keep their addresses beside those of this one.
    let addresses = options.cni_state_dir.join(cni::NETWORK);

    for directory in [&options.pods_dir, &options.logs_dir, &addresses] {
        crate::tree::remove(directory).map_err(failed(directory))?;
    }

    if let Some(links) = &options.log_links_dir {
        remove_links(links, &options.logs_dir).map_err(failed(links))?;
    }

    // Last, because it shows a later call that the agent has run here.
    if let Some(file) = &network {
        ignore_missing(std::fs::remove_file(file)).map_err(failed(file))?;
    }

    Ok(pods)
}

pub(crate) fn has_run(options: &AgentOptions) -> bool {
    let has_network = options
        .cni_conf_dir
        .as_ref()
        .is_some_and(|directory| directory.join(cni::FILE).exists());

    has_network || options.state_dir().exists()
}

async fn remove_pods(runtime: &dyn ContainerRuntime, node: &str) -> Result<usize, RuntimeError> {
    remove(
        runtime,
        &runtime
            .inventory((NODE_LABEL.to_owned(), node.to_owned()))
            .await?,
    )
    .await
}

/// Stops and removes pods. Returns their number.
pub(crate) async fn remove(
    runtime: &dyn ContainerRuntime,
    inventory: &RuntimeInventory,
) -> Result<usize, RuntimeError> {
    let stops = inventory
        .containers
        .iter()
        .map(|container| runtime.stop_container(container.id.clone(), GRACE));

    // A container that does not end is killed with its sandbox.
    futures::future::join_all(stops).await;

    for sandbox in &inventory.sandboxes {
        runtime.stop_sandbox(sandbox.id.clone()).await?;
        runtime.remove_sandbox(sandbox.id.clone()).await?;
    }

    Ok(inventory.sandboxes.len())
}

/// Removes the links that point to logs of pods, and the directory if nothing else is in it.
fn remove_links(links: &Path, logs: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(links) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };

    let mut is_empty = true;

    for entry in entries {
        let path = entry?.path();

        if std::fs::read_link(&path).is_ok_and(|target| target.starts_with(logs)) {
            std::fs::remove_file(path)?;
        } else {
            is_empty = false;
        }
    }

    if is_empty {
        std::fs::remove_dir(links)
    } else {
        Ok(())
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| {
        if error.kind() == ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> UninstallError {
    let path = path.display().to_string();
    move |source| UninstallError::Path { path, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[test]
    fn only_links_to_logs_of_pods_are_removed() {
        let folder = tempfile::tempdir().expect("a directory");
        let links = folder.path().join("containers");
        std::fs::create_dir(&links).expect("a directory");
        std::os::unix::fs::symlink("/var/log/pods/a/0.log", links.join("a.log")).expect("a link");
        std::os::unix::fs::symlink("/elsewhere/b.log", links.join("b.log")).expect("a link");
        remove_links(&links, Path::new("/var/log/pods")).expect("removed");
        let names = || std::fs::read_dir(&links).expect("a directory").count();
        assert_eq!(names(), 1);
        std::fs::remove_file(links.join("b.log")).expect("removed");
        remove_links(&links, Path::new("/var/log/pods")).expect("removed");
        assert!(!links.exists());
        remove_links(&links, Path::new("/var/log/pods")).expect("nothing to do");
    }

    #[tokio::test]
    async fn directories_of_another_agent_stay() {
        let folder = tempfile::tempdir().expect("a directory");
        let at = |name: &str| folder.path().join(name);
        let mut options = AgentOptions::new("a", std::net::Ipv4Addr::LOCALHOST.into());
        options.runtime_endpoint = at("no.sock").display().to_string();
        options.pods_dir = at("kubelet");
        options.logs_dir = at("logs");
        options.cni_state_dir = at("networks");
        options.cni_conf_dir = Some(at("net.d"));
        options.log_links_dir = Some(at("links"));
        let make = |name: &str| std::fs::create_dir_all(at(name)).expect("a directory");

        [
            "kubelet/pods",
            "logs",
            "networks/kontiki",
            "networks/other",
            "net.d",
        ]
        .into_iter()
        .for_each(make);

        assert_eq!(uninstall(&options).await.expect("nothing to do"), 0);
        assert!(at("kubelet/pods").exists() && at("logs").exists());
        std::fs::write(at("net.d").join(cni::FILE), "{}").expect("written");
        assert_eq!(uninstall(&options).await.expect("removed"), 0);

        for gone in ["kubelet", "logs", "networks/kontiki", "net.d/10-kontiki.conflist"] {
            assert!(!at(gone).exists(), "{gone}");
        }

        assert!(at("networks/other").exists());
    }

    #[tokio::test]
    async fn pods_of_other_nodes_stay() {
        let runtime = FakeRuntime::with_images(&["box:1"]);

        for node in ["a", "b"] {
            let config = proto::cri::PodSandboxConfig {
                labels: [(NODE_LABEL.to_owned(), node.to_owned())].into(),
                ..Default::default()
            };

            runtime
                .run_sandbox(config, String::new())
                .await
                .expect("a sandbox");
        }

        assert_eq!(remove_pods(&runtime, "a").await.expect("removed"), 1);
        assert_eq!(remove_pods(&runtime, "a").await.expect("nothing to do"), 0);
        assert_eq!(remove_pods(&runtime, "b").await.expect("removed"), 1);
    }
}
