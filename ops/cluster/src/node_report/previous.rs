//! Upgrade from 0.5.0: its nodes report only the problems of the network as this version does. The others are in further fields
//! of the report, and in an annotation of their own.

use std::collections::BTreeMap;

use node_problems::NodeProblem;
use serde::Deserialize;

/// The annotation with the detail of [`NodeProblem::VolumeDiskMissing`].
pub(super) const MISSING_DISK: &str = "kontiki.local/missing-volume-disk";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PreviousReport {
    /// The state of each disk, by its purpose.
    disks: BTreeMap<String, String>,
    host: BTreeMap<String, String>,
    runtime: BTreeMap<String, String>,
    dead_runtime: Option<String>,
    panics: Vec<String>,
    has_unreadable_certificates: bool,
}

pub(super) fn problems(
    report: &str,
    annotations: &BTreeMap<String, String>,
) -> serde_json::Result<BTreeMap<NodeProblem, String>> {
    let report: PreviousReport = serde_json::from_str(report)?;
    let mut problems = BTreeMap::new();

    for purpose in ["pods", "images", "volumes"] {
        let problem = match report.disks.get(purpose).map(String::as_str) {
            None => continue,
            Some("full") => NodeProblem::DiskFull,
            Some("withoutInodes") => NodeProblem::DiskWithoutInodes,
            Some("fillingUp") => NodeProblem::DiskFillingUp,
            Some(_) => NodeProblem::DiskUnmeasured,
        };

        super::disks::add(&mut problems, problem, purpose);
    }

    let panics = (!report.panics.is_empty()).then(|| report.panics.join(", "));
    let certificates = report.has_unreadable_certificates.then(String::new);

    for (problem, detail) in [
        (NodeProblem::HostChanged, report.host.get("changed")),
        (NodeProblem::HostShrunk, report.host.get("shrunk")),
        (NodeProblem::HostUnfit, report.host.get("unfit")),
        (NodeProblem::AddressLost, report.host.get("addressLost")),
        (NodeProblem::RouteChanged, report.host.get("routeChanged")),
        (NodeProblem::ServerAddress, report.host.get("serverAddress")),
        (NodeProblem::NoSandbox, report.runtime.get("NoSandbox")),
        (NodeProblem::RuntimeReplaced, report.runtime.get("Replaced")),
        (NodeProblem::BrokenPackage, report.runtime.get("BrokenPackage")),
        (NodeProblem::Downgraded, report.runtime.get("Downgraded")),
        (NodeProblem::DropIn, report.runtime.get("DropIn")),
        (NodeProblem::RuntimeDown, report.dead_runtime.as_ref()),
        (NodeProblem::Panicked, panics.as_ref()),
        (NodeProblem::CertificatesUnreadable, certificates.as_ref()),
        (NodeProblem::VolumeDiskMissing, annotations.get(MISSING_DISK)),
    ] {
        if let Some(detail) = detail {
            problems.insert(problem, detail.clone());
        }
    }

    Ok(problems)
}
