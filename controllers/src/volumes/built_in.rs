//! Creates and enlarges the volumes of the built-in provisioner.

use std::time::Duration;

use api_objects::datasets::{self, Dataset};
use api_objects::directories::{self, HOSTNAME};
use api_objects::provisioning::{self, SELECTED_NODE};
use api_objects::tree::{set, str_at};
use controller_runtime::{
    Action, EventType, ObjectKey, ObjectPath, ObjectReference, ObjectView as _, PatchKind, failure,
};
use json_tree::{Value, json};

use super::event::warning;
use super::expansion::{self, ExpansionAction};
use super::provision::{self, ProvisionAction, ProvisionView};
use super::{ClaimOrVolume, VolumeBinder, plan};
use crate::resources;
use crate::views::StorageBinding;

/// Interval at which a claim that waits for room or for data is examined again. The controller does not watch nodes.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

impl VolumeBinder {
    /// Creates the volume of a claim on a node. The claim is bound when the cache has the volume.
    pub(super) async fn provision(&self, claim: &ClaimOrVolume, node: &str) -> Result<Action, kube::Error> {
        let class = self.classes.get(&ObjectKey::new("", plan::class_of(&claim.tree)));

        let node = self
            .node(&format!("metadata.name={node}"), "fieldSelector")
            .await?;

        let Some(class) = class else {
            return Ok(Action::AwaitChange);
        };

        let own = provisioning::volume_name(&claim.tree);
        let source = self.source(claim);

        let facts = ProvisionView {
            class: &class.tree,
            node: node.as_ref(),
            taken: node
                .as_ref()
                .map_or(0, |node| self.taken(provisioning::hostname(node), &own)),
            source: source.as_ref(),
        };

        match provision::step(&claim.tree, &facts) {
            ProvisionAction::Create(volume) => {
                self.create(claim, &volume).await?;

                let note = provisioning::ignored_parameter(&class.tree, &volume)
                    .map(|text| warning("UnknownParameter", text));

                self.event(&resources::CLAIMS, claim, note.as_ref());
            }
            ProvisionAction::Reschedule(note) => {
                let mut free = claim.tree.clone();

                free["metadata"]["annotations"]
                    .as_object_mut()
                    .map(|all| all.remove(SELECTED_NODE));

                self.write(&resources::CLAIMS, &free, "").await?;
                self.event(&resources::CLAIMS, claim, note.as_ref());
            }
            ProvisionAction::Wait(note) => {
                self.event(&resources::CLAIMS, claim, Some(&note));
                return Ok(Action::RequeueAfter(RETRY_PAUSE));
            }
        }

        Ok(Action::AwaitChange)
    }

    async fn create(&self, claim: &ClaimOrVolume, volume: &Value) -> Result<(), kube::Error> {
        match self
            .client
            .create(&resources::VOLUMES, ObjectPath::COLLECTION, volume)
            .await
        {
            Err(error) if failure::is_already_exists(&error) => return Ok(()),
            created => created?,
        };

        let text = format!(
            "Successfully provisioned volume {}",
            str_at(volume, "metadata.name")
        );

        let regarding = ObjectReference::new(&resources::CLAIMS, claim.metadata());

        self.recorder
            .event(regarding, EventType::Normal, "ProvisioningSucceeded", text);

        Ok(())
    }

    /// Enlarges a built-in volume. One of the type hostPath has no size of its own.
    pub(super) async fn enlarge(
        &self,
        claim: &ClaimOrVolume,
        (mut tree, mut volume): (Value, Value),
        size: &str,
    ) -> Result<Action, kube::Error> {
        if Dataset::of(&volume).is_some_and(|place| place.dataset_id.is_some()) {
            return self.enlarge_dataset(claim, &tree, &volume).await;
        }

        set(&mut volume, "spec.capacity.storage", size);
        self.write(&resources::VOLUMES, &volume, "").await?;
        set(&mut tree, "status.capacity.storage", size);
        self.write(&resources::CLAIMS, &tree, "status").await?;
        Ok(Action::AwaitChange)
    }

    async fn enlarge_dataset(
        &self,
        claim: &ClaimOrVolume,
        tree: &Value,
        volume: &Value,
    ) -> Result<Action, kube::Error> {
        if !expansion::is_due(tree, volume) {
            return Ok(Action::AwaitChange);
        }

        let host = directories::hostname(volume);
        let name = str_at(volume, "metadata.name");
        let node = self.node(&format!("{HOSTNAME}={host}"), "labelSelector").await?;
        let regarding = ObjectReference::new(&resources::CLAIMS, claim.metadata());

        match expansion::step(
            tree,
            volume,
            node.as_ref(),
            self.taken(host, name),
            controller_runtime::clock::now(),
        ) {
            ExpansionAction::Begin { volume, claim } => {
                if let Some(volume) = volume {
                    self.write(&resources::VOLUMES, &volume, "").await?;
                }

                self.write(&resources::CLAIMS, &claim, "status").await?;
                let text = "Require file system resize of volume on node".to_owned();

                self.expander
                    .event(regarding, EventType::Normal, "FileSystemResizeRequired", text);

                if let Some(node) = node {
                    self.announce(&node, name, str_at(&claim, "status.allocatedResources.storage"))
                        .await;
                }

                Ok(Action::AwaitChange)
            }
            ExpansionAction::Refuse { claim, message } => {
                if let Some(claim) = claim {
                    self.write(&resources::CLAIMS, &claim, "status").await?;

                    self.expander
                        .event(regarding, EventType::Warning, "VolumeResizeFailed", message);
                }

                Ok(Action::RequeueAfter(RETRY_PAUSE))
            }
        }
    }

    /// Makes a node look at its claims now. After a failure, it does so within a minute.
    async fn announce(&self, node: &Value, volume: &str, size: &str) {
        let bytes = values::quantity::whole(size).unwrap_or(0);

        let patch =
            json!({ "metadata": { "annotations": { datasets::RESIZED: format!("{volume}/{bytes}") } } });

        let path = ObjectPath::cluster(str_at(node, "metadata.name"));

        if let Err(error) = self
            .nodes
            .patch(&resources::NODES, path, PatchKind::Merge, &patch)
            .await
        {
            tracing::warn!(volume, error = %failure::message(&error), "cannot tell a node about an enlarged volume");
        }
    }

    /// The size of the built-in volumes of a host, apart from one.
    fn taken(&self, host: &str, except: &str) -> u64 {
        let volumes = self.storage.volumes.group(&StorageBinding::on_host(host));

        let others = volumes
            .iter()
            .filter(|one| one.metadata.name != except && directories::is_own(&one.tree));

        others
            .map(|volume| datasets::bytes(&volume.tree))
            .fold(0, u64::saturating_add)
    }

    /// The volume of the claim that a claim wants to clone.
    fn source(&self, claim: &ClaimOrVolume) -> Option<Value> {
        let name = provisioning::clone_source(&claim.tree)?;

        let source = self
            .storage
            .claims
            .get(&ObjectKey::new(claim.metadata.namespace.as_str(), name))?;

        let volume = self
            .storage
            .volumes
            .get(&ObjectKey::new("", str_at(&source.tree, "spec.volumeName")))?;

        (directories::claim_uid(&volume.tree) == source.metadata.uid).then(|| volume.tree.clone())
    }
}
