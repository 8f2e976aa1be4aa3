//! The containerd of an installation: a service of its own, with a configuration, images and a socket that no other
//! containerd of the host uses. Its unit does not run Kontiki's program, so stops and upgrades of Kontiki leave it alone.
//!
//! The unit is the record of the choice. A host that has run pods in another runtime never gets it by default: those pods
//! would continue to run there, beside their copies.

mod apply;
mod daemon;
mod drop_ins;
mod follow;
mod review;
mod service;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use command::shell;
use node_problems::NodeProblems;
use nodeagent::runtime::report::{self, SHARED_PLUGIN_DIR};
use nodeagent::{leftovers, selinux};

use crate::containerd::{self, ContainerdConfig};
use crate::files::{RUNTIME_STATE as STATE, UNIT as NODE_UNIT};
use crate::{cni_plugins, node_image, user_namespace};

pub(crate) use daemon::{PackageError, RuntimeDaemon, examine};
pub(crate) use drop_ins::DropInError;
pub(crate) use service::restart;

pub(crate) const SERVICE: &str = "kontiki-containerd";
pub(crate) const UNIT: &str = "/etc/systemd/system/kontiki-containerd.service";
pub(crate) const SOCKET: &str = report::OWN_SOCKET;
/// The socket of the containerd that distributions and Docker start.
pub(crate) const HOST_SOCKET: &str = "/run/containerd/containerd.sock";
/// Not in the data directory, which users move, copy and replace while containers run.
pub(crate) const DIR: &str = "/var/lib/kontiki-containerd";
const CONFIG: &str = "/var/lib/kontiki-containerd/config.toml";
const PROXY: &str = "/etc/kontiki/proxy.env";
/// The variables that the node has passed on. They precede those of [`PROXY`].
pub(crate) const OF_RUNTIME: &str = "/var/lib/kontiki-containerd/proxy.env";
/// The record of the CNI plugins that the node has copied.
const COPIES: &str = "/var/lib/kontiki-containerd/cni-plugins";
/// How long containerd may take to answer. It first finds all its containers.
const START_MAX: Duration = Duration::from_secs(60);
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// The runtime of an installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuntimeChoice {
    /// The host runs no pods.
    NoNode,
    /// The service of this module.
    Own,
    /// A runtime that the user runs.
    Foreign,
}

/// What earlier installations and nodes have left on a host.
#[derive(Clone, Copy, Debug)]
struct EarlierRuntimes {
    has_own: bool,
    has_foreign: bool,
}

impl RuntimeChoice {
    /// Decides for this host. `endpoint` is the setting `runtime-endpoint`.
    pub fn of_host(has_node: bool, endpoint: Option<&str>) -> Self {
        let unit = std::fs::read_to_string(NODE_UNIT).unwrap_or_default();
        let node = nodeagent::AgentOptions::new("", std::net::Ipv4Addr::LOCALHOST.into());
        let has_foreign = unit.contains(" containerd.service") || leftovers::has_run(&node);

        Self::of(
            has_node,
            endpoint,
            EarlierRuntimes {
                has_own: is_installed(),
                has_foreign,
            },
        )
    }

    fn of(has_node: bool, endpoint: Option<&str>, past: EarlierRuntimes) -> Self {
        match endpoint {
            _ if !has_node => Self::NoNode,
            Some(endpoint) if is_own(Path::new(endpoint)) => Self::Own,
            None if past.has_own || !past.has_foreign => Self::Own,
            _ => Self::Foreign,
        }
    }

    /// Makes the unit of a server or a worker node depend on this runtime.
    pub(crate) fn adapt(self, unit: &str) -> String {
        match self {
            Self::NoNode => unit.replace(" containerd.service", ""),
            Self::Own => unit.replace(" containerd.service", &format!(" {SERVICE}.service")),
            // At a shutdown, the node needs its runtime to stop the pods. systemd ignores a unit that is not installed.
            Self::Foreign => unit.replace("\nAfter=", "\nAfter=crio.service "),
        }
    }
}

/// The node image has no unit. Its node runs containerd itself.
pub(crate) fn is_installed() -> bool {
    Path::new(UNIT).exists() || node_image::is_this_host()
}

/// Whether a node with this endpoint uses the service.
pub(crate) fn is_used(endpoint: &Path) -> bool {
    is_own(endpoint) && is_installed()
}

fn is_own(endpoint: &Path) -> bool {
    socket_of(endpoint) == Path::new(SOCKET)
}

