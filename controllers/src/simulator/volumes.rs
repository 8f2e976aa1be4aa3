//! Provides volumes without data for the claims of the class `simulated`. Every node can use them, in every access mode.
//!
//! Upstream: `sigs.k8s.io/sig-storage-lib-external-provisioner/controller`.

use std::sync::Arc;

use api_objects::directories::{PROVISIONED_BY, annotation};
use api_objects::provisioning;
use api_objects::tree::str_at;
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, ObjectKey, ObjectPath, PatchKind, Reconcile, WatchSource,
    WorkQueue, failure,
};
use json_tree::{Value, json};
use values::quantity;

use super::WORKERS;
use crate::views::{MetadataOnly, WithTree};
use crate::{ControllerContext, resources};

const PROVISIONER: &str = "kontiki.local/simulated";
/// Annotation of a claim: the binder waits for this provisioner.
const AWAITED: &str = "volume.kubernetes.io/storage-provisioner";
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

struct SimulatedProvisioner {
    client: Client,
    claims: Cache<WithTree<MetadataOnly>>,
    volumes: Cache<WithTree<MetadataOnly>>,
}

/// Creates the class unless it exists. It is the default one if the cluster has none.
pub(super) async fn create_class(client: &Client) -> Result<(), kube::Error> {
    let classes = client.list_metadata(&resources::STORAGE_CLASSES, "").await?.items;

    if classes.iter().any(|class| class.metadata.name == "simulated") {
        return Ok(());
    }

    let has_default = classes.iter().any(|class| {
        class
            .metadata
            .annotations
            .get(DEFAULT_CLASS)
            .is_some_and(|is| is == "true")
    });

    let class = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "simulated", "annotations": {DEFAULT_CLASS: (!has_default).to_string()}},
        "provisioner": PROVISIONER,
        "allowVolumeExpansion": true,
    });

    client
        .create(&resources::STORAGE_CLASSES, ObjectPath::COLLECTION, &class)
        .await
        .map(drop)
}

pub(super) fn start(context: &mut ControllerContext<'_>) {
    let queue = WorkQueue::new();

    let provisioner = SimulatedProvisioner {
        client: context.reader.clone(),
        claims: Cache::new(),
        volumes: Cache::new(),
    };

    for (cache, resource, mark) in [
        (&provisioner.claims, &resources::CLAIMS, AWAITED),
        (&provisioner.volumes, &resources::VOLUMES, PROVISIONED_BY),
    ] {
        let due = queue.clone();

        cache.on_change(move |change| {
            if let Some(own) = change
                .new
                .filter(|object| annotation(&object.tree, mark) == Some(PROVISIONER))
            {
                due.add(own.metadata.key());
            }
        });

        context.follow(cache, WatchSource::all(resource));
    }

    let ready = vec![provisioner.claims.synced(), provisioner.volumes.synced()];
    context.work(Arc::new(provisioner), queue, WORKERS, ready);
}

impl Reconcile for SimulatedProvisioner {
    fn name(&self) -> &'static str {
        "simulated-volumes"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let outcome = match (self.claims.get(key), self.volumes.get(key)) {
            (Some(claim), _) if claim.metadata.deleting() => Ok(()),
            (Some(claim), _) if str_at(&claim.tree, "spec.volumeName").is_empty() => {
                self.provision(&claim.tree).await
            }
            (Some(claim), _) => self.enlarge(key, &claim.tree).await,
            (None, Some(volume)) => self.reclaim(&volume).await,
            (None, None) => Ok(()),
        };

        match outcome {
            Err(error) if !failure::is_already_exists(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}

impl SimulatedProvisioner {
    async fn provision(&self, claim: &Value) -> Result<(), kube::Error> {
        let name = provisioning::volume_name(claim);
        let spec = &claim["spec"];
        let class = crate::volumes::plan::class_of(claim);
        let class: Value = self.client.get(&resources::STORAGE_CLASSES, "", class).await?;

        let volume = json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}},
            "spec": {
                "capacity": {"storage": spec["resources"]["requests"]["storage"]},
                "accessModes": spec["accessModes"],
                "volumeMode": spec["volumeMode"],
                "storageClassName": class["metadata"]["name"],
                "persistentVolumeReclaimPolicy": class["reclaimPolicy"],
                "claimRef": provisioning::reference(claim),
                "hostPath": {"path": format!("/simulated/{name}")},
            },
        });

        self.client
            .create(&resources::VOLUMES, ObjectPath::COLLECTION, &volume)
            .await
            .map(drop)
    }

    async fn enlarge(&self, key: &ObjectKey, claim: &Value) -> Result<(), kube::Error> {
        let wanted = str_at(claim, "spec.resources.requests.storage");
        let name = str_at(claim, "spec.volumeName");
        let present = quantity::whole(str_at(claim, "status.capacity.storage"));

        if present.is_none() || quantity::whole(wanted) <= present {
            return Ok(());
        }

        let patch = json!({"spec": {"capacity": {"storage": wanted}}});

        self.client
            .patch(
                &resources::VOLUMES,
                ObjectPath::cluster(name),
                PatchKind::Merge,
                &patch,
            )
            .await?;

        let patch = json!({"metadata": {"uid": claim["metadata"]["uid"]}, "status": {"capacity": {"storage": wanted}}});
        let path = key.path().status();

        self.client
            .patch(&resources::CLAIMS, path, PatchKind::Merge, &patch)
            .await
            .map(drop)
    }

    async fn reclaim(&self, volume: &WithTree<MetadataOnly>) -> Result<(), kube::Error> {
        let is_unused = str_at(&volume.tree, "status.phase") == "Released"
            && str_at(&volume.tree, "spec.persistentVolumeReclaimPolicy") == "Delete";

        if !is_unused || volume.metadata.deleting() {
            return Ok(());
        }

        let mut options = DeleteOptions::of(&volume.metadata.uid);

        options.preconditions.get_or_insert_default().resource_version =
            Some(volume.metadata.resource_version.clone());

        self.client
            .delete(&resources::VOLUMES, "", &volume.metadata.name, &options)
            .await
    }
}
