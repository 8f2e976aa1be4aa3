//! The requests with which users push, list and remove images.
//!
//! A digest is no credential: an image may consist only of blobs that its namespace has sent, or that belong to an image which the
//! pods of the namespace can run anyway.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::images::manifest::{self, ImageConfig, ImageManifest, OciDescriptor};
use api_objects::images::{
    BLOBS_MAX, ImageBlob, LABEL, ORPHANED, PushResponse, PushedImage, PushedImageList, PushedImageRecord,
    SIZE, is_digest,
};
use axum::body::{Body, Bytes};
use http::StatusCode;
use nodeagent::ImageName;
use values::command_line;

use crate::agents::NodeImageClient;
use crate::cluster::{ClusterAccess, RevisionObjects};
use crate::records::{self, ImageScope, StoredImageRecord};
use crate::refusal::EndpointError;
use crate::replicas::{self, CANDIDATES_MAX};

/// Number of images of a namespace, and of the cluster. The record of a usual image has 2 KB.
const IMAGES_MAX: usize = 200;
const ALL_IMAGES_MAX: usize = 2000;
/// Number of attempts to write a record that others change.
const WRITES_MAX: usize = 5;

/// A request of a user who may push under this name. It holds no [`RevisionObjects`], which would keep old objects in memory during a transfer.
pub(crate) struct AuthorizedPush<'a> {
    cluster: &'a ClusterAccess,
    scope: ImageScope,
    name: ImageName,
}

/// The blobs that an image may have, each with the Ready nodes that have it.
type BlobSources = BTreeMap<ImageBlob, Vec<String>>;

/// Collects the blobs and platforms of an image.
struct ManifestWalk<'a> {
    cluster: &'a ClusterAccess,
    sources: &'a BlobSources,
    blobs: BTreeSet<ImageBlob>,
    platforms: BTreeSet<String>,
}

impl<'a> AuthorizedPush<'a> {
    pub(crate) async fn new(
        cluster: &'a ClusterAccess,
        namespace: &str,
        name: ImageName,
    ) -> Result<Self, EndpointError> {
        let state = cluster.current().await?;
        let scope = ImageScope::of(&state, namespace)?;
        let object = state.object("namespaces", "", namespace).unwrap_or_default();

        if !object["metadata"]["deletionTimestamp"].is_null() {
            return Err(EndpointError::new(
                StatusCode::CONFLICT,
                format!("the namespace {namespace} is being deleted"),
            ));
        }

        Ok(Self { cluster, scope, name })
    }

    /// Chooses the node for the uploads, and says which blobs are needed.
    pub(crate) async fn begin(&self, blobs: Vec<ImageBlob>) -> Result<PushResponse, EndpointError> {
        if blobs.len() > BLOBS_MAX || !blobs.iter().all(|blob| is_digest(&blob.digest)) {
            return Err(EndpointError::invalid(format!(
                "an image has at most {BLOBS_MAX} blobs, each with a digest of SHA-256"
            )));
        }

        let blobs: BTreeSet<_> = blobs.into_iter().collect();
        self.check_limits(&self.cluster.state(), &blobs)?;
        let mut refusals = Vec::new();

        for node in self.candidates() {
            let planning = async {
                let sources = self.sources(&node).await?;

                let missing: Vec<_> = blobs
                    .iter()
                    .filter(|blob| !is_available(&sources, blob))
                    .collect();

                self.agent(&node)
                    .check_room(total(missing.iter().copied()))
                    .await?;

                Ok::<_, EndpointError>(
                    missing
                        .into_iter()
                        .map(|blob| blob.digest.clone())
                        .collect::<Vec<_>>(),
                )
            };

            match planning.await {
                Ok(missing) => {
                    return Ok(PushResponse {
                        name: self.name.to_string(),
                        node,
                        missing,
                    });
                }
                Err(refusal) => refusals.push(refusal),
            }
        }

        if refusals.is_empty() && self.cluster.state().has_only_other_runtimes() {
            return Err(EndpointError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "no node can take the image: only containerd can store it, and every node has another runtime; push the \
                 image to a registry, or add a node with containerd"
                    .to_owned(),
            ));
        }

        let why = match refusals.first() {
            None => "none is Ready, runs containerd and has room on its disk".to_owned(),
            Some(_) => refusals
                .iter()
                .take(3)
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; "),
        };

        let status = refusals
            .first()
            .map_or(StatusCode::SERVICE_UNAVAILABLE, |refusal| refusal.status);

