//! The present problems of this host. The record belongs to the process, so a restart clears it.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

static RECORD: Mutex<BTreeMap<HostProblem, String>> = Mutex::new(BTreeMap::new());

/// A kind of problem. Each has its own remedy. Servers of other versions read the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HostProblem {
    /// Something has changed that takes effect at the next start.
    Changed,
    /// The host has less of a resource than the node offers.
    Shrunk,
    /// The host has changed so that the next start would be refused.
    Unfit,
    /// The host has lost an address that the process uses.
    AddressLost,
    /// The next start would choose another address.
    RouteChanged,
    /// A server advertises an address that this host has too.
    ServerAddress,
    /// A later version has reported it.
    #[serde(other)]
    Unknown,
}

impl HostProblem {
    /// What has happened, as it continues the name of the host.
    pub fn state(self) -> &'static str {
        match self {
            Self::Changed => "has not applied what has changed since its start",
            Self::Shrunk => "has less than it had at its start",
            Self::Unfit => "would not start again",
            Self::AddressLost => "has lost its address",
            Self::RouteChanged => "has a new default route, and would take its address at the next start",
            Self::ServerAddress => "has the address that a server advertises, and cannot reach it there",
            Self::Unknown => "reports a problem of a later version",
        }
    }

    /// The next step, on the host that has the problem.
    pub fn fix(self) -> &'static str {
        match self {
            Self::Changed | Self::Shrunk => "on its host: sudo systemctl restart kontiki",
            Self::Unfit => "undo the change, or adapt the setting on its host",
            Self::AddressLost => {
                "give the address back to its host; or correct --node-ip, --advertise-address and --bind, and restart Kontiki there"
            }
            Self::RouteChanged => "to keep the address, set --node-ip; to change it, restart Kontiki there",
            Self::ServerAddress => {
                "restart that server with --node-ip and an address that the other hosts reach"
            }
            Self::Unknown => "see the log of its host",
        }
    }
}

/// The problems, each with its detail.
pub fn problems() -> BTreeMap<HostProblem, String> {
    record().clone()
}

/// Replaces the details of a problem, and logs a change. A problem without details has ended.
pub(crate) fn set_problem(problem: HostProblem, details: &[String]) {
    if details.is_empty() {
        record().remove(&problem);
        return;
    }

    let detail = details.join(", ");
    let earlier = record().insert(problem, detail.clone());

    if earlier.as_ref() != Some(&detail) {
        tracing::warn!(detail, fix = problem.fix(), "this host {}", problem.state());
    }
}

fn record() -> MutexGuard<'static, BTreeMap<HostProblem, String>> {
    RECORD.lock()
}
