//! Binds the claims of an assigned pod to the volumes that were chosen with its node.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumebinding`.

use std::sync::Arc;
use std::time::Duration;

use api_objects::provisioning::SELECTED_NODE;
use api_objects::tree::at;
use controller_runtime::{ObjectPath, ObjectView as _, failure};

use super::Scheduler;
use super::storage::{StorageObject, VolumeChoice, selected_node};
use super::view::Pod;
use crate::resources;
use crate::volumes::plan;

impl Scheduler {
    /// Refers from each volume to its claim, or requests a volume on the node, and waits until all claims are
    /// bound.
    pub(super) async fn bind_volumes(
        &self,
        pod: &Pod,
        node: &str,
        choices: &[VolumeChoice],
        patience: Duration,
    ) -> Result<(), String> {
        let mut requested = Vec::new();

        for choice in choices {
            let position = self
                .request_volume(node, choice)
                .await
                .map_err(|error| failure::message(&error))?;

            requested.push((choice, position));
        }

        let mut changes = self.claims_changed.subscribe();

        let bound = async {
            while !self.are_bound(pod, node, &requested)? {
                // The sender lives as long as `self`.
                let _ = changes.changed().await;
            }

            Ok(())
        };

        let waited = tokio::time::timeout(patience, bound).await;
        waited.unwrap_or_else(|_| Err("timed out waiting for the condition".to_owned()))
    }

    /// Returns the position of the version of the claim that has the request.
    async fn request_volume(&self, node: &str, choice: &VolumeChoice) -> Result<u64, kube::Error> {
        let claim = &choice.claim;

        let Some(volume) = &choice.volume else {
            return self.select_node(node, claim).await;
        };

        if let Some(bound) = plan::volume_side(&volume.tree, &claim.tree) {
            self.client
                .update(
                    &resources::VOLUMES,
                    ObjectPath::cluster(&volume.metadata.name),
                    &bound,
                )
                .await?;
        }

        Ok(claim.metadata.position())
    }

    /// Asks the provisioner of a claim for a volume on the node.
    async fn select_node(&self, node: &str, claim: &StorageObject) -> Result<u64, kube::Error> {
        let error = match self.annotate(node, claim).await {
            Err(error) if failure::is_conflict(&error) => error,
            written => return written,
        };

        // Another pod of a shared claim may have made the same request. And a new pod changes the condition `Unused` of its
        // claim at this very moment, which does not affect the choice.
        let present: StorageObject = self
            .client
            .get(
                &resources::CLAIMS,
                &claim.metadata.namespace,
                &claim.metadata.name,
            )
            .await?;

        let is_same = [
            "spec",
            "metadata.uid",
            "metadata.annotations",
            "metadata.deletionTimestamp",
        ]
        .iter()
        .all(|path| at(&present.tree, path) == at(&claim.tree, path));

        if is_same || selected_node(&present) == Some(node) {
            self.annotate(node, &present).await
        } else {
            Err(error)
        }
    }

    async fn annotate(&self, node: &str, claim: &StorageObject) -> Result<u64, kube::Error> {
        if selected_node(claim) == Some(node) {
            return Ok(claim.metadata.position());
        }

        let mut wanted = claim.tree.clone();
        plan::annotate(&mut wanted, SELECTED_NODE, node);

        let path = claim.metadata.path();

        Ok(self
            .client
            .update(&resources::CLAIMS, path, &wanted)
            .await?
            .metadata
            .position())
    }

    /// An error if a claim cannot be bound any more, or has got a volume that the node cannot use. The pod then needs another
    /// node.
    fn are_bound(&self, pod: &Pod, name: &str, requested: &[(&VolumeChoice, u64)]) -> Result<bool, String> {
        let state = self.lock();
        state.check_preparing(pod)?;

        let (node, _) = state
            .snapshot
            .node(name)
            .ok_or_else(|| format!("node {name:?} was deleted"))?;

        let mut all = true;

        for (choice, position) in requested {
            let old = choice.claim.metadata();
            let claim = state.snapshot.storage.claims.get(&old.key()).map(Arc::clone);
            let claim = claim.filter(|claim| claim.metadata.uid == old.uid);
            let claim = claim.ok_or_else(|| format!("persistentvolumeclaim {:?} was deleted", old.name))?;
            let seen = claim.metadata.position() >= *position;

            if !plan::is_waiting(&claim.tree) {
                all &= state.snapshot.storage.is_usable(&claim, node)?;
                continue;
            }

            if let Some(chosen) = &choice.volume {
                state.snapshot.storage.check_chosen(chosen, &claim)?;
            }

            // A provisioner removes the annotation if it cannot create a volume for the node.
            if choice.volume.is_none() && seen && selected_node(&claim) != Some(name) {
                return Err(format!("provisioning failed for PVC {:?}", old.name));
            }

            all = false;
        }

        Ok(all)
    }
}