        Err(EndpointError::new(
            status,
            format!("no node can take the image: {why}; see `kontiki status`"),
        ))
    }

    pub(crate) async fn upload(&self, node: &str, blob: &ImageBlob, body: Body) -> Result<(), EndpointError> {
        self.check_node(node)?;
        let bytes_max = self.cluster.state().bytes_max();
        self.check_size(blob.size, bytes_max)?;

        self.agent(node)
            .upload((&self.scope.uploader(), bytes_max), blob, body)
            .await
    }

    /// Gives the name its meaning once the node has all blobs, and makes the second replica.
    pub(crate) async fn commit(
        &self,
        node: &str,
        digest: &str,
        user: &str,
    ) -> Result<PushedImage, EndpointError> {
        self.check_node(node)?;
        let sources = self.sources(node).await?;

        let mut walk = ManifestWalk {
            cluster: self.cluster,
            sources: &sources,
            blobs: BTreeSet::new(),
            platforms: BTreeSet::new(),
        };

        walk.root(digest).await?;

        let ManifestWalk {
            blobs: distinct,
            platforms,
            ..
        } = walk;

        self.check_limits(&self.cluster.state(), &distinct)?;
        let blobs: Vec<_> = distinct.iter().cloned().collect();
        replicas::replicate(self.agent(node), digest, &blobs, |blob| sources[blob].clone()).await?;

        let image = PushedImage {
            namespace: self.scope.namespace.clone(),
            name: self.name.to_string(),
            digest: digest.to_owned(),
            size: total(&blobs),
            platforms: platforms.into_iter().collect(),
            pushed: jiff::Timestamp::now(),
            pushed_by: user.chars().take(256).collect(),
            nodes: vec![node.to_owned()],
        };

        let record = PushedImageRecord {
            image,
            namespace_uid: self.scope.uid.clone(),
            blobs,
            ..PushedImageRecord::default()
        };

        self.write(&record, &distinct).await?;

        if let Err(error) = self
            .agent(node)
            .end_uploads(&self.scope.uploader(), &record.blobs)
            .await
        {
            tracing::debug!(%error, "failed to end the uploads of an image, which will expire");
        }

        Ok(self.complete(record.image).await)
    }

    async fn write(
        &self,
        record: &PushedImageRecord,
        blobs: &BTreeSet<ImageBlob>,
    ) -> Result<(), EndpointError> {
        let key = self.scope.key(&self.name);
        let mut attempts = 1..WRITES_MAX;

        loop {
            let state = self.cluster.current().await?;
            self.check_limits(&state, blobs)?;
            let old = StoredImageRecord::read(&state, &key);
            let mut record = record.clone();
            let revision = old.as_ref().and_then(|old| old.revision);

            if let Some(old) = old.as_ref().filter(|old| old.record.belongs_to(&self.scope.uid)) {
                record.namespace_uid.clone_from(&old.record.namespace_uid);
                record.former_uids.clone_from(&old.record.former_uids);
                record.replace(&old.record, record.image.pushed);
                record.limit_replaced(self.room_for_replaced(&state, &key));
            }

            // The same image keeps its replicas.
            if let Some(old) = old.filter(|old| {
                old.record.blobs == record.blobs && old.record.image.digest == record.image.digest
            }) {
                let others = old
                    .record
                    .image
                    .nodes
                    .into_iter()
                    .filter(|node| *node != record.image.nodes[0]);

                let others: Vec<_> = others.take(api_objects::images::REPLICAS).collect();
                record.image.nodes.extend(others);
            }

            let stored = StoredImageRecord {
                key: key.clone(),
                revision,
                record,
            };

            match stored.write(self.cluster).await {
                Err(refusal) if refusal.status == StatusCode::CONFLICT && attempts.next().is_some() => {}
                written => return written,
            }
        }
    }

    /// The replaced images of a namespace may take as much room as its present ones. This is what the other names leave of it.
    fn room_for_replaced(&self, state: &RevisionObjects, key: &str) -> u64 {
        self.scope
            .images(state)
            .iter()
            .filter(|other| other.key != key)
            .fold(state.bytes_max(), |room, other| {
                room.saturating_sub(other.record.replaced_bytes())
            })
    }

    /// Makes the second replica. If that fails, the push has still succeeded, and the leader tries again.
    async fn complete(&self, mut image: PushedImage) -> PushedImage {
        let read = |state: &RevisionObjects| {
            self.scope
                .find(state, &self.name)
                .filter(|stored| stored.record.image.digest == image.digest)
        };

        let stored = read(&self.cluster.recent().await);

        if let Some(stored) = stored
            && let Err(error) = replicas::repair(self.cluster, stored).await
        {
            tracing::warn!(image = image.name, %error, "failed to record the second replica of a pushed image");
        }

        let state = self.cluster.recent().await;

        if let Some(stored) = read(&state) {
            image.nodes = state.ready(&stored.record.image.nodes);
        }

        image
    }

    async fn sources(&self, node: &str) -> Result<BlobSources, EndpointError> {
        let uploads = self.agent(node).uploads(&self.scope.uploader()).await?;

        let mut sources =
            BlobSources::from_iter(uploads.into_iter().map(|blob| (blob, vec![node.to_owned()])));

        // Another push ends its uploads after it has written its record, so the records are read last.
        let state = self.cluster.current().await?;

        let of_all = if self.scope.namespace.is_empty() {
            Vec::new()
        } else {
            ImageScope::default().images(&state)
        };

        let mut is_ready = BTreeMap::new();

        for StoredImageRecord { record, .. } in self.scope.images(&state).into_iter().chain(of_all) {
            let mut nodes = record.image.nodes;

            nodes.retain(|node| {
                *is_ready
                    .entry(node.clone())
                    .or_insert_with(|| state.is_ready(node))
            });

            for blob in record.blobs {
                let known = sources.entry(blob).or_default();

                let new: Vec<_> = nodes
                    .iter()
                    .filter(|node| !known.contains(node))
                    .cloned()
                    .collect();

                known.extend(new);
            }
        }

        Ok(sources)
    }

    /// The uploads of a namespace are limited on each node, so it must not use every node of a large cluster.
    fn check_node(&self, node: &str) -> Result<(), EndpointError> {
        if self.candidates().iter().any(|candidate| candidate == node) {
            return Ok(());
        }

        Err(EndpointError::unavailable(format!(
            "the node {node:?} cannot take the image; begin the push again"
        )))
    }

    fn candidates(&self) -> Vec<String> {
        self.cluster
            .state()
            .candidates(&self.scope.namespace, CANDIDATES_MAX)
    }

    fn check_limits(
        &self,
        state: &RevisionObjects,
        blobs: &BTreeSet<ImageBlob>,
    ) -> Result<(), EndpointError> {
        let key = self.scope.key(&self.name);
        let mut others = self.scope.images(state);
        others.retain(|other| other.key != key);

        let counted = records::entries(state)
            .filter(|entry| entry.object.label(LABEL).is_none_or(|value| **value != *ORPHANED));

        let all = counted.filter(|entry| *entry.object.key.name != *key).count();

        if others.len() >= IMAGES_MAX || all >= ALL_IMAGES_MAX {
            let why = format!(
                "a namespace can have {IMAGES_MAX} pushed images, and a cluster {ALL_IMAGES_MAX}; remove some with \
                 `kontiki image remove`"
            );

            return Err(EndpointError::new(StatusCode::INSUFFICIENT_STORAGE, why));
        }

        let distinct: BTreeSet<_> = others
            .iter()
            .flat_map(|other| &other.record.blobs)
            .chain(blobs)
            .collect();

        self.check_size(total(distinct), state.bytes_max())
    }

    fn check_size(&self, bytes: u64, bytes_max: u64) -> Result<(), EndpointError> {
        if bytes <= bytes_max && bytes_max > 0 {
            return Ok(());
        }

        let owner = if self.scope.namespace.is_empty() {
            "for all namespaces"
        } else {
            "of the namespace"
        };

        let command = command_line!("kontiki config set {}=SIZE", SIZE.0);
        let why = format!(
            "the pushed images {owner} would have {bytes} bytes, and may have {bytes_max}; remove some with \
             `kontiki image remove`, or raise the limit with `{command}`"
        );

        Err(EndpointError::new(StatusCode::INSUFFICIENT_STORAGE, why))
    }

    fn agent<'b>(&'b self, node: &'b str) -> NodeImageClient<'b> {
        NodeImageClient {
            api: &self.cluster.api,
            node,
        }
    }
}