/// The path in an endpoint, which may be a URL.
pub(crate) fn socket_of(endpoint: &Path) -> PathBuf {
    endpoint
        .strip_prefix("unix:")
        .map_or_else(|_| endpoint.to_owned(), |path| Path::new("/").join(path))
}

/// The default of `--runtime-endpoint` on this host.
pub fn default_socket() -> &'static str {
    if is_installed() { SOCKET } else { HOST_SOCKET }
}

/// Whether systemd owns the cgroups. On cgroup v2 it must be their only writer.
pub(crate) fn has_systemd_cgroups() -> bool {
    Path::new("/run/systemd/system").exists() && Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// The text of the unit. With `KillMode=process`, containers outlast a restart of containerd.
pub(crate) fn unit() -> String {
    let program = containerd::program("containerd").unwrap_or_else(|| "/usr/bin/containerd".into());
    let folder = program.parent().unwrap_or(Path::new("/usr/bin")).display();

    format!(
        "[Unit]
Description=containerd for Kontiki
After=network.target local-fs.target dbus.service
RequiresMountsFor={DIR}
ConditionPathExists={CONFIG}
StartLimitIntervalSec=0

[Service]
Type=notify
Environment=PATH={folder}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
EnvironmentFile=-{PROXY}
EnvironmentFile=-{OF_RUNTIME}
ExecStartPre=-/sbin/modprobe overlay
ExecStart={program} --config {CONFIG}
Restart=always
RestartSec=2
KillMode=process
Delegate=yes
LimitNOFILE=1048576
LimitNPROC=infinity
TasksMax=infinity
OOMScoreAdjust=-999
",
        program = program.display()
    )
}

/// Call it at the start of a node. It adapts the service to the host, now and while the process runs, or watches a runtime that
/// the user runs. After a failure, the node waits for its runtime.
pub fn refresh(endpoint: &Path, has_own_network: bool, problems: NodeProblems) {
    if is_used(endpoint) {
        follow::own(problems, has_own_network);
    } else {
        follow::foreign(problems, socket_of(endpoint));
    }
}

/// Starts the service, and waits until it answers.
pub(crate) fn start(has_own_network: bool) -> Result<(), Failure> {
    let started = apply::apply(has_own_network).and_then(|unresolved| {
        if let Some((_, detail)) = unresolved {
            eprintln!("warning: {SERVICE} does not follow its programs or its settings: {detail}");
        }

        answering()
    });

    started.map_err(|failure| {
        let log = shell::run(&format!("journalctl --unit {SERVICE} --lines 10 --output cat"));
        let why = format!("{}\n{}", failure.summary(), log.unwrap_or_default());

        Failure::new(FailureCode::Other, "containerd does not start")
            .why(why.trim())
            .fix(format!("read its log with: journalctl -u {SERVICE}"))
    })
}

/// What keeps the drop-ins of this host, or one of their settings, from taking effect with this containerd.
pub(crate) fn drop_in_error(program: &Path) -> Option<DropInError> {
    match review::review(program, &of_host(Path::new(SHARED_PLUGIN_DIR))) {
        Ok(reviewed) => reviewed.ignored,
        Err(error) => Some(error),
    }
}

/// The first drop-in, if the host has any.
pub(crate) fn first_drop_in() -> Option<std::path::PathBuf> {
    drop_ins::files(Path::new(drop_ins::DIR)).ok()?.into_iter().next()
}

fn has_selinux() -> bool {
    selinux::is_enabled() && selinux::knows_containers()
}

/// Containers outlast containerd, and their folders do too.
fn has_containers() -> bool {
    let tasks = std::fs::read_dir(Path::new(STATE).join("io.containerd.runtime.v2.task/k8s.io"));
    tasks.is_ok_and(|mut tasks| tasks.next().is_some())
}

fn of_host(plugins: &Path) -> ContainerdConfig {
    ContainerdConfig {
        root: Path::new(DIR).join("root"),
        state: STATE.into(),
        handler_state: STATE.into(),
        socket: SOCKET.into(),
        plugins: plugins.into(),
        networks: report::NETWORKS_DIR.into(),
        handlers: containerd::handlers(),
        has_systemd_cgroups: has_systemd_cgroups(),
        restricts_oom_score: !user_namespace::may_lower_oom_scores(),
        has_apparmor: user_namespace::has_apparmor(),
        has_selinux: has_selinux(),
    }
}

/// Returns the folder in which containerd finds the standard CNI plugins and those of other programs. The built-in network
/// also runs without the latter.
fn plugins(has_own_network: bool) -> Result<&'static Path, Failure> {
    let shared = Path::new(SHARED_PLUGIN_DIR);

    let Some(standard) = containerd::plugin_folder().filter(|folder| *folder != shared) else {
        return Ok(shared);
    };

    let copied = cni_plugins::complete(shared, standard, Path::new(COPIES));

    if has_own_network && let Some(problem) = cni_plugins::problem(shared) {
        let error = copied
            .err()
            .map(|error| format!("cannot copy them: {error}"))
            .unwrap_or(problem);

        tracing::warn!(
            error,
            "cannot use the CNI plugins in {SHARED_PLUGIN_DIR}, so containerd does not search it"
        );

        return Ok(standard);
    }

    match copied {
        Err(error) if containerd::has_plugins(shared) => {
            tracing::warn!(%error, "cannot update the CNI plugins in {SHARED_PLUGIN_DIR}");
        }
        copied => copied.step(&format!("cannot copy the CNI plugins to {SHARED_PLUGIN_DIR}"))?,
    }

    Ok(shared)
}

