//! Makes a finding of each problem that a node reports, and of each that this server has seen on its own host.

use api_objects::directories::ROOT;
use command::disk_identity::CONSENT;
use node_problems::{NodeProblem, NodeProblems};
use values::command_line;

use super::outcome::{FindingObject, quoted, word};
use crate::status::advice::ServerSelector;
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

/// `None` for a problem of a later version. The detail is not trusted, and never enters the advice.
pub(super) fn of_node(about: FindingObject<'_>, problem: NodeProblem, detail: &str) -> Option<HealthFinding> {
    let name = finding_name(problem)?;
    let node = &about.metadata.name;
    let state = problem.state();
    let fix = problem.fix();
    let detail = quoted(detail);

    Some(match problem {
        NodeProblem::DiskFull | NodeProblem::DiskWithoutInodes | NodeProblem::DiskFillingUp => {
            let what = format!("the disk of node {node} for {detail} {state}");
            let list = command_line!(
                "kubectl get pods -A --field-selector spec.nodeName={}",
                word(node)
            );
            HealthFinding::new(
                name,
                about.subject(),
                what,
                format!("{fix}; these pods use it: {list}"),
            )
        }
        NodeProblem::VolumeDiskMissing => {
            // The node's own advice follows a semicolon. It is not passed on, because an operator would run it as root.
            let reason = detail.split(';').next().unwrap_or_default();
            let start_anew = command_line!("mkdir -p {} && touch {}", ROOT, format!("{ROOT}/{CONSENT}"));
            let fix = format!("{fix}; to start anew with what is there now, on that host: {start_anew}");
            about.finding(name, format!("{state}: {reason}"), fix)
        }
        NodeProblem::RuntimeDown if detail.starts_with("/run/kontiki-containerd/") => {
            let fix = "on its host: sudo systemctl restart kontiki-containerd";
            about.finding(name, format!("{state} at {detail}"), fix)
        }
        NodeProblem::RuntimeDown => about.finding(name, format!("{state} at {detail}"), fix),
        NodeProblem::Panicked => about.finding(name, format!("{state} in {detail}"), fix),
        NodeProblem::DiskUnmeasured | NodeProblem::CertificatesUnreadable => about.finding(name, state, fix),
        // Only a server has this address, and reports it itself.
        NodeProblem::VirtualAddress => return None,
        _ => about.finding(name, format!("{state}: {detail}"), fix),
    })
}

/// The findings about the host of this server, which may have no node.
pub(in crate::status) fn of_server(server: &ServerSelector, problems: &NodeProblems) -> Vec<HealthFinding> {
    let mut found = Vec::new();

    for (problem, detail) in problems.reported() {
        let Some(name) = finding_name(problem) else {
            continue;
        };

        if problem == NodeProblem::VirtualAddress {
            let what = format!("the address of --vip does not work for {server}: {detail}");
            found.push(server.finding(name, what, format!("{}; {}", problem.fix(), server.log())));
        } else {
            let what = format!("{server} {}: {detail}", problem.state());
            found.push(server.finding(name, what, problem.fix()));
        }
    }

    found
}

fn finding_name(problem: NodeProblem) -> Option<FindingName> {
    Some(match problem {
        NodeProblem::DiskFull | NodeProblem::DiskWithoutInodes => FindingName::NodeDiskFull,
        NodeProblem::DiskFillingUp => FindingName::NodeDiskFillingUp,
        NodeProblem::DiskUnmeasured | NodeProblem::CertificatesUnreadable => FindingName::CheckIncomplete,
        NodeProblem::VolumeDiskMissing => FindingName::VolumeDiskMissing,
        NodeProblem::ServiceRules | NodeProblem::RejectedService | NodeProblem::PolicyRules => {
            FindingName::NodeRulesRefused
        }
        NodeProblem::EgressPolicyGap => FindingName::NodeEgressPolicyGap,
        NodeProblem::NameserversLost => FindingName::NodeNameserversLost,
        NodeProblem::NameserversSilent => FindingName::NodeNameserversSilent,
        NodeProblem::NameserversMissing => FindingName::NodeNameserversMissing,
        NodeProblem::NameserverLoop => FindingName::NodeNameserverLoop,
        NodeProblem::IngressPort => FindingName::NodeIngressPortTaken,
        NodeProblem::Announcement => FindingName::NodeAddressNotAnnounced,
        NodeProblem::VirtualAddress => FindingName::VirtualAddressNotHeld,
        // A new configuration is often copied to all hosts before they restart in turn, each when the cluster is healthy.
        NodeProblem::HostChanged | NodeProblem::RouteChanged => FindingName::HostChanged,
        NodeProblem::HostShrunk => FindingName::HostShrunk,
        NodeProblem::HostUnfit => FindingName::HostWouldNotStart,
        NodeProblem::AddressLost => FindingName::HostAddressLost,
        NodeProblem::ServerAddress => FindingName::NodeAddressShared,
        NodeProblem::RuntimeDown => FindingName::NodeRuntimeDown,
        NodeProblem::NoSandbox => FindingName::NodeStartsNoPods,
        NodeProblem::RuntimeReplaced | NodeProblem::BrokenPackage | NodeProblem::Downgraded => {
            FindingName::NodeRuntimeOutdated
        }
        NodeProblem::DropIn | NodeProblem::RegistriesIgnored | NodeProblem::ArchivesIgnored => {
            FindingName::NodeRuntimeSettingsRefused
        }
        NodeProblem::Panicked => FindingName::NodePanicked,
        NodeProblem::Unknown => return None,
    })
}

#[cfg(test)]
mod tests {
    use netproxy::views::UntypedObject;

    use super::*;

    #[test]
    fn a_finding_quotes_the_detail_and_has_advice_of_its_own() {
        let mut node = UntypedObject::default();
        node.metadata.name = "n".to_owned();

        for (problem, detail, what, end_of_fix) in [
            (
                NodeProblem::DiskFull,
                "pods, images",
                "the disk of node n for pods, images is nearly full",
                "spec.nodeName=n",
            ),
            (
                NodeProblem::VolumeDiskMissing,
                "nothing is mounted at /d; run this",
                "node n serves no built-in volume: nothing is mounted at /d",
                ".kontiki-new",
            ),
            (
                NodeProblem::RuntimeDown,
                "/run/kontiki-containerd/containerd.sock",
                "node n cannot connect to its container runtime at /run/kontiki-containerd/containerd.sock",
                "systemctl restart kontiki-containerd",
            ),
            (
                NodeProblem::RuntimeDown,
                "/run/crio/crio.sock",
                "node n cannot connect to its container runtime at /run/crio/crio.sock",
                "start the container runtime that has this socket",
            ),
        ] {
            let found =
                of_node(FindingObject::new("node", &node.metadata), problem, detail).expect("a finding");

            assert_eq!(found.what, what);
            assert!(found.fix.ends_with(end_of_fix), "{found:?}");
        }
    }
}
