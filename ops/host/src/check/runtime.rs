//! The container runtime: the programs of the containerd that an installation starts, or the answers of another one.

use std::os::unix::net::UnixStream;
use std::path::Path;

use command::process::run;
use command::shell;
use nodeagent::runtime::report::{self, NETWORKS_DIR, RuntimeProblem, RuntimeReport};
use nodeagent::selinux;

use super::IntendedUse;
use crate::finding::HostFinding;
use crate::own_runtime::{self, DropInError, PackageError, RuntimeDaemon, SERVICE};
use crate::role::ServiceRole;
use crate::{containerd, packages, user_namespace};

const NAME: &str = "containerd";
const PROGRAMS: [&str; 4] = ["containerd", "containerd-shim-runc-v2", "ctr", "runc"];

pub(super) fn check(wanted: &IntendedUse) -> Vec<HostFinding> {
    let mut findings = if wanted.has_own_runtime {
        vec![own(wanted)]
    } else {
        foreign(wanted)
    };

    findings.extend(earlier_network().filter(|_| wanted.has_own_network));

    if !wanted.has_own_runtime {
        findings.extend(ignored_drop_ins());
        return findings;
    }

    findings.extend(drop_ins());

    if own_runtime::has_systemd_cgroups() && shell::run("busctl --system status").is_err() {
        let text = "systemd cannot be reached through D-Bus, so pods get no cgroups";
        let fix = format!("{}, then: systemctl start dbus", packages::advice(&["dbus"]));
        findings.push(HostFinding::fail("dbus", text, fix));
    }

    if selinux::is_enabled() && !selinux::knows_containers() {
        let text = "the policy of SELinux has no types for containers, so pods run without labels";

        findings.push(HostFinding::warn(
            "selinux",
            text,
            "dnf install container-selinux",
        ));
    }

    findings
}

fn installation() -> String {
    format!(
        "{}, or set --runtime-endpoint",
        packages::advice(&["containerd", "runc"])
    )
}

fn own(wanted: &IntendedUse) -> HostFinding {
    let missing: Vec<&str> = PROGRAMS
        .into_iter()
        .filter(|name| containerd::program(name).is_none())
        .collect();

    if !missing.is_empty() {
        let text = format!(
            "missing programs of the container runtime: {}",
            missing.join(", ")
        );

        return absent(wanted, text, &installation());
    }

    let program = containerd::program("containerd").unwrap_or_default();

    let version = match own_runtime::examine(&program) {
        Ok(version) => version,
        Err(error) => return of_package(&error),
    };

    if !own_runtime::is_installed() {
        let text = format!("containerd {version} is installed; `kontiki install` starts it as {SERVICE}");
        return HostFinding::ok(NAME, text);
    }

    let daemon = RuntimeDaemon::at(Path::new(own_runtime::SOCKET));

    if let Some(later) = daemon.and_then(|daemon| daemon.version_after(&version)) {
        return HostFinding::warn(
            NAME,
            format!("containerd {later} runs, and the installed {version} may end its containers"),
            format!("drain the node, then: systemctl restart {SERVICE}"),
        );
    }

    match run(async { Ok(report::ask(&wanted.runtime_endpoint).await) }) {
        Ok(Ok((name, _))) => answers(&name, &wanted.runtime_endpoint),
        // No failure, because `kontiki install` configures and starts the service.
        _ => HostFinding::warn(
            NAME,
            format!("the service {SERVICE} does not answer"),
            format!("systemctl restart kontiki; read the log with: journalctl -u {SERVICE}"),
        ),
    }
}

fn of_package(error: &PackageError) -> HostFinding {
    let text = error.to_string();

    match error {
        PackageError::TooOld(_) => HostFinding::fail(NAME, text, "install containerd 1.6 or newer"),
        PackageError::Missing(_) | PackageError::Unusable(_) => {
            HostFinding::fail(NAME, text, "install containerd again")
        }
        // Some pairs of series work together.
        PackageError::Mixed { .. } => HostFinding::warn(
            NAME,
            text,
            "complete the upgrade of the package, or remove the older program from the search path",
        ),
    }
}

fn drop_ins() -> Option<HostFinding> {
    const NAME: &str = "drop-ins";

    // Only root may be able to read the files, and the finding about the programs precedes this one.
    if !nix::unistd::geteuid().is_root() {
        return None;
    }

    let error = own_runtime::drop_in_error(&containerd::program("containerd")?)?;
    let text = error.to_string();

    Some(match error {
        DropInError::Ignored { .. } => HostFinding::warn(NAME, text, "correct or remove the setting"),
        _ => HostFinding::fail(
            NAME,
            text,
            "correct or remove the file; until then, containerd keeps the last drop-ins that worked",
        ),
    })
}