fn answering() -> Result<(), Failure> {
    run(async {
        let began = Instant::now();

        loop {
            match report::ask(Path::new(SOCKET)).await {
                Ok(_) => return Ok(()),
                Err(error) if error.lacks_cri() || began.elapsed() > START_MAX => {
                    return Err(
                        Failure::new(FailureCode::TimedOut, "containerd does not answer").why(error.message)
                    );
                }
                Err(_) => tokio::time::sleep(POLL_PAUSE).await,
            }
        }
    })
}

/// Removes all pods of the service, whatever the name of their node was. Returns their number.
pub(crate) fn remove_pods() -> Result<usize, Failure> {
    if !is_installed() {
        return Ok(0);
    }

    // Containers outlast a containerd that was stopped.
    let started = match Path::new(CONFIG).exists() && containerd::program("containerd").is_some() {
        true => shell::run(&format!("systemctl start {SERVICE}")).and_then(|_| answering()),
        false => Err(Failure::new(
            FailureCode::Other,
            "containerd or its configuration is missing",
        )),
    };

    let Err(failure) = started else {
        return run(async {
            leftovers::remove_pods(Path::new(SOCKET))
                .await
                .step("cannot remove the pods")
        });
    };

    if has_containers() {
        return Err(
            Failure::new(FailureCode::Other, "cannot stop the containers of this host")
                .why(failure.summary())
                .fix(format!(
                    "repair the service {SERVICE} or restart the host, and run the command again"
                )),
        );
    }

    // The caller takes a socket for a runtime that runs.
    let _ = std::fs::remove_file(SOCKET);
    Ok(0)
}

/// Removes the service, which has no pods. The unit goes last, so that a later call continues.
pub(crate) fn remove(keep_images: bool) -> Result<(), Failure> {
    if is_installed() {
        let stopped = shell::run(&format!("systemctl stop {SERVICE}"));

        // Stopping fails for a service that is not loaded, which is no obstacle.
        if std::os::unix::net::UnixStream::connect(SOCKET).is_ok() {
            stopped?;
        }
    }

    cni_plugins::remove(Path::new(SHARED_PLUGIN_DIR), Path::new(COPIES)).step(&format!(
        "cannot remove the copies of the CNI plugins from {SHARED_PLUGIN_DIR}"
    ))?;

    for folder in [STATE].into_iter().chain((!keep_images).then_some(DIR)) {
        leftovers::remove_folder(Path::new(folder)).step(&format!("cannot remove {folder}"))?;
    }

    if is_installed() {
        std::fs::remove_file(UNIT).step(&format!("cannot remove {UNIT}"))?;
        let _ = shell::run("systemctl daemon-reload");
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_without_a_past_gets_the_service_by_default() {
        let past = |has_own, has_foreign| EarlierRuntimes { has_own, has_foreign };
        let url = format!("unix://{SOCKET}");

        for (endpoint, past, expected) in [
            (None, past(false, false), RuntimeChoice::Own),
            (None, past(true, true), RuntimeChoice::Own),
            (None, past(false, true), RuntimeChoice::Foreign),
            (Some(HOST_SOCKET), past(false, false), RuntimeChoice::Foreign),
            (
                Some("/run/crio/crio.sock"),
                past(true, true),
                RuntimeChoice::Foreign,
            ),
            (Some(SOCKET), past(false, true), RuntimeChoice::Own),
            (Some(&*url), past(false, true), RuntimeChoice::Own),
        ] {
            assert_eq!(
                RuntimeChoice::of(true, endpoint, past),
                expected,
                "{endpoint:?} {past:?}"
            );

            assert_eq!(RuntimeChoice::of(false, endpoint, past), RuntimeChoice::NoNode);
        }
    }
}