impl ManifestWalk<'_> {
    async fn root(&mut self, digest: &str) -> Result<(), EndpointError> {
        let root = self.sources.keys().find(|blob| blob.digest == digest).cloned();
        let root = self.manifest(&root.ok_or_else(|| not_sent(digest))?).await?;

        if root.config.is_some() {
            self.image(&root, None).await?;
        }

        // An index may name platforms that the user does not have.
        for entry in root.parts.iter().filter(|_| root.config.is_none()) {
            if is_available(self.sources, &entry.blob()) && !self.blobs.contains(&entry.blob()) {
                let manifest = self.manifest(&entry.blob()).await?;
                self.image(&manifest, Some(entry)).await?;
            }
        }

        if self.platforms.is_empty() {
            return Err(EndpointError::invalid(
                "the image has no variant for Linux whose blobs were sent",
            ));
        }

        Ok(())
    }

    /// Adds the blobs of a manifest, which has this entry in the index.
    async fn image(
        &mut self,
        manifest: &ImageManifest,
        entry: Option<&OciDescriptor>,
    ) -> Result<(), EndpointError> {
        let Some(config) = &manifest.config else {
            return Err(EndpointError::invalid("an index cannot contain another index"));
        };

        for part in manifest.parts.iter().chain([config]) {
            self.add(&part.blob())?;
        }

        // Such as an attestation.
        if entry
            .and_then(|entry| entry.platform.as_ref())
            .is_some_and(|platform| platform.os != "linux")
        {
            return Ok(());
        }

        let bytes = self.read(&config.blob()).await?;

        let parsed = ImageConfig::parse(&bytes, manifest.parts.len())
            .map_err(|why| invalid(&config.digest, &why.to_string()))?;

        self.platforms
            .extend((parsed.platform.os == "linux").then(|| parsed.platform.name()));

        Ok(())
    }

    async fn manifest(&mut self, blob: &ImageBlob) -> Result<ImageManifest, EndpointError> {
        self.add(blob)?;
        ImageManifest::parse(&self.read(blob).await?).map_err(|why| invalid(&blob.digest, &why.to_string()))
    }

    fn add(&mut self, blob: &ImageBlob) -> Result<(), EndpointError> {
        if !self.sources.contains_key(blob) {
            return Err(not_sent(&format!("{} with {} bytes", blob.digest, blob.size)));
        }

        if !is_available(self.sources, blob) {
            return Err(EndpointError::unavailable(format!(
                "no Ready node has {}; push the image again",
                blob.digest
            )));
        }

        self.blobs.insert(blob.clone());

        if self.blobs.len() > BLOBS_MAX {
            return Err(EndpointError::invalid(format!(
                "the image has more than {BLOBS_MAX} blobs; push fewer platforms"
            )));
        }

        Ok(())
    }

    async fn read(&self, blob: &ImageBlob) -> Result<Bytes, EndpointError> {
        if blob.size > manifest::BYTES_MAX {
            let why = format!(
                "a manifest or a configuration has at most {} MiB",
                manifest::BYTES_MAX >> 20
            );

            return Err(invalid(&blob.digest, &why));
        }

        let mut result = Err(not_sent(&blob.digest));

        for node in &self.sources[blob] {
            result = NodeImageClient {
                api: &self.cluster.api,
                node,
            }
            .read_small(&blob.digest)
            .await;

            if result.is_ok() {
                break;
            }
        }

        result
    }
}

