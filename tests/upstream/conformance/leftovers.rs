//! Finds what tests have left on running nodes: every pod and namespace of the suite is deleted at its end.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use crate::node::ConformanceCluster;

/// The namespaces of the cluster itself.
const NAMESPACES: [&str; 5] = [
    "default",
    "kube-node-lease",
    "kube-public",
    "kube-system",
    INGRESS,
];

/// The namespace of the ingress controller, which exists from the first Ingress on. Its objects must go with the last one.
const INGRESS: &str = "kontiki-ingress";
/// How often the node is looked at, once a second. The last namespaces are deleted after the end of the suite.
const LOOKS_MAX: usize = 120;

/// Waits until nothing is left. Returns what remains.
pub fn find(node: &ConformanceCluster, kubectl: &Path) -> Result<Vec<String>> {
    let mut left = look(node, kubectl)?;

    for _ in 1..LOOKS_MAX {
        if left.is_empty() {
            break;
        }

        std::thread::sleep(Duration::from_secs(1));
        left = look(node, kubectl)?;
    }

    Ok(left)
}

fn look(node: &ConformanceCluster, kubectl: &Path) -> Result<Vec<String>> {
    let folder = node.folder();
    let name = node.name();

    let get = |kinds: &str| {
        let words = ["get", kinds, "-n", INGRESS, "-o", "name", "--kubeconfig"];
        lines(Command::new(kubectl).args(words).arg(folder.join("kubeconfig")))
    };

    let namespaces = get("namespaces")?.into_iter().filter(|line| {
        let name = line.trim_start_matches("namespace/");
        !NAMESPACES.contains(&name)
    });

    let mut left: Vec<String> = namespaces.chain(get("services,secrets")?).collect();

    for host in node.hosts() {
        look_at(node, &host, &mut left)?;
    }

    // cgroup v2 has one hierarchy, and v1 has one for each controller.
    let root = Path::new("/sys/fs/cgroup");

    let own = folders(root)
        .into_iter()
        .chain([root.to_owned()])
        .map(|top| top.join("kontiki").join(name));

    let mut cgroups: Vec<PathBuf> = own.filter(|folder| folder.exists()).collect();
    ensure!(!cgroups.is_empty(), "the cluster has no cgroup");

    while let Some(cgroup) = cgroups.pop() {
        match cgroup
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"pod"))
        {
            true => left.push(format!("cgroup {}", cgroup.display())),
            false => cgroups.extend(folders(&cgroup)),
        }
    }

    Ok(left)
}

/// The folders in a folder. One that is removed meanwhile has none.
fn folders(parent: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();

    entries
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect()
}

/// Adds the containers, interfaces and mounts of a host.
fn look_at(node: &ConformanceCluster, host: &str, left: &mut Vec<String>) -> Result<()> {
    let mut add = |what: &str, lines: Vec<String>| {
        left.extend(lines.into_iter().map(|line| format!("{host}: {what} {line}")));
    };

    add("container", containers(node, host)?);
    let network = format!("--net={}", node.network_of(host).display());

    // The interface of the host itself is called eth0.
    let links = lines(Command::new("nsenter").args([&network, "ip", "-o", "link", "show", "type", "veth"]))?;

    add(
        "interface",
        links.into_iter().filter(|line| line.contains(": veth")).collect(),
    );

    let mounts = std::fs::read_to_string(format!("/proc/{}/mountinfo", node.pid_of(host)?))
        .context("the mounts of the node")?;

    add(
        "mount",
        mounts
            .lines()
            .filter(|line| line.contains("/kubelet/pods/"))
            .map(str::to_owned)
            .collect(),
    );

    Ok(())
}

fn containers(node: &ConformanceCluster, host: &str) -> Result<Vec<String>> {
    if let Some(storage) = node.cri_o_storage(host) {
        let found = folders(&storage.join("overlay-containers"));
        return Ok(found.iter().map(|folder| folder.display().to_string()).collect());
    }

    let socket = node.folder().join(host).join("containerd.sock");
    let words = ["-n", "k8s.io", "containers", "ls", "-q"];
    lines(Command::new("ctr").arg("-a").arg(socket).args(words))
}

fn lines(command: &mut Command) -> Result<Vec<String>> {
    let output = command.output().with_context(|| format!("{command:?}"))?;

    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    Ok(String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(str::to_owned)
        .collect())
}
