//! The configuration of a containerd that Kontiki starts, for a local host and for an installation. containerd 1.6, 1.7
//! and 2 accept the same file.

use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use command::shell;
use nodeagent::runtime::report::{HANDLERS, PLUGIN_DIRS, PLUGINS, SHARED_PLUGIN_DIR};

/// The image of the container that holds a pod's namespaces.
const PAUSE_IMAGE: &str = "registry.k8s.io/pause:3.10";
/// Where a package of Kontiki puts containerd and runc, if it contains them.
const BUNDLE: &str = "/opt/kontiki/bin";
/// Where NVIDIA's operator installs its runtimes.
const TOOLKIT: &str = "/usr/local/nvidia/toolkit";
const CRI: &str = r#"plugins."io.containerd.grpc.v1.cri""#;

/// Everything in which two configurations differ.
#[derive(Debug)]
pub struct ContainerdConfig {
    /// Images and the file systems of containers.
    pub root: PathBuf,
    /// What is valid until the host stops.
    pub state: PathBuf,
    /// runc and the other handlers keep their state below this folder.
    pub handler_state: PathBuf,
    /// The socket on which containerd listens.
    pub socket: PathBuf,
    /// The folder of the CNI plugins.
    pub plugins: PathBuf,
    /// The folder of the CNI configuration.
    pub networks: PathBuf,
    /// The names of the handlers with their programs. The first is the default.
    pub handlers: Vec<(&'static str, PathBuf)>,
    /// Whether systemd creates the cgroups of containers.
    pub has_systemd_cgroups: bool,
    /// Whether root may not lower OOM scores.
    pub restricts_oom_score: bool,
    /// Whether containerd may apply AppArmor profiles.
    pub has_apparmor: bool,
    /// Whether containerd gives containers SELinux labels.
    pub has_selinux: bool,
}

/// The path of containerd or of one of the programs that belong to it.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    let find = |folder: &str| Some(Path::new(folder).join(name)).filter(|file| is_program(file));

    find(BUNDLE)
        .or_else(|| shell::find(name).filter(|file| is_program(file)))
        .or_else(|| find(TOOLKIT))
}

/// runc, and the other runtimes that are installed.
pub fn handlers() -> Vec<(&'static str, PathBuf)> {
    let others = HANDLERS
        .into_iter()
        .filter_map(|(name, file)| Some((name, program(file)?)));

    std::iter::once(("runc", program("runc").unwrap_or_else(|| "runc".into())))
        .chain(others)
        .collect()
}

/// The folder that contains all CNI plugins that the network of pods needs.
pub fn plugin_folder() -> Option<&'static Path> {
    // The shared folder comes last, because it may have copies from one of the others.
    let others = PLUGIN_DIRS
        .into_iter()
        .filter(|folder| *folder != SHARED_PLUGIN_DIR);

    others
        .chain([SHARED_PLUGIN_DIR])
        .map(Path::new)
        .find(|folder| has_plugins(folder))
}

pub(crate) fn has_plugins(folder: &Path) -> bool {
    PLUGINS.iter().all(|plugin| folder.join(plugin).exists())
}

fn is_program(file: &Path) -> bool {
    file.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// A string of JSON is one of TOML.
fn quoted(path: &Path, end: &str) -> json_tree::Value {
    format!("{}{end}", path.display()).into()
}

/// Formats the settings as the file config.toml of containerd.
impl fmt::Display for ContainerdConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // NRI and the streams get addresses that another containerd on this host does not use. Without the internal
        // loopback, which 1.6 lacks, a plugin runs at the start and the end of each pod only to bring `lo` up and down.
        write!(
            f,
            r#"version = 2
root = {root}
state = {state}
oom_score = 0
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs", "io.containerd.internal.v1.opt"]
[grpc]
address = {socket}
[ttrpc]
address = {ttrpc}
[plugins."io.containerd.nri.v1.nri"]
socket_path = {nri}
[{CRI}]
sandbox_image = "{PAUSE_IMAGE}"
stream_server_address = "127.0.0.1"
stream_server_port = "0"
restrict_oom_score_adj = {restricts_oom_score}
disable_apparmor = {no_apparmor}
enable_selinux = {has_selinux}
enable_cdi = true
[{CRI}.registry]
config_path = "/etc/containerd/certs.d"
[{CRI}.cni]
bin_dir = {plugins}
conf_dir = {networks}
max_conf_num = 1
use_internal_loopback = true
[{CRI}.containerd]
snapshotter = "overlayfs"
default_runtime_name = "runc"
"#,
            root = quoted(&self.root, ""),
            state = quoted(&self.state, ""),
            socket = quoted(&self.socket, ""),
            ttrpc = quoted(&self.socket, ".ttrpc"),
            nri = quoted(&self.socket, ".nri"),
            restricts_oom_score = self.restricts_oom_score,
            no_apparmor = !self.has_apparmor,
            has_selinux = self.has_selinux,
            plugins = quoted(&self.plugins, ""),
            networks = quoted(&self.networks, ""),
        )?;

        self.handlers.iter().try_for_each(|(name, program)| {
            write!(
                f,
                r#"[{CRI}.containerd.runtimes.{name}]
runtime_type = "io.containerd.runc.v2"
[{CRI}.containerd.runtimes.{name}.options]
BinaryName = {program}
SystemdCgroup = {is_systemd}
Root = {root}
"#,
                program = quoted(program, ""),
                is_systemd = self.has_systemd_cgroups,
                root = quoted(&self.handler_state.join(name), ""),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_handler_has_its_program_its_state_and_the_cgroup_driver_of_the_host() {
        let setup = ContainerdConfig {
            root: "/a \"b\"/root".into(),
            state: "/run/state".into(),
            handler_state: "/run/state".into(),
            socket: "/run/c.sock".into(),
            plugins: "/usr/libexec/cni".into(),
            networks: "/etc/cni/net.d".into(),
            handlers: vec![
                ("runc", "/bin/runc".into()),
                ("nvidia", "/bin/nvidia-container-runtime".into()),
            ],
            has_systemd_cgroups: true,
            restricts_oom_score: false,
            has_apparmor: false,
            has_selinux: true,
        };

        let text = setup.to_string();

        for part in [
            "\nroot = \"/a \\\"b\\\"/root\"\n",
            "\nenable_selinux = true\n",
            "\nbin_dir = \"/usr/libexec/cni\"\n",
            "runc.options]\nBinaryName = \"/bin/runc\"\nSystemdCgroup = true\nRoot = \"/run/state/runc\"\n",
            "nvidia.options]\nBinaryName = \"/bin/nvidia-container-runtime\"\nSystemdCgroup = true\nRoot = \"/run/state/nvidia\"\n",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }
}
