//! The programs that a worker node starts, and the container runtime.

use std::os::unix::net::UnixStream;
use std::path::Path;

use super::{Finding, Wanted};
use crate::install::Role;
use crate::local::shell;

/// Programs with the Debian package that contains them, and what needs them.
const PROGRAMS: [(&str, &str, &str); 2] =
    [("nft", "nftables", "Services"), ("iptables", "iptables", "the network of pods")];
/// Where distributions install the plugins for the network of pods.
const PLUGIN_DIRS: [&str; 2] = ["/opt/cni/bin", "/usr/lib/cni"];

pub(super) fn check(wanted: &Wanted) -> Vec<Finding> {
    let mut missing: Vec<(&str, &str, &str)> =
        PROGRAMS.into_iter().filter(|(program, _, _)| shell::find(program).is_none()).collect();
    if !PLUGIN_DIRS.iter().any(|dir| Path::new(dir).join("bridge").exists()) {
        missing.push(("bridge", "containernetworking-plugins", "the network of pods"));
    }
    let programs = if missing.is_empty() {
        Finding::ok("programs", "nft, iptables and the CNI plugins are installed")
    } else {
        let names: Vec<String> =
            missing.iter().map(|(program, _, purpose)| format!("{program} (for {purpose})")).collect();
        let packages: Vec<&str> = missing.iter().map(|(_, package, _)| *package).collect();
        let text = format!("missing programs: {}", names.join(", "));
        Finding::fail("programs", text, format!("apt-get install {}", packages.join(" ")))
    };
    vec![programs, runtime(wanted)]
}

fn runtime(wanted: &Wanted) -> Finding {
    const NAME: &str = "containerd";
    let socket = wanted.runtime_endpoint.display();
    let Err(error) = UnixStream::connect(&wanted.runtime_endpoint) else {
        let version = shell::run("containerd --version").unwrap_or_default();
        let version = version.split_whitespace().nth(2).unwrap_or_default().to_owned();
        return Finding::ok(NAME, format!("containerd {version} answers at {socket}").replace("  ", " "));
    };
    let text = format!("no container runtime answers at {socket}: {error}");
    let fix = match shell::find("containerd") {
        Some(_) => "systemctl enable --now containerd, or set --runtime-endpoint",
        None => "apt-get install containerd runc, or set --runtime-endpoint",
    };
    match wanted.role {
        Role::Agent => Finding::fail(NAME, text, fix),
        // The API is served without a runtime, and the node joins when the runtime answers.
        Role::Server => Finding::warn(NAME, text, format!("{fix}; for a server without pods: --no-agent")),
    }
}
