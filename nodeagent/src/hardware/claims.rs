//! Asks drivers to prepare the devices of a pod's ResourceClaims, and to release them after the last pod of the node.
//!
//! Upstream: `pkg/kubelet/cm/dra`.

use std::collections::{BTreeMap, BTreeSet};

use ::controller_runtime::ResourceType;
use api_objects::tree::{list_at, str_at};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use k8s_openapi::api::resource::v1::ResourceClaim;
use prost::Message;
use proto::cri::CdiDevice;
use proto::plugins::{Claims, Unprepared, claims};
use serde::{Deserialize, Serialize};

use crate::context::AgentContext;
use crate::model::spec;
use crate::plugins::health::{DeviceHealthCache, DeviceName};
use crate::plugins::registry::{CLAIMS, PluginSocket};
use crate::state::StateRecord;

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

/// The names in the API of the devices of the [`ClaimRecord`] with the same key. Earlier agents did not record them.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct NamesRecord(Vec<DeviceName>);

impl StateRecord for NamesRecord {
    const KIND: &'static str = "devicenames";
}

/// The answer of NodePrepareResources, by the uid of the claim.
#[derive(Clone, PartialEq, Message)]
struct NodePrepareResourcesResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    claims: BTreeMap<String, PreparedClaim>,
}

#[derive(Clone, PartialEq, Message)]
struct PreparedClaim {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<PreparedDevice>,
    #[prost(string, tag = "2")]
    error: String,
}

#[derive(Clone, PartialEq, Message)]
struct PreparedDevice {
    #[prost(string, repeated, tag = "1")]
    requests: Vec<String>,
    #[prost(string, tag = "2")]
    pool: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(string, repeated, tag = "4")]
    cdi: Vec<String>,
}

impl StateRecord for ClaimRecord {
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

