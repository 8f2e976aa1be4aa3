//! Binds the claims of an assigned pod to the volumes that were chosen with its node.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumebinding`.

use std::sync::Arc;
use std::time::Duration;

use api_objects::directories::annotation;
use api_objects::provisioning::SELECTED_NODE;
use api_objects::tree::at;
use json_tree::Value;
use runtime::{View as _, failure};

use super::Scheduler;
use super::storage::{Object, VolumeChoice};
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
        for choice in choices {
            self.request_volume(node, choice).await.map_err(|error| failure::message(&error))?;
        }
        let mut changes = self.claims_changed.subscribe();
        let bound = async {
            while !self.are_bound(pod, node, choices)? {
                // The sender lives as long as `self`.
                let _ = changes.changed().await;
            }
            Ok(())
        };
        let waited = tokio::time::timeout(patience, bound).await;
        waited.unwrap_or_else(|_| Err("timed out waiting for the condition".to_owned()))
    }

    async fn request_volume(&self, node: &str, choice: &VolumeChoice) -> Result<(), kube::Error> {
        let claim = &choice.claim;
        let Some(volume) = &choice.volume else { return self.select_node(node, claim).await };
        match plan::volume_side(&volume.tree, &claim.tree) {
            Some(bound) => {
                let place = ("", volume.metadata.name.as_str(), "");
                self.client.update(&resources::VOLUMES, place, &bound).await.map(drop)
            }
            None => Ok(()),
        }
    }

    /// Asks the provisioner of a claim for a volume on the node.
    async fn select_node(&self, node: &str, claim: &Object) -> Result<(), kube::Error> {
        let place = (claim.metadata.namespace.as_str(), claim.metadata.name.as_str(), "");
        let write = async |mut wanted: Value| {
            if annotation(&wanted, SELECTED_NODE) == Some(node) {
                return Ok(());
            }
            plan::annotate(&mut wanted, SELECTED_NODE, node);
            self.client.update(&resources::CLAIMS, place, &wanted).await.map(drop)
        };
        let error = match write(claim.tree.clone()).await {
            Err(error) if failure::is_conflict(&error) => error,
            written => return written,
        };
        // Another pod of a shared claim may have made the same request. And a new pod changes the condition `Unused` of its
        // claim at this very moment, which does not affect the choice.
        let present: Value = self.client.get(&resources::CLAIMS, place.0, place.1).await?;
        let is_same = ["spec", "metadata.uid", "metadata.annotations", "metadata.deletionTimestamp"]
            .iter()
            .all(|path| at(&present, path) == at(&claim.tree, path));
        if is_same || annotation(&present, SELECTED_NODE) == Some(node) {
            write(present).await
        } else {
            Err(error)
        }
    }

    /// An error if a claim cannot be bound any more, or has got a volume that the node cannot use. The pod then needs another
    /// node.
    fn are_bound(&self, pod: &Pod, name: &str, choices: &[VolumeChoice]) -> Result<bool, String> {
        let state = self.lock();
        state.check_preparing(pod)?;
        let (node, _) = state.snapshot.node(name).ok_or_else(|| format!("node {name:?} was deleted"))?;
        let mut all = true;
        for choice in choices {
            let old = choice.claim.metadata();
            let claim = state.snapshot.storage.claims.get(&old.key()).map(Arc::clone);
            let claim = claim.filter(|claim| claim.metadata.uid == old.uid);
            let claim = claim.ok_or_else(|| format!("persistentvolumeclaim {:?} was deleted", old.name))?;
            let seen = claim.metadata.position() > old.position();
            if !plan::is_waiting(&claim.tree) {
                all &= state.snapshot.storage.is_usable(&claim, node)?;
                continue;
            }
            if let Some(chosen) = &choice.volume {
                state.snapshot.storage.check_chosen(chosen, &claim)?;
            }
            // A provisioner removes the annotation if it cannot create a volume for the node.
            if choice.volume.is_none() && seen && annotation(&claim.tree, SELECTED_NODE) != Some(name) {
                return Err(format!("provisioning failed for PVC {:?}", old.name));
            }
            all = false;
        }
        Ok(all)
    }
}
