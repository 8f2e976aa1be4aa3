//! Removes an installation with everything that it has left on the host.
//!
//! The command deletes only the folders that Kontiki creates in a data directory, because the user may keep other files
//! there. It stops the service first, so that the node agent and the service proxy do not create the pods and the network
//! rules again.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use command::progress::ProgressReporter;
use command::shell;
use kontiki_cluster::config::files::HostSettings;
use kontiki_cluster::witness;

use super::need_root;
use crate::check::{MODULES_FILE, SYSCTL_FILE};
use crate::data_disk::{DROP_IN, DataDisk};
use crate::files::{BINARY, SETTINGS, UNIT, UPGRADE_DIR};
use crate::own_runtime;
use crate::role::ServiceRole;

/// The data directory of servers and agents without a setting. Nodes keep the data of volumes here in any case.
const DATA: &str = "/var/lib/kontiki";
/// What servers, agents and witnesses create in a data directory. A setting may name a directory with other files.
const OWN: [&str; 4] = ["server", "agent", "volumes", witness::FOLDER];

/// Stops the service and removes its pods, network rules and files. Finding nothing is no failure.
///
/// # Errors
/// The cluster still needs the data, the user does not agree, or something cannot be removed.
pub fn uninstall(
    settings: &HostSettings,
    keep_data: bool,
    yes: bool,
    progress: &ProgressReporter,
) -> Result<(), Failure> {
    need_root("uninstall")?;

    let value = |name: &str| {
        settings
            .node
            .get(name)
            .and_then(|setting| setting.values.first().cloned())
    };

    let mut folders = vec![PathBuf::from(DATA)];

    folders.extend(
        value("data-dir")
            .map(PathBuf::from)
            .filter(|folder| folder != Path::new(DATA)),
    );

    let mut data: Vec<PathBuf> = folders
        .iter()
        .flat_map(|folder| OWN.map(|name| folder.join(name)))
        .collect();

    data.retain(|path| path.exists());
    let has_only_witness = !data.is_empty() && data.iter().all(|path| path.ends_with(witness::FOLDER));
    let is_witness = ServiceRole::installed().map_or(has_only_witness, |role| role == ServiceRole::Witness);

    if !keep_data {
        let data_dir = folders.last().expect("it has the default");
        run(super::needed::check(data_dir, settings))?;
    }

    if !keep_data && !data.is_empty() && !yes {
        confirm(&data)?;
    }

    if Path::new(UNIT).exists() {
        let running = progress.step("stopping the service kontiki");

        // Fails for a service that is not loaded, which is no obstacle.
        let _ = shell::run("systemctl disable --now kontiki");
        std::fs::remove_file(UNIT).step(&format!("cannot remove {UNIT}"))?;
        remove(Path::new(DROP_IN)).step(&format!("cannot remove {DROP_IN}"))?;

        // It stays if the user has files in it.
        let _ = Path::new(DROP_IN).parent().map(std::fs::remove_dir);
        let _ = shell::run("systemctl daemon-reload");
        running.done("service kontiki removed");
    }

    // The pods and the network rules on the host of a witness belong to other programs.
    if !is_witness {
        remove_node(&value, keep_data, progress)?;
    }

    if keep_data {
        data.clear();
    } else {
        data.extend(value("kubeconfig").map(PathBuf::from));
        data.push(SETTINGS.into());
        let kubeconfig = value("kubeconfig").map(PathBuf::from);

        for (folder, role) in folders.iter().flat_map(|one| {
            [ServiceRole::Server, ServiceRole::Agent, ServiceRole::Witness].map(|role| (one, role))
        }) {
            DataDisk::new(
                folder,
                role,
                kubeconfig.as_deref().filter(|_| role == ServiceRole::Server),
            )
            .forget();
        }
    }

    // Written by `kontiki check --fix`. The kernel keeps the values until its next start.
    data.extend([SYSCTL_FILE, MODULES_FILE].map(PathBuf::from));

    for path in data.into_iter().chain([UPGRADE_DIR, BINARY].map(PathBuf::from)) {
        if remove(&path).step(&format!("cannot remove {}", path.display()))? {
            progress.step("").done(&format!("{} removed", path.display()));
        }
    }

    if super::bundle::remove().step("cannot remove the programs in /opt/kontiki")? {
        progress.step("").done("the programs in /opt/kontiki removed");
    }

    // Fails for a folder with other files, which stays.
    folders
        .iter()
        .for_each(|folder| drop(std::fs::remove_dir(folder)));

    Ok(())
}