    async fn driver(&self, context: &AgentContext) -> Result<(PluginSocket, [&'static str; 2]), String> {
        let plugin = context.plugins.find(CLAIMS, &self.driver).await;
        let plugin = plugin.ok_or_else(|| format!("DRA driver {} is not registered", self.driver))?;

        let is_current = plugin
            .identity
            .versions
            .iter()
            .any(|version| version == "v1.DRAPlugin");

        Ok((plugin.socket, if is_current { V1 } else { V1_BETA }))
    }

    /// The health of the devices for a request, by their first name for the runtime.
    fn health(&self, names: &[DeviceName], request: &str, health: &DeviceHealthCache) -> Vec<ResourceHealth> {
        let devices = self
            .devices
            .iter()
            .zip(names)
            .filter(|((requests, _), _)| serves(requests, request));

        let describe = |((_, cdi), name): (&(Vec<String>, Vec<String>), &DeviceName)| {
            let (health, message) = health.of(&self.driver, name);

            ResourceHealth {
                resource_id: cdi
                    .first()
                    .cloned()
                    .unwrap_or_else(|| format!("{}/{}/{}", self.driver, name.0, name.1)),
                health: Some(health.to_owned()),
                message: (!message.is_empty()).then_some(message),
            }
        };

        devices.map(describe).collect()
    }

    /// An error if this record belongs to an earlier claim of the same name. Drivers may identify a claim by its name.
    fn check_replaced(&self, namespace: &str, name: &str, uid: &str) -> Result<(), String> {
        if self.namespace == namespace && self.name == name && self.uid != uid {
            let old = &self.uid;

            return Err(format!(
                "old ResourceClaim with same name {name} and different UID {old} still exists"
            ));
        }

        Ok(())
    }

    /// Checks the driver's error for this claim, which is missing if the driver has skipped it.
    fn check(&self, error: Option<&str>) -> Result<(), String> {
        match error.unwrap_or("the answer does not mention it") {
            "" => Ok(()),
            why => Err(format!(
                "DRA driver {} failed for ResourceClaim {}: {why}",
                self.driver, self.name
            )),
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
        let mut created = pod
            .status
            .iter()
            .flat_map(|status| status.resource_claim_statuses.iter().flatten());

        let name = match (
            &claim.resource_claim_name,
            created.find(|status| status.name == claim.name),
        ) {
            (Some(name), _) => Some(name),
            (None, Some(status)) => status.resource_claim_name.as_ref(),
            (None, None) => {
                return Err(format!(
                    "the ResourceClaim for {:?} is not created yet",
                    claim.name
                ));
            }
        };

        all.extend(name.map(|name| (claim.name.as_str(), name.as_str())));
    }

    let extended = pod
        .status
        .iter()
        .flat_map(|status| &status.extended_resource_claim_status);

    all.extend(extended.map(|claim| ("", claim.resource_claim_name.as_str())));
    Ok(all)
}

/// Prepares all claims of a pod. Drivers accept the same request again.
pub async fn prepare(context: &AgentContext, pod: &Pod) -> Result<(), String> {
    let namespace = spec::namespace(pod);
    let pod_uid = spec::uid(pod);

    for (_, name) in names(pod)? {
        let claim = context
            .objects
            .required(&ResourceType::of::<ResourceClaim>(), namespace, name)
            .await?;

        if !list_at(&claim, "status.reservedFor")
            .iter()
            .any(|user| user["uid"] == pod_uid)
        {
            return Err(format!("the ResourceClaim {name} is not reserved for this pod"));
        }

        let uid = str_at(&claim, "metadata.uid");

        let drivers: BTreeSet<&str> = list_at(&claim, "status.allocation.devices.results")
            .iter()
            .map(|one| str_at(one, "driver"))
            .collect();

        let guard = context.locks.lock(uid).await;
        let known = context.state.all::<ClaimRecord>("")?;

        known
            .iter()
            .try_for_each(|(_, record)| record.check_replaced(namespace, name, uid))?;

        for driver in drivers {
            let key = format!("{pod_uid}/{name}/{driver}");

            let mut record = ClaimRecord {
                driver: driver.into(),
                namespace: namespace.into(),
                name: name.into(),
                uid: uid.into(),
                devices: Vec::new(),
            };

            let (socket, [method, _]) = record.driver(context).await?;

            // A call without an answer may have succeeded, and must be undone too.
            if !known.iter().any(|(other, _)| *other == key) {
                context.state.put(&key, Some(&record)).await?;
            }

            let request = record.request();

            let preparing = async move {
                socket
                    .call::<NodePrepareResourcesResponse>(method, &request)
                    .await
            };

            let outcome = guard.run_to_end(preparing).await?.claims.remove(uid);
            record.check(outcome.as_ref().map(|outcome| outcome.error.as_str()))?;
            let devices = outcome.unwrap_or_default().devices.into_iter();
            let mut names = NamesRecord::default();

            (record.devices, names.0) = devices
                .map(|device| ((device.requests, device.cdi), (device.pool, device.name)))
                .unzip();

            context.state.put(&key, Some(&names)).await?;
            context.state.put(&key, Some(&record)).await?;
        }
    }

    Ok(())
}

/// A prepared device that a container uses.
pub(super) struct UsedDevice {
    pub(super) claim: String,
    pub(super) driver: String,
    /// Empty if an earlier agent has prepared the device.
    pub(super) name: DeviceName,
    pub(super) cdi: Vec<String>,
}

/// The names for the runtime of the prepared devices that a container uses.
pub fn devices(context: &AgentContext, pod: &Pod, container: &Container) -> Result<Vec<CdiDevice>, String> {
    names(pod)?;

    let all: BTreeSet<String> = used_by(context, pod, container)?
        .into_iter()
        .flat_map(|used| used.cdi)
        .collect();

    Ok(all.into_iter().map(|name| CdiDevice { name }).collect())
}

/// A pod whose claims are not all created has no devices yet.
pub(super) fn used_by(
    context: &AgentContext,
    pod: &Pod,
    container: &Container,
) -> Result<Vec<UsedDevice>, String> {
    let own = container
        .resources
        .iter()
        .flat_map(|resources| resources.claims.iter().flatten());

    let mut wanted: Vec<(&str, &str)> = own
        .map(|claim| (claim.name.as_str(), claim.request.as_deref().unwrap_or_default()))
        .collect();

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

    let mut all = Vec::new();

    for (in_pod, claim) in names(pod).unwrap_or_default() {
        for (key, record) in context
            .state
            .all::<ClaimRecord>(&format!("{}/{claim}/", spec::uid(pod)))?
        {
            let NamesRecord(names) = context.state.get(&key)?.unwrap_or_default();

            let names = names
                .into_iter()
                .chain(std::iter::repeat_with(DeviceName::default));

            for ((requests, cdi), name) in record.devices.into_iter().zip(names) {
                if wanted
                    .iter()
                    .any(|(named, request)| *named == in_pod && serves(&requests, request))
                {
                    all.push(UsedDevice {
                        claim: claim.to_owned(),
                        driver: record.driver.clone(),
                        name,
                        cdi,
                    });
                }
            }
        }
    }

    Ok(all)
}

/// Whether a container that names this request, or none, gets a device that the driver has prepared for `requests`.
fn serves(requests: &[String], request: &str) -> bool {
    request.is_empty()
        || requests.is_empty()
        || requests.iter().any(|one| one.split('/').next() == Some(request))
}

/// The health of the prepared devices, for each claim that a container names.
pub(super) fn health(context: &AgentContext, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
    let names = names(pod).unwrap_or_default();
    let mut all = Vec::new();

    for claim in container
        .resources
        .iter()
        .flat_map(|resources| resources.claims.iter().flatten())
    {
        let Some((_, name)) = names.iter().find(|(in_pod, _)| *in_pod == claim.name) else {
            continue;
        };

        let request = claim.request.as_deref().unwrap_or_default();

        let records = context
            .state
            .all::<ClaimRecord>(&format!("{}/{name}/", spec::uid(pod)))
            .unwrap_or_default();

        let mut devices = Vec::new();

        for (key, record) in records {
            let NamesRecord(names) = context.state.get(&key).ok().flatten().unwrap_or_default();
            devices.extend(record.health(&names, request, context.plugins.health()));
        }

        // The API refuses a device that is listed twice, as the shares of one device would be.
        let mut seen = BTreeSet::new();
        devices.retain(|device| seen.insert(device.resource_id.clone()));

        if !devices.is_empty() {
            let name = format!(
                "claim:{}{}{request}",
                claim.name,
                if request.is_empty() { "" } else { "/" }
            );

            all.push(ResourceStatus {
                name,
                resources: Some(devices),
            });
        }
    }

    all
}

/// Releases the claims of a pod whose containers have stopped.
pub async fn release(context: &AgentContext, pod_uid: &str) -> Result<(), String> {
    // A driver that fails does not keep the devices of the others.
    let mut released = Ok(());

    for (key, record) in context.state.all::<ClaimRecord>(&format!("{pod_uid}/"))? {
        released = released.and(release_one(context, &key, &record).await);
    }

    released
}

async fn release_one(context: &AgentContext, key: &str, record: &ClaimRecord) -> Result<(), String> {
    let _guard = context.locks.lock(&record.uid).await;
    let all = context.state.all::<ClaimRecord>("")?;

    if all
        .iter()
        .filter(|(_, other)| other.uid == record.uid && other.driver == record.driver)
        .count()
        == 1
    {
        let (socket, [_, method]) = record.driver(context).await?;
        let answer: Unprepared = socket.call(method, &record.request()).await?;

        record.check(
            answer
                .claims
                .get(&record.uid)
                .map(|outcome| outcome.error.as_str()),
        )?;
    }

    context.state.put::<NamesRecord>(key, None).await?;
    context.state.put::<ClaimRecord>(key, None).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn record() -> ClaimRecord {
        let devices = json!([[["one"], ["x.io/gpu=0", "x.io/gpu=all"]], [["two/small"], []]]);

        let record =
            json!({ "driver": "x.io", "namespace": "a", "name": "c", "uid": "1", "devices": devices });

        json_tree::from_value(record).unwrap()
    }

    #[test]
    fn a_claim_waits_until_an_earlier_one_of_its_name_is_released() {
        for (namespace, name, uid) in [("a", "c", "1"), ("b", "c", "2"), ("a", "d", "2")] {
            assert_eq!(record().check_replaced(namespace, name, uid), Ok(()));
        }

        let expected = "old ResourceClaim with same name c and different UID 1 still exists";
        assert_eq!(record().check_replaced("a", "c", "2"), Err(expected.to_owned()));
    }

    #[test]
    fn a_container_sees_the_health_of_the_devices_of_its_request() {
        let names = [
            ("p".to_owned(), "d0".to_owned()),
            ("p".to_owned(), "d1".to_owned()),
        ];

        let health = DeviceHealthCache::default();
        let reports = [(names[0].clone(), ("Unhealthy", "hot".to_owned()))].into();

        health
            .reports
            .send_replace([(("x.io".to_owned(), 0), reports)].into());

        let record = record();
        let first = json!({ "resourceID": "x.io/gpu=0", "health": "Unhealthy", "message": "hot" });
        let second = json!({ "resourceID": "x.io/p/d1", "health": "Unknown" });
        assert_eq!(json!(record.health(&names, "", &health)), json!([first, second]));
        assert_eq!(json!(record.health(&names, "two", &health)), json!([second]));
    }
}
