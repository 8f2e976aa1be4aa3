//! Unpacks an image whose blobs are in the content store, and links its parts for containerd's garbage collection.
//!
//! Upstream: `github.com/containerd/containerd/core/unpack`.

use std::time::Duration;

use api_objects::images::manifest::OciDescriptor;
use futures::StreamExt as _;
use sha2::{Digest as _, Sha256};
use tonic::Code;

use super::content::messages::{
    ApplyLayerMessage, CommitSnapshotRequest, ContentLabels, EncodedMounts, IgnoredResponse,
    PrepareSnapshotRequest,
};
use super::content::{self, ContentStore, ContentStoreError, TemporaryLease, unless};
use crate::runtime::ContainerRuntime;

/// The label of a layer that has been unpacked, with its digest without compression.
const UNCOMPRESSED: &str = "containerd.io/uncompressed";
/// The time for one layer.
const LAYER_TIME_MAX: Duration = Duration::from_secs(3600);

/// The parts of an image for this node, which are all in the content store.
pub struct ImageParts {
    /// Holds the blobs.
    pub lease: TemporaryLease,
    /// The manifest or the index that names the image.
    pub root: OciDescriptor,
    /// The digest of the manifest, and its position in the index if there is one.
    pub manifest: (String, Option<usize>),
    /// The digest of the configuration, which is the id of the image.
    pub config: String,
    /// The layers, each with its digest without compression.
    pub layers: Vec<(OciDescriptor, String)>,
}

struct Unpacker<'a> {
    store: &'a ContentStore,
    lease: &'a str,
    snapshotter: String,
}

/// Afterwards, a name for the root keeps the whole image.
pub async fn unpack(
    store: &ContentStore,
    runtime: &dyn ContainerRuntime,
    parts: &ImageParts,
) -> Result<(), ContentStoreError> {
    let folder = runtime
        .image_disk()
        .await?
        .and_then(|disk| disk.fs_id)
        .unwrap_or_default()
        .mountpoint;

    // With a wrong guess, CRI unpacks the image again for its first container.
    let snapshotter = folder
        .rsplit_once("/io.containerd.snapshotter.v1.")
        .map_or("overlayfs", |(_, name)| name);

    let unpacker = Unpacker {
        store,
        lease: &parts.lease.id,
        snapshotter: snapshotter.to_owned(),
    };

    let mut chain = String::new();

    for (layer, diff_id) in &parts.layers {
        chain = unpacker.apply(&chain, layer, diff_id).await?;
    }

    let reference = |name: &str, to: &str| (format!("containerd.io/gc.ref.{name}"), to.to_owned());

    if !chain.is_empty() {
        store
            .label(
                &parts.config,
                [reference(&format!("snapshot.{snapshotter}"), &chain)].into(),
            )
            .await?;
    }

    let mut of_manifest = ContentLabels::from([reference("content.config", &parts.config)]);

    for (index, (layer, _)) in parts.layers.iter().enumerate() {
        of_manifest.extend([reference(&format!("content.l.{index}"), &layer.digest)]);
    }

    let (manifest, position) = &parts.manifest;
    store.label(manifest, of_manifest).await?;

    if let Some(position) = position {
        store
            .label(
                &parts.root.digest,
                [reference(&format!("content.m.{position}"), manifest)].into(),
            )
            .await?;
    }

    Ok(())
}

impl Unpacker<'_> {
    /// Returns the name of the snapshot with this layer on top of `parent`.
    ///
    /// An existing snapshot is used only for a blob that is known to have its files. Otherwise a configuration could claim the
    /// files of a private image by their digests alone.
    async fn apply(
        &self,
        parent: &str,
        layer: &OciDescriptor,
        diff_id: &str,
    ) -> Result<String, ContentStoreError> {
        let store = self.store;
        let within = (self.lease, LAYER_TIME_MAX);
        let snapshotter = &self.snapshotter;
        let chain = chain_id(parent, diff_id);

        store
            .hold(self.lease, &format!("snapshots/{snapshotter}"), &chain)
            .await?;

        let labels = store.info(&layer.digest).await?.unwrap_or_default().labels;

        if layer.digest == diff_id || labels.get(UNCOMPRESSED).is_some_and(|known| known == diff_id) {
            let request = PrepareSnapshotRequest {
                snapshotter: snapshotter.clone(),
                key: chain.clone(),
                parent: String::new(),
            };

            let method = "/containerd.services.snapshots.v1.Snapshots/Stat";

            if unless(
                Code::NotFound,
                store.call_with::<IgnoredResponse>(within, method, request).await,
            )?
            .is_some()
            {
                return Ok(chain);
            }
        }

        // The snapshot ends with the lease unless it is committed.
        let key = format!("{} {chain}", self.lease);

        let request = PrepareSnapshotRequest {
            snapshotter: snapshotter.clone(),
            key: key.clone(),
            parent: parent.to_owned(),
        };

        let EncodedMounts { mounts } = store
            .call_with(
                within,
                "/containerd.services.snapshots.v1.Snapshots/Prepare",
                request,
            )
            .await?;

        let request = ApplyLayerMessage {
            layer: Some(layer.into()),
            mounts,
        };

        let applied = store
            .call_with::<ApplyLayerMessage>(within, "/containerd.services.diff.v1.Diff/Apply", request)
            .await;

        if !matches!(&applied, Ok(ApplyLayerMessage { layer: Some(applied), .. }) if applied.digest == diff_id)
        {
            // If the blob is damaged, reading deletes it, and the next attempt gets it from another node.
            let (_, mut chunks) = store.read(&layer.digest).await?;
            while chunks.next().await.transpose()?.is_some() {}
            applied?;
            let why = format!("its files do not have the digest {diff_id}, which the configuration names");

            return Err(ContentStoreError::Invalid {
                digest: layer.digest.clone(),
                why,
            });
        }

        store
            .label(
                &layer.digest,
                [(UNCOMPRESSED.to_owned(), diff_id.to_owned())].into(),
            )
            .await?;

        let request = CommitSnapshotRequest {
            snapshotter: snapshotter.clone(),
            name: chain.clone(),
            key,
        };

        let method = "/containerd.services.snapshots.v1.Snapshots/Commit";

        unless(
            Code::AlreadyExists,
            store.call_with::<IgnoredResponse>(within, method, request).await,
        )?;

        Ok(chain)
    }
}

/// The name that the specification of OCI gives to a stack of layers.
fn chain_id(parent: &str, diff_id: &str) -> String {
    if parent.is_empty() {
        return diff_id.to_owned();
    }

    content::digest(Sha256::new_with_prefix(format!("{parent} {diff_id}")))
}
