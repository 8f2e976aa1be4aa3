//! Checks whether a host can run a server or a worker node, before anything is installed. Each finding says how to fix it.
//!
//! The functions in the submodules read the host. [`IntendedUse`] describes the server or node that the host is to run.

pub mod cis;
mod container;
mod disk;
mod kernel;
mod ports;
mod programs;
mod runtime;

use std::path::PathBuf;

use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use kontiki_cluster::clock;
use kontiki_cluster::node::{AGENT_PORT, DNS_PORT};
use values::command_line;

pub(crate) use kernel::{MODULES_FILE, SYSCTL_FILE};
pub use ports::user_of;

use crate::finding::{HostCheckResult, HostFinding};
use crate::own_runtime::{HOST_SOCKET, RuntimeChoice, SOCKET};
use crate::role::ServiceRole;
use crate::user_namespace;

/// A difference of clocks that is worth a warning. Logs of several hosts are hard to compare beyond this.
const CLOCK_WARNING: jiff::SignedDuration = jiff::SignedDuration::from_secs(2);

/// The role and the settings for which a host is checked.
#[derive(Debug)]
pub struct IntendedUse {
    /// Whether the host is to run a server or a worker node.
    pub role: ServiceRole,
    /// Whether pods are to run on the host.
    pub has_node: bool,
    /// The ports that must be free, with the flag that selects another one, if there is one.
    pub ports: Vec<(u16, Option<&'static str>)>,
    /// The data directory, whose disk is checked.
    pub data_dir: PathBuf,
    pub(crate) runtime_endpoint: PathBuf,
    /// Whether the runtime is the containerd that `kontiki install` starts.
    pub(crate) has_own_runtime: bool,
    /// Whether Kontiki connects the pods, and not another CNI plugin.
    pub(crate) has_own_network: bool,
    pub(crate) network: netproxy::host::NetworkRequirements,
    /// `HOST:PORT` of the server to join. A host that has joined needs none.
    pub join: Option<String>,
    /// Whether the host has no data yet.
    pub is_new: bool,
}

impl IntendedUse {
    /// Takes the settings that matter for the host; `value` returns the one of a flag.
    ///
    /// # Errors
    /// A port is no number, or the address of the server to join is not valid.
    pub fn new(role: ServiceRole, value: impl Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        let has_node = role.has_node(value("no-agent").as_deref());

        let port = |name: &str, default: u16| match value(name) {
            Some(port) => port.parse().step(&format!("cannot use --{name} {port}")),
            None => Ok(default),
        };

        let mut ports = Vec::new();

        if role == ServiceRole::Server {
            ports.push((port("port", 6443)?, Some("--port")));
        }

        if role != ServiceRole::Agent {
            ports.push((port("peer-port", 6444)?, Some("--peer-port")));
        }

        if has_node {
            ports.extend([(AGENT_PORT, None), (DNS_PORT, None)]);
        }

        let path =
            |name: &str, default: &str| PathBuf::from(value(name).unwrap_or_else(|| default.to_owned()));

        let data_dir = path("data-dir", "/var/lib/kontiki");
        let is_new = !data_dir.join(role.to_string()).exists();

        let join = value("join")
            .filter(|_| is_new)
            .map(|url| kontiki_cluster::server_url::server_of(&url))
            .transpose()?;

        let has_own_runtime =
            RuntimeChoice::of_host(has_node, value("runtime-endpoint").as_deref()) == RuntimeChoice::Own;

        let runtime_endpoint = path(
            "runtime-endpoint",
            if has_own_runtime { SOCKET } else { HOST_SOCKET },
        );

        let has_own_network = value("cni").as_deref() != Some("none");

        Ok(Self {
            role,
            has_node,
            ports,
            data_dir,
            runtime_endpoint,
            has_own_runtime,
            has_own_network,
            network: kernel::needs(&value),
            join,
            is_new,
        })
    }
}

/// Checks this host for the intended use. The kernel, the programs and the runtime are checked only if it runs pods.
pub fn check(wanted: &IntendedUse) -> Vec<HostFinding> {
    let mut findings = Vec::new();

    if wanted.has_node {
        findings.extend(kernel::check(wanted));
        findings.push(programs::check(wanted));
        findings.push(programs::check_volumes());
        findings.extend(runtime::check(wanted));

        if user_namespace::is_inside() {
            container::complete(&mut findings, wanted);
        }
    }

    findings.extend(ports::check(&wanted.ports));
    findings.extend(wanted.join.as_deref().map(check_clock));
    findings.extend(disk::check(&wanted.data_dir, wanted.is_new));
    findings
}

/// Repairs what can be repaired without a risk: kernel modules and sysctls. Returns what was changed.
///
/// # Errors
/// The kernel or the file system refuses a change.
pub fn repair(findings: &[HostFinding]) -> Result<Vec<String>, Failure> {
    kernel::repair(findings.iter().filter_map(|finding| finding.repair.as_ref()))
}

/// The failure of a command that needs a host without failed checks. `None` if there are none.
pub fn refusal(findings: &[HostFinding], role: ServiceRole) -> Option<Failure> {
    let count = |result| findings.iter().filter(|finding| finding.result == result).count();
    let failed = count(HostCheckResult::Fail);

    if failed == 0 {
        return None;
    }

    let noun = if failed == 1 { "check" } else { "checks" };
    let what = format!("this host cannot run `kontiki {role}`: {failed} {noun} failed");
    let can_repair = findings.iter().any(|finding| finding.repair.is_some());

    let fix = match can_repair {
        true => format!(
            "follow the fixes above; `{}` applies those of modules and sysctls",
            command_line!("kontiki check {} --fix", role.to_string())
        ),
        false => "follow the fixes above".to_owned(),
    };

    Some(Failure::new(FailureCode::Unfit, what).fix(fix))
}

fn check_clock(server: &str) -> HostFinding {
    const NAME: &str = "clock";

    match run(clock::ahead_of(server)) {
        Ok(ahead) => {
            let difference = format!("clock {}", clock::difference(ahead, server));

            match ahead.abs() {
                much if much > clock::DIFFERENCE_MAX => {
                    HostFinding::fail(NAME, difference, clock::SYNCHRONIZE)
                }
                some if some > CLOCK_WARNING => HostFinding::warn(NAME, difference, clock::SYNCHRONIZE),
                _ => HostFinding::ok(NAME, format!("clock agrees with that of {server}")),
            }
        }
        Err(_) => HostFinding::fail(
            NAME,
            format!("{server} does not answer, so the clocks cannot be compared"),
            "check the address, that the server runs, and that no firewall blocks its port",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_decide_what_is_checked() {
        let wanted = |role, settings: &[(&str, &str)]| {
            IntendedUse::new(role, |name| {
                settings
                    .iter()
                    .find(|(known, _)| *known == name)
                    .map(|(_, value)| (*value).to_owned())
            })
        };

        let ports = |wanted: &IntendedUse| wanted.ports.iter().map(|(port, _)| *port).collect::<Vec<_>>();
        let server = wanted(ServiceRole::Server, &[("port", "7443"), ("no-agent", "true")]).expect("valid");
        assert_eq!((ports(&server), server.has_node), (vec![7443, 6444], false));
        let agent = [("join", "https://10.0.0.11"), ("data-dir", "/no/such/directory")];
        let agent = wanted(ServiceRole::Agent, &agent).expect("valid");

        assert_eq!(
            (ports(&agent), agent.join.as_deref()),
            (vec![10_250, 10_053], Some("10.0.0.11:6443"))
        );

        let witness = wanted(ServiceRole::Witness, &[]).expect("valid");
        assert_eq!((ports(&witness), witness.has_node), (vec![6444], false));
        assert!(wanted(ServiceRole::Server, &[("port", "x")]).is_err());
    }

    #[test]
    fn only_failures_refuse_a_host() {
        let warning = HostFinding::warn("swap", "swap is on", "swapoff -a");
        assert_eq!(warning.to_string(), "warn  swap is on\n        fix: swapoff -a");
        assert!(refusal(&[warning], ServiceRole::Server).is_none());

        let refused = refusal(
            &[HostFinding::fail("ports", "port 1 is in use", "stop it")],
            ServiceRole::Agent,
        );

        let refused = refused.expect("a failure");
        assert_eq!(refused.code(), FailureCode::Unfit as u8);
        assert!(refused.to_string().contains("1 check failed"), "{refused}");
    }
}
