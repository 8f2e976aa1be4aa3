//! Asks drivers to prepare the devices of a pod's ResourceClaims, and to release them after the last pod of the node.
//!
//! Upstream: `pkg/kubelet/cm/dra`.

use std::collections::BTreeSet;

use ::runtime::Resource;
use api_objects::tree::{list_at, str_at};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use proto::cri::CdiDevice;
use proto::plugins::{Claims, Prepared, Unprepared, claims};
use serde::{Deserialize, Serialize};

use crate::plugins::registry::{CLAIMS, Socket};
use crate::pod::spec;
use crate::shared::Shared;
use crate::state::Record;

/// The methods that prepare and release, in the two versions of the interface.
const V1: [&str; 2] = [
    "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
    "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
];
const V1_BETA: [&str; 2] = [
    "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
    "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
];

/// The devices of one driver in one claim. The key is `POD-UID/CLAIM-NAME/DRIVER`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct ClaimRecord {
    driver: String,
    namespace: String,
    name: String,
    uid: String,
    /// For each device, the requests that it serves and its names for the runtime (CDI).
    devices: Vec<(Vec<String>, Vec<String>)>,
}

impl Record for ClaimRecord {
    const KIND: &'static str = "claim";
}

impl ClaimRecord {
    fn request(&self) -> Claims {
        Claims {
            claims: vec![claims::Claim {
                namespace: self.namespace.clone(),
                uid: self.uid.clone(),
                name: self.name.clone(),
            }],
        }
    }

    async fn driver(&self, shared: &Shared) -> Result<(Socket, [&'static str; 2]), String> {
        let plugin = shared.plugins.find(CLAIMS, &self.driver).await;
        let plugin = plugin.ok_or_else(|| format!("DRA driver {} is not registered", self.driver))?;
        let is_current = plugin.identity.versions.iter().any(|version| version == "v1.DRAPlugin");
        Ok((plugin.socket, if is_current { V1 } else { V1_BETA }))
    }

    /// Checks the driver's error for this claim, which is missing if the driver has skipped it.
    fn check(&self, error: Option<&str>) -> Result<(), String> {
        match error.unwrap_or("the answer does not mention it") {
            "" => Ok(()),
            why => Err(format!("DRA driver {} failed for ResourceClaim {}: {why}", self.driver, self.name)),
        }
    }
}

/// Whether the pod has ResourceClaims.
pub fn has_any(pod: &Pod) -> bool {
    names(pod).is_ok_and(|names| !names.is_empty())
}

/// The name of each claim in the pod and in the API. The claim for extended resources has no name in the pod.
fn names(pod: &Pod) -> Result<Vec<(&str, &str)>, String> {
    let mut all = Vec::new();
    for claim in spec::spec(pod).resource_claims.iter().flatten() {
        let mut created =
            pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
        let name = match (&claim.resource_claim_name, created.find(|status| status.name == claim.name)) {
            (Some(name), _) => Some(name),
            (None, Some(status)) => status.resource_claim_name.as_ref(),
            (None, None) => return Err(format!("the ResourceClaim for {:?} is not created yet", claim.name)),
        };
        all.extend(name.map(|name| (claim.name.as_str(), name.as_str())));
    }
    let extended = pod.status.iter().flat_map(|status| &status.extended_resource_claim_status);
    all.extend(extended.map(|claim| ("", claim.resource_claim_name.as_str())));
    Ok(all)
}

/// Prepares all claims of a pod. Drivers accept the same request again.
pub async fn prepare(shared: &Shared, pod: &Pod) -> Result<(), String> {
    let (namespace, pod_uid) = (spec::namespace(pod), spec::uid(pod));
    for (_, name) in names(pod)? {
        let claim = shared.objects.required(&Resource::of::<ResourceClaim>(), namespace, name).await?;
        if !list_at(&claim, "status.reservedFor").iter().any(|user| user["uid"] == pod_uid) {
            return Err(format!("the ResourceClaim {name} is not reserved for this pod"));
        }
        let uid = str_at(&claim, "metadata.uid");
        let drivers: BTreeSet<&str> = list_at(&claim, "status.allocation.devices.results")
            .iter()
            .map(|one| str_at(one, "driver"))
            .collect();
        let _guard = shared.locks.lock(uid).await;
        for driver in drivers {
            let key = format!("{pod_uid}/{name}/{driver}");
            let mut record = ClaimRecord {
                driver: driver.into(),
                namespace: namespace.into(),
                name: name.into(),
                uid: uid.into(),
                devices: Vec::new(),
            };
            let (socket, [method, _]) = record.driver(shared).await?;
            // A call without an answer may have succeeded, and must be undone too.
            shared.state.put(&key, Some(&record)).await?;
            let outcome = socket.call::<Prepared>(method, &record.request()).await?.claims.remove(uid);
            record.check(outcome.as_ref().map(|outcome| outcome.error.as_str()))?;
            record.devices = outcome
                .unwrap_or_default()
                .devices
                .into_iter()
                .map(|device| (device.requests, device.cdi))
                .collect();
            shared.state.put(&key, Some(&record)).await?;
        }
    }
    Ok(())
}

/// The prepared devices that a container uses.
pub fn devices(shared: &Shared, pod: &Pod, container: &Container) -> Result<Vec<CdiDevice>, String> {
    let own = container.resources.iter().flat_map(|resources| resources.claims.iter().flatten());
    let mut wanted: Vec<(&str, &str)> =
        own.map(|claim| (claim.name.as_str(), claim.request.as_deref().unwrap_or_default())).collect();
    let extended = pod
        .status
        .iter()
        .flat_map(|status| &status.extended_resource_claim_status)
        .flat_map(|claim| &claim.request_mappings);
    wanted.extend(
        extended
            .filter(|one| one.container_name == container.name)
            .map(|one| ("", one.request_name.as_str())),
    );
    let mut all = BTreeSet::new();
    for (in_pod, name) in names(pod)? {
        let record = shared.state.all::<ClaimRecord>(&format!("{}/{name}/", spec::uid(pod)))?;
        for (requests, cdi) in record.into_iter().flat_map(|(_, record)| record.devices) {
            let serves = |request: &str| {
                request.is_empty()
                    || requests.is_empty()
                    || requests.iter().any(|one| one.split('/').next() == Some(request))
            };
            if wanted.iter().any(|(claim, request)| *claim == in_pod && serves(request)) {
                all.extend(cdi);
            }
        }
    }
    Ok(all.into_iter().map(|name| CdiDevice { name }).collect())
}

/// Releases the claims of a pod whose containers have stopped.
pub async fn release(shared: &Shared, pod_uid: &str) -> Result<(), String> {
    for (key, record) in shared.state.all::<ClaimRecord>(&format!("{pod_uid}/"))? {
        let _guard = shared.locks.lock(&record.uid).await;
        let users = shared
            .state
            .all::<ClaimRecord>("")?
            .iter()
            .filter(|(_, other)| other.uid == record.uid && other.driver == record.driver)
            .count();
        if users == 1 {
            let (socket, [_, method]) = record.driver(shared).await?;
            let answer: Unprepared = socket.call(method, &record.request()).await?;
            record.check(answer.claims.get(&record.uid).map(|outcome| outcome.error.as_str()))?;
        }
        shared.state.put::<ClaimRecord>(&key, None).await?;
    }
    Ok(())
}