/// Removes the pods, the container runtime and the network rules.
fn remove_node(
    value: &impl Fn(&str) -> Option<String>,
    keep_data: bool,
    progress: &ProgressReporter,
) -> Result<(), Failure> {
    let running = progress.step("removing pods");
    let options = node_options(value)?;

    // The bridge has upstream's usual name. Without this file, it belongs to another program.
    let has_bridge = Path::new("/etc/cni/net.d/10-kontiki.conflist").exists();

    let pods = own_runtime::remove_pods()?
        + run(async {
            nodeagent::uninstall(&options)
                .await
                .step("cannot remove the pods of this node")
        })?;

    nodeagent::leftovers::unmount_volumes().step("cannot unmount the volumes of this node")?;
    running.done(&format!("{pods} pods removed"));
    let had_runtime = own_runtime::is_installed();
    own_runtime::remove(keep_data)?;

    if had_runtime {
        progress
            .step("")
            .done(&format!("service {} removed", own_runtime::SERVICE));
    }

    let hosts = nodeagent::ImageFiles {
        hosts: Some(nodeagent::HOSTS_DIR.into()),
        ..Default::default()
    };

    hosts.apply().step("cannot remove the settings for registries")?;
    let running = progress.step("removing network rules");

    run(async {
        netproxy::uninstall()
            .await
            .step("cannot remove the network rules")
    })?;

    if has_bridge {
        // Missing if no pod has run since the start of the host.
        let _ = shell::run("ip link delete cni0");
    }

    running.done("network rules removed");
    Ok(())
}

fn node_options(value: &impl Fn(&str) -> Option<String>) -> Result<nodeagent::AgentOptions, Failure> {
    let name = match value("name") {
        Some(name) => name,
        None => nix::unistd::gethostname()
            .step("cannot read the host name")?
            .to_string_lossy()
            .to_lowercase(),
    };

    let mut options = nodeagent::AgentOptions::new(&name, std::net::Ipv4Addr::LOCALHOST.into());

    options.runtime_endpoint =
        value("runtime-endpoint").unwrap_or_else(|| own_runtime::default_socket().to_owned());

    Ok(options)
}

/// Removes a file or a directory. Returns whether it existed.
fn remove(path: &Path) -> std::io::Result<bool> {
    let result = if path.is_dir() {
        std::fs::remove_dir_all(path)
    } else {
        std::fs::remove_file(path)
    };

    let is_empty = || std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());

    match result {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        // The mount point of a disk stays, empty.
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy && is_empty() => Ok(true),
        Err(error) => Err(error),
    }
}

fn confirm(data: &[PathBuf]) -> Result<(), Failure> {
    let paths: Vec<String> = data.iter().map(|path| path.display().to_string()).collect();
    let paths = paths.join(", ");

    let refused = Failure::new(FailureCode::Conflict, "kontiki uninstall deletes data")
        .why(format!(
            "the data of the cluster and of its volumes is in {paths}"
        ))
        .fix("confirm with --yes, or keep the data with --keep-data");

    if !std::io::stdin().is_terminal() {
        return Err(refused);
    }

    let mut stderr = std::io::stderr();

    write!(
        stderr,
        "This deletes {paths} and all pods of this host. Continue? [y/N] "
    )
    .step("cannot ask for confirmation")?;

    let mut line = String::new();

    std::io::stdin()
        .read_line(&mut line)
        .step("cannot read the answer")?;

    if line.trim().eq_ignore_ascii_case("y") || line.trim().eq_ignore_ascii_case("yes") {
        Ok(())
    } else {
        Err(refused)
    }
}