/// The images of a namespace and those for all namespaces; without a namespace, every image.
pub(crate) async fn list(cluster: &ClusterAccess, namespace: &str) -> Result<PushedImageList, EndpointError> {
    let state = cluster.current().await?;

    let records = match ImageScope::of(&state, namespace)? {
        scope if scope.namespace.is_empty() => records::all(&state)
            .filter(|stored| !stored.is_orphan(&state))
            .collect(),
        scope => [scope.images(&state), ImageScope::default().images(&state)].concat(),
    };

    let mut items: Vec<_> = records.into_iter().map(|stored| stored.record.image).collect();
    let mut is_ready = BTreeMap::new();

    for image in &mut items {
        image.nodes.retain(|node| {
            *is_ready
                .entry(node.clone())
                .or_insert_with(|| state.is_ready(node))
        });
    }

    items.sort_by(|one, other| (&one.namespace, &one.name).cmp(&(&other.namespace, &other.name)));
    Ok(PushedImageList { items })
}

pub(crate) async fn remove(
    cluster: &ClusterAccess,
    namespace: &str,
    name: &ImageName,
) -> Result<PushedImage, EndpointError> {
    let mut attempts = 1..WRITES_MAX;

    loop {
        let state = cluster.current().await?;

        let Some(stored) = ImageScope::of(&state, namespace)?.find(&state, name) else {
            let place = if namespace.is_empty() {
                "for all namespaces".to_owned()
            } else {
                format!("to the namespace {namespace}")
            };

            let why = format!("no image {name} was pushed {place}; see `kontiki image list`");
            return Err(EndpointError::new(StatusCode::NOT_FOUND, why));
        };

        match stored.delete(cluster).await {
            Err(refusal) if refusal.status == StatusCode::CONFLICT && attempts.next().is_some() => {}
            deleted => return deleted.map(|()| stored.record.image),
        }
    }
}

fn is_available(sources: &BlobSources, blob: &ImageBlob) -> bool {
    sources.get(blob).is_some_and(|nodes| !nodes.is_empty())
}

fn total<'a>(blobs: impl IntoIterator<Item = &'a ImageBlob>) -> u64 {
    blobs
        .into_iter()
        .fold(0, |sum, blob| sum.saturating_add(blob.size))
}

fn not_sent(blob: &str) -> EndpointError {
    EndpointError::invalid(format!(
        "the image needs the blob {blob}, which was not sent; push it again"
    ))
}

fn invalid(digest: &str, why: &str) -> EndpointError {
    EndpointError::invalid(format!("the blob {digest} of the image is not valid: {why}"))
}
