//! Gives a volume with the access mode ReadWriteOncePod to one pod at a time.
//!
//! The scheduler does not see a pod that names its node, nor one that was deleted by force and still runs. A pod therefore
//! holds its persistent volumes from before they are mounted until they are unmounted, in records that outlive the agent.

use ::controller_runtime::ResourceType;
use api_objects::tree::{str_at, strings_at};
use json_tree::Value;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use super::{VolumeError, VolumeSetupRequest, disk};
use crate::context::AgentContext;
use crate::model::spec;
use crate::state::StateRecord;

/// A persistent volume of a pod. The key is `POD-UID/VOLUME`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct HoldRecord {
    /// Records that share a name are the same volume: the claim, and the disk, which several volumes may have.
    names: Vec<String>,
    is_exclusive: bool,
}

impl StateRecord for HoldRecord {
    const KIND: &'static str = "held";
}

impl HoldRecord {
    fn of(claim: &Value, volume: &Value) -> HoldRecord {
        let spec = &volume["spec"];
        let mut names = disk::links(&volume["spec"]);

        names.push(claim_name(
            str_at(claim, "metadata.namespace"),
            str_at(claim, "metadata.name"),
        ));

        if spec["csi"].is_object() {
            names.push(values::csi::unique_name(
                str_at(spec, "csi.driver"),
                str_at(spec, "csi.volumeHandle"),
            ));
        }

        let is_exclusive = |object: &Value| strings_at(object, "spec.accessModes") == ["ReadWriteOncePod"];

        HoldRecord {
            names,
            is_exclusive: is_exclusive(claim) || is_exclusive(volume),
        }
    }

    fn excludes(&self, other: &HoldRecord) -> bool {
        (self.is_exclusive || other.is_exclusive) && self.names.iter().any(|name| other.names.contains(name))
    }
}

fn claim_name(namespace: &str, name: &str) -> String {
    format!("claim/{namespace}/{name}")
}

fn key(request: &VolumeSetupRequest<'_>) -> String {
    format!("{}/{}", spec::uid(request.pod), request.volume.name)
}

/// Fails if another pod holds the volume and one of the two must be alone.
///
/// `has_mounted` tells whether a pod has set up the claim. Pods that an earlier version has started have no record at first.
pub(super) async fn acquire(
    request: &VolumeSetupRequest<'_>,
    (claim, volume): (&Value, &Value),
    has_mounted: impl Fn(&Pod) -> bool,
) -> Result<(), VolumeError> {
    let shared = request.context.shared;
    let uid = spec::uid(request.pod);
    let record = HoldRecord::of(claim, volume);

    if shared.state.get::<HoldRecord>(&key(request))?.is_some() {
        return Ok(());
    }

    if has_mounted(request.pod) {
        return Ok(shared.state.put(&key(request), Some(&record)).await?);
    }

    if record.is_exclusive {
        let own = format!("spec.nodeName={}", shared.options.node_name);
        let resource = ResourceType::of::<Pod>();
        let namespace = spec::namespace(request.pod);

        let pods = shared
            .objects
            .client()
            .list::<Pod>(&resource, namespace, &[("fieldSelector", &own)])
            .await;

        let pods = pods.map_err(|error| VolumeError::ListPods(Box::new(error)))?;

        if pods
            .items
            .iter()
            .any(|pod| !spec::is_finished(pod) && has_mounted(pod))
        {
            return Err(VolumeError::InUse);
        }
    }

    let _guard = shared.locks.lock(HoldRecord::KIND).await;

    for (key, other) in shared.state.all::<HoldRecord>("")? {
        let holder = key.split('/').next().unwrap_or_default();

        // An earlier version removes a pod and leaves its records.
        if holder != uid
            && record.excludes(&other)
            && !matches!(shared.options.pod_dir(holder).try_exists(), Ok(false))
        {
            return Err(VolumeError::InUse);
        }
    }

    Ok(shared.state.put(&key(request), Some(&record)).await?)
}

/// Records a claim that is mounted, if an earlier version has done that.
pub(super) async fn adopt(request: &VolumeSetupRequest<'_>, claim: &str) -> Result<(), VolumeError> {
    let state = &request.context.shared.state;

    if state.get::<HoldRecord>(&key(request))?.is_none() {
        let record = HoldRecord {
            names: vec![claim_name(spec::namespace(request.pod), claim)],
            is_exclusive: false,
        };

        state.put(&key(request), Some(&record)).await?;
    }

    Ok(())
}

/// Frees the volumes of a pod for others. They must be unmounted.
pub(super) async fn release(shared: &AgentContext, pod_uid: &str) -> Result<(), VolumeError> {
    for (key, _) in shared.state.all::<HoldRecord>(&format!("{pod_uid}/"))? {
        shared.state.put::<HoldRecord>(&key, None).await?;
    }

    Ok(())
}
