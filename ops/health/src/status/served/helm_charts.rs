//! Finds the HelmCharts of k3s for which no controller runs. A cluster that was imported from k3s has the definitions and the
//! objects, but the controller was a part of the old servers.
//!
//! The controller may run anywhere and from any image, so only the Lease of its leader election shows that it runs.

use std::collections::BTreeMap;

use controller_runtime::{ObjectKey, ObjectMetadata, ResourceType};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use kontiki_cluster::manifests::{ADD_HELM_CONTROLLER, HELM_GROUP};
use serde::Deserialize;

use super::outcome::{CheckOutput, FindingObject, GRACE, SHORT_GRACE, listing};
use super::sources::{CheckError, CheckSources, LEASES, has_lasted, time};
use crate::status::catalog::FindingName;

const HELM_CHARTS: ResourceType = ResourceType::namespaced(HELM_GROUP, "v1", "helmcharts", "HelmChart");
/// The annotation with which a controller claims a chart, and the name that a controller has by default.
const MANAGED_BY: &str = "helmcharts.cattle.io/managed-by";
const DEFAULT_CONTROLLER: &str = "helm-controller";
/// The annotation that makes every controller ignore a chart.
const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";

/// A HelmChart without its specification, which may contain a whole chart.
#[derive(Deserialize)]
struct HelmChart {
    metadata: ObjectMetadata,
}

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let now = sources.now();

    let needs_controller = |HelmChart { metadata }| {
        let is_managed = !metadata.annotations.contains_key(UNMANAGED);
        (is_managed && has_lasted(metadata.creation_timestamp, SHORT_GRACE, now)).then_some(metadata)
    };

    let mut held = BTreeMap::<ObjectKey, bool>::new();
    let mut unserved = Vec::new();

    for chart in sources.list(&HELM_CHARTS, "", "", needs_controller).await? {
        let leases = leases_for(&chart);

        for key in &leases {
            if !held.contains_key(key) {
                let lease: Option<Value> = sources.get(&LEASES, key).await?;
                held.insert(key.clone(), lease.is_some_and(|lease| is_held(&lease, now)));
            }
        }

        if !leases.iter().any(|key| held[key]) {
            let subject = FindingObject::new("helmchart", &chart).subject();
            unserved.push((subject, chart.key().to_string()));
        }
    }

    Ok(CheckOutput::of(listing(
        FindingName::HelmControllerMissing,
        "no controller installs, upgrades or uninstalls these HelmCharts",
        unserved,
        format!(
            "{ADD_HELM_CONTROLLER}; if you have done so, see its pod: kubectl -n helm-controller get pods"
        ),
    )))
}

/// A controller for the whole cluster keeps its Lease in kube-system, and one for a single namespace keeps it there.
fn leases_for(chart: &ObjectMetadata) -> [ObjectKey; 2] {
    let controller = chart.annotations.get(MANAGED_BY);
    let name = format!("{}-lock", controller.map_or(DEFAULT_CONTROLLER, String::as_str));

    ["kube-system", chart.namespace.as_str()].map(|namespace| ObjectKey::new(namespace, name.as_str()))
}

/// A new pod of the controller waits for the end of the Lease, so that gets a grace period.
fn is_held(lease: &Value, now: Timestamp) -> bool {
    let seconds = lease["spec"]["leaseDurationSeconds"].as_i64().unwrap_or(0);
    let duration = SignedDuration::from_secs(seconds);

    !has_lasted(time(&lease["spec"]["renewTime"]), duration + GRACE, now)
}
