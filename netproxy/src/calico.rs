//! Warns if Calico runs beside IPVS mode.
//!
//! Calico applies egress policies to a packet of IPVS when it leaves the host. A packet for a backend on the host itself, such
//! as the cluster DNS or the API, never does.

use std::time::Duration;

use node_problems::{NodeProblem, NodeProblems};

/// Calico is installed after the node has started, and may be removed again.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Reports the gap for as long as this host has pods of Calico.
pub(crate) async fn report_egress_gap(problems: &NodeProblems) {
    let mut had_calico = false;

    loop {
        let has_calico = has_pod_devices();

        if has_calico && !had_calico {
            tracing::warn!(
                fix = NodeProblem::EgressPolicyGap.fix(),
                "in IPVS mode, Calico applies no egress policy to Services whose backend is this host"
            );
        }

        let detail = has_calico.then(|| "it has Calico and IPVS mode".to_owned());
        problems.set(NodeProblem::EgressPolicyGap, detail);

        had_calico = has_calico;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn has_pod_devices() -> bool {
    let Ok(devices) = nix::net::if_::if_nameindex() else {
        return false;
    };

    devices.iter().any(|device| is_of_pod(device.name().to_bytes()))
}

/// Calico names the device of a pod with eleven digits of a hash.
fn is_of_pod(device: &[u8]) -> bool {
    device
        .strip_prefix(b"cali")
        .is_some_and(|hash| hash.len() == 11 && hash.iter().all(u8::is_ascii_hexdigit))
}
