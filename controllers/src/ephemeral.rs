//! Creates the claims of ephemeral volumes. The garbage collector deletes them with their pods.
//!
//! Upstream: `pkg/controller/volume/ephemeral`.

use std::sync::Arc;

use controller_runtime::{
    Action, Cache, Client, EventRecorder, EventType, ObjectKey, ObjectMetadata, ObjectPath, ObjectReference,
    OwnerReference, Reconcile, WorkQueue, failure,
};
use json_tree::{Value, json};

use crate::views::{Pod, StorageBinding, WithTree};
use crate::{ControllerContext, resources};

type CachedClaim = WithTree<StorageBinding>;

struct EphemeralVolumeController {
    client: Client,
    recorder: EventRecorder,
    pods: Cache<Pod>,
    claims: Cache<CachedClaim>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, pods: &Cache<Pod>, claims: &Cache<CachedClaim>) {
    let queue = WorkQueue::new();
    let created = queue.clone();

    pods.on_change(move |change| {
        // The volumes of a pod never change.
        let is_old = |pod: &Pod| change.old.is_some_and(|old| old.metadata.uid == pod.metadata.uid);

        let needs_claims = |pod: &Pod| pod.spec.volumes.iter().any(|volume| volume.ephemeral.is_some());
        let pod = change.new.filter(|pod| !is_old(pod) && needs_claims(pod));

        if let Some(pod) = pod {
            created.add(pod.metadata.key());
        }
    });

    let deleted = queue.clone();

    claims.on_change(move |change| {
        // A pod whose volume has another owner's claim tries again by itself.
        let claim = &change.latest().metadata;

        let owner = claim
            .controller()
            .filter(|owner| change.new.is_none() && owner.kind == "Pod");

        if let Some(pod) = owner {
            deleted.add(ObjectKey::new(claim.namespace.as_str(), pod.name.as_str()));
        }
    });

    let client = context.client("ephemeral-volume-controller");
    let recorder = context.recorder(&client, "ephemeral_volume");

    let controller = EphemeralVolumeController {
        client,
        recorder,
        pods: pods.clone(),
        claims: claims.clone(),
    };

    context.work(
        Arc::new(controller),
        queue,
        1,
        vec![pods.synced(), claims.synced()],
    );
}

/// The name of the claim of an ephemeral volume.
fn name(pod: &ObjectMetadata, volume: &str) -> String {
    format!("{}-{volume}", pod.name)
}

/// An error if a claim has the name of an ephemeral volume's claim, but was not created for this pod.
pub(crate) fn check_owner(pod: &ObjectMetadata, claim: &ObjectMetadata) -> Result<(), String> {
    if claim.controller().is_some_and(|owner| owner.uid == pod.uid) {
        return Ok(());
    }

    Err(format!(
        "PVC {} was not created for pod {} (pod is not owner)",
        claim.key(),
        pod.key()
    ))
}

impl Reconcile for EphemeralVolumeController {
    fn name(&self) -> &'static str {
        "ephemeral-volume"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(pod) = self.pods.get(key).filter(|pod| !pod.metadata.deleting()) else {
            return Ok(Action::AwaitChange);
        };

        for volume in &pod.spec.volumes {
            let Some(volume) = volume.ephemeral.map(|_| &volume.name) else {
                continue;
            };

            if let Err(why) = self.provide(&pod.metadata, volume).await {
                let regarding = ObjectReference::new(&resources::PODS, &pod.metadata);
                let text = format!("ephemeral volume {volume}: {why}");

                self.recorder
                    .event(regarding, EventType::Warning, "FailedBinding", text);

                return Ok(Action::Retry);
            }
        }

        Ok(Action::AwaitChange)
    }
}

impl EphemeralVolumeController {
    /// Creates the claim of a volume unless it exists.
    async fn provide(&self, pod: &ObjectMetadata, volume: &str) -> Result<(), String> {
        let namespace = pod.namespace.as_str();
        let name = name(pod, volume);

        if let Some(claim) = self.claims.get(&ObjectKey::new(namespace, name.as_str())) {
            return check_owner(pod, &claim.metadata);
        }

        // The cache does not contain the templates of claims.
        let created = async {
            let tree: Value = self.client.get(&resources::PODS, namespace, &pod.name).await?;

            match claim(&tree, pod, volume) {
                Some(claim) => self
                    .client
                    .create(&resources::CLAIMS, ObjectPath::collection_in(namespace), &claim)
                    .await
                    .map(drop),
                None => Ok(()),
            }
        };

        match created.await {
            // A pod and its claim that come back together reach their caches one after the other.
            Err(error) if failure::is_already_exists(&error) => {
                let claim = self
                    .client
                    .get_metadata(&resources::CLAIMS, namespace, &name)
                    .await;

                check_owner(pod, &claim.map_err(|error| failure::message(&error))?.metadata)
            }
            Err(error) if !failure::is_not_found(&error) && !failure::is_namespace_terminating(&error) => {
                Err(format!("create PVC {name}: {}", failure::message(&error)))
            }
            _ => Ok(()),
        }
    }
}

/// The claim of a volume. `None` if another pod has the name of the pod now.
fn claim(tree: &Value, pod: &ObjectMetadata, volume: &str) -> Option<Value> {
    if tree["metadata"]["uid"] != pod.uid.as_str() {
        return None;
    }

    let mut volumes = tree["spec"]["volumes"].as_array()?.iter();
    let template = &volumes.find(|one| one["name"] == volume)?["ephemeral"]["volumeClaimTemplate"];

    let mut metadata = json!({
        "name": name(pod, volume),
        "namespace": pod.namespace,
        "ownerReferences": [OwnerReference::controlled_by("v1", "Pod", pod)],
    });

    for field in ["annotations", "labels"] {
        if !template["metadata"][field].is_null() {
            metadata[field] = template["metadata"][field].clone();
        }
    }

    Some(json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": metadata,
        "spec": template["spec"],
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_made_from_the_template_and_owned_by_its_pod() {
        let pod = ObjectMetadata {
            name: "web".to_owned(),
            namespace: "a".to_owned(),
            uid: "u".to_owned(),
            ..ObjectMetadata::default()
        };

        let tree = json!({ "metadata": { "uid": "u" }, "spec": { "volumes": [
            { "name": "other", "emptyDir": {} },
            { "name": "data", "ephemeral": { "volumeClaimTemplate": {
                "metadata": { "labels": { "size": "small" } }, "spec": { "accessModes": ["ReadWriteOnce"] },
            } } },
        ] } });

        let made = claim(&tree, &pod, "data").unwrap();

        assert_eq!(
            made,
            json!({
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "metadata": {
                    "name": "web-data",
                    "namespace": "a",
                    "labels": { "size": "small" },
                    "ownerReferences": [{
                        "apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "u", "controller": true, "blockOwnerDeletion": true,
                    }],
                },
                "spec": { "accessModes": ["ReadWriteOnce"] },
            })
        );

        let made: StorageBinding = json_tree::from_value(made).unwrap();
        assert_eq!(check_owner(&pod, &made.metadata), Ok(()));

        let newer = ObjectMetadata {
            uid: "v".to_owned(),
            ..pod
        };

        assert_eq!(claim(&tree, &newer, "data"), None);
        let text = "PVC a/web-data was not created for pod a/web (pod is not owner)";
        assert_eq!(check_owner(&newer, &made.metadata), Err(text.to_owned()));
    }
}
