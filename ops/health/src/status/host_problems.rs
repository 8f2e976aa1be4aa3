//! The findings about a host that has changed since its process started. A server reports them itself, and an agent in its
//! Node object.

use kontiki_cluster::host_watch::{self, HostProblem};

use super::advice::ServerSelector;
use super::catalog::FindingName;
use super::finding::HealthFinding;

/// `None` for a problem of a later version.
pub(super) fn finding_name(problem: HostProblem) -> Option<FindingName> {
    Some(match problem {
        // A new configuration is often copied to all hosts before they restart in turn, each when the cluster is healthy.
        HostProblem::Changed | HostProblem::RouteChanged => FindingName::HostChanged,
        HostProblem::Shrunk => FindingName::HostShrunk,
        HostProblem::Unfit => FindingName::HostWouldNotStart,
        HostProblem::AddressLost => FindingName::HostAddressLost,
        HostProblem::ServerAddress => FindingName::NodeAddressShared,
        HostProblem::Unknown => return None,
    })
}

/// The findings about the host of this process.
pub(super) fn of_server(server: &ServerSelector) -> impl Iterator<Item = HealthFinding> {
    host_watch::problems()
        .into_iter()
        .filter_map(move |(problem, detail)| {
            let what = format!("{server} {}: {detail}", problem.state());

            Some(server.finding(finding_name(problem)?, what, problem.fix()))
        })
}