fn foreign(wanted: &IntendedUse) -> Vec<HostFinding> {
    let socket = &wanted.runtime_endpoint;

    let (name, report) = match run(async { Ok(report::ask(socket).await) }) {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => {
            if let Some(RuntimeProblem { what, fix }) = RuntimeProblem::of_error(&error) {
                return vec![HostFinding::fail(
                    NAME,
                    format!("{}: {what}", socket.display()),
                    fix,
                )];
            }

            // The error of the call does not say why a connection has failed.
            let why = UnixStream::connect(socket).map_or_else(|error| error.to_string(), |_| error.message);
            let text = format!("no container runtime answers at {}: {why}", socket.display());

            let fix = match containerd::program("containerd") {
                _ if socket.ends_with("crio.sock") => "systemctl enable --now crio",
                Some(_) => "systemctl enable --now containerd, or set --runtime-endpoint",
                None => &installation(),
            };

            return vec![absent(wanted, text, fix)];
        }
        Err(failure) => {
            return vec![HostFinding::fail(
                NAME,
                failure.summary(),
                "run the command again",
            )];
        }
    };

    let daemon = RuntimeDaemon::at(&own_runtime::socket_of(socket));

    let state = match daemon.and_then(|daemon| daemon.replaced_program()) {
        Some(program) => HostFinding::warn(
            NAME,
            format!("{name} still runs, although {program} was replaced; new pods may not start"),
            "restart containerd or your other runtime, as in: systemctl restart containerd",
        ),
        None => answers(&name, socket),
    };

    std::iter::once(state)
        .chain(wanted.has_own_network.then(|| network(&report)))
        .chain(oom_scores(&report))
        .chain(features(&name))
        .collect()
}

/// `runtime` is a name with a version.
fn features(runtime: &str) -> Option<HostFinding> {
    (!runtime.starts_with("containerd ")).then(|| {
        HostFinding::warn(
            "images",
            format!(
                "{runtime} can only pull images: pushed and shared images, archives, the mirrors and TLS settings of \
                 registries.yaml, and `kontiki check cluster` need containerd"
            ),
            "use a registry, and put mirrors into the runtime's own configuration; or omit --runtime-endpoint",
        )
    })
}

fn ignored_drop_ins() -> Option<HostFinding> {
    let file = own_runtime::first_drop_in()?;

    Some(HostFinding::warn(
        "drop-ins",
        format!(
            "{} has no effect: it is for {SERVICE}, and the node uses another runtime",
            file.display()
        ),
        "move its settings to the configuration of that runtime, and remove the file",
    ))
}

fn oom_scores(report: &RuntimeReport) -> Option<HostFinding> {
    let lowers_scores = report.restricts_oom_score == Some(false);

    (lowers_scores && user_namespace::is_inside()).then(|| {
        HostFinding::fail(
            "oom-scores",
            "containerd lowers OOM scores, which fails in an unprivileged container, so it starts no pod",
            "set restrict_oom_score_adj = true in containerd's configuration and restart it",
        )
    })
}

fn network(report: &RuntimeReport) -> HostFinding {
    const NAME: &str = "cni";

    let problem = report
        .missing_plugins()
        .or_else(|| report.other_networks(Path::new(NETWORKS_DIR)));

    match problem {
        Some(RuntimeProblem { what, fix }) => HostFinding::fail(NAME, what, fix),
        None if report.plugin_dirs.is_empty() => HostFinding::warn(
            NAME,
            "the container runtime does not say where it looks for CNI plugins",
            format!(
                "make sure that it finds {} and reads {NETWORKS_DIR}",
                report::PLUGINS.join(", ")
            ),
        ),
        None => HostFinding::ok(
            NAME,
            format!(
                "the runtime finds the CNI plugins in {}",
                report.plugin_dirs.join(", ")
            ),
        ),
    }
}

/// The runtime uses the first file of the folder. That is intended with a plugin such as Multus, which calls the next one.
fn earlier_network() -> Option<HostFinding> {
    let files = std::fs::read_dir(NETWORKS_DIR)
        .ok()?
        .flatten()
        .map(|entry| entry.path());

    let is_network = |file: &std::path::PathBuf| {
        file.extension()
            .is_some_and(|end| end == "conf" || end == "conflist" || end == "json")
    };

    let own = Path::new(NETWORKS_DIR).join("10-kontiki.conflist");
    let first = files.filter(is_network).min().filter(|first| *first < own)?;

    let text = format!(
        "pods get their network from {}, and not from Kontiki",
        first.display()
    );

    let fix = "remove the file if an earlier cluster has left it, or use that network with --cni none";
    Some(HostFinding::warn("cni-order", text, fix))
}

fn answers(name: &str, socket: &Path) -> HostFinding {
    HostFinding::ok(NAME, format!("{name} answers at {}", socket.display()))
}

fn absent(wanted: &IntendedUse, text: String, fix: &str) -> HostFinding {
    match wanted.role {
        ServiceRole::Agent | ServiceRole::Witness => HostFinding::fail(NAME, text, fix),
        // The API is served without a runtime, and the node joins when the runtime answers.
        ServiceRole::Server => HostFinding::warn(
            NAME,
            text,
            format!("{fix}; for a server without pods: --no-agent"),
        ),
    }
}
