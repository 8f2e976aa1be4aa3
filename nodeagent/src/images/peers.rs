//! Asks the servers what the name of an image means, and gets the blobs of the image from other nodes through a server.
//!
//! The digest comes from a server, and every blob is compared with it or with a manifest below it. A node that sends anything else
//! is passed over.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api_objects::images::manifest::{self, ImageConfig, ImageManifest, OciDescriptor};
use api_objects::images::{ImageBlob, ImageLookup, ImageOffer, PATH, is_digest};
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::Pod;
use kube::client::Body;
use prost::Message as _;
use proto::cri::Image;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use values::percent::component;

use super::content::{CONTENT, ContentStore, ContentStoreError, TemporaryLease, messages};
use super::lookups::PushedImageLookups;
use super::names::{self, ImageNameStore};
use super::reference;
use super::replicas::ImageReplicaStore;
use super::unpack::{ImageParts, unpack};
use crate::locks::KeyedLocks;
use crate::model::spec;
use crate::runtime::{ContainerRuntime, RuntimeError};
use crate::settings::KubeletConfiguration;
use crate::state::StateDb;

/// How long a silent server delays the start of a container.
const LOOKUP_MAX: Duration = Duration::from_secs(5);
/// The time for a response that depends on a registry or on another node.
const RESPONSE_MAX: Duration = Duration::from_secs(45);
/// Number of blobs that are received at once. A server grants each node this many, however busy it is.
const TRANSFERS_MAX: usize = 4;
/// Number of images that the agent remembers to have announced.
const ANNOUNCED_MAX: usize = 1000;
const RELEASE_EVERY: Duration = Duration::from_secs(5 * 60);

/// Why an image was not received.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("the API server does not respond: {0}")]
    Silent(String),
    #[error("{message}")]
    Refused { status: StatusCode, message: String },
    #[error("no node that has it is Ready; see `kontiki status`, or push it again")]
    NoNode,
    #[error("no node has sent {digest}: {}", .errors.join("; "))]
    NotSent { digest: String, errors: Vec<String> },
    #[error("it has no variant for linux/{0}")]
    Platform(String),
    #[error(transparent)]
    Content(#[from] ContentStoreError),
}

/// The other nodes, as the servers present them.
pub struct ImagePeers {
    pub keeper: ImageReplicaStore,
    client: kube::Client,
    node: String,
    architecture: String,
    runtime: Arc<dyn ContainerRuntime>,
    store: ContentStore,
    names: ImageNameStore,
    /// The digests of the images that are being received.
    receiving: KeyedLocks,
    transfers: Semaphore,
    lookups: PushedImageLookups,
    announced: Mutex<BTreeSet<String>>,
}

/// The query that names an image of a pod. A server answers only for the pods of the node that asks.
#[derive(Clone)]
pub struct PodImage(String);

/// The blobs of one image that are being received.
struct PeerDownload<'a> {
    peers: &'a ImagePeers,
    wanted: &'a PodImage,
    /// The blobs of a pushed image. The node may have others of the same digests, which its user has never had.
    offered: Option<&'a [String]>,
    /// The nodes to ask. One that fails moves to the end.
    nodes: Vec<&'a str>,
    lease: TemporaryLease,
    received_bytes: u64,
}

impl From<RuntimeError> for PeerError {
    fn from(error: RuntimeError) -> Self {
        Self::Content(error.into())
    }
}

impl PodImage {
    pub fn new(pod: &Pod, image: &str) -> Self {
        let [namespace, pod, image] = [spec::namespace(pod), spec::name(pod), image].map(component);
        Self(format!("namespace={namespace}&pod={pod}&image={image}"))
    }
}

impl ImagePeers {
    pub fn new(
        client: kube::Client,
        (node, architecture): (&str, &str),
        (runtime, socket): (Arc<dyn ContainerRuntime>, &Path),
        (state, settings): (StateDb, &KubeletConfiguration),
    ) -> Self {
        let store = ContentStore::new(socket);

        Self {
            keeper: ImageReplicaStore::new(store.clone(), Arc::clone(&runtime), settings),
            client,
            node: node.to_owned(),
            architecture: architecture.to_owned(),
            runtime,
            store,
            names: ImageNameStore::new(socket),
            receiving: KeyedLocks::default(),
            transfers: Semaphore::new(TRANSFERS_MAX),
            lookups: PushedImageLookups::new(state),
            announced: Mutex::default(),
        }
    }

    /// Asks whether an image was pushed. A node that knows of no pushed image needs no response.
    pub async fn lookup(&self, wanted: &PodImage) -> Result<ImageLookup, PeerError> {
        let began = Instant::now();

        if self.lookups.is_paused(began) {
            return Ok(ImageLookup::default());
        }

        let lookup = match self
            .ask::<ImageLookup>(Method::GET, &format!("lookup?{}", wanted.0), LOOKUP_MAX)
            .await
        {
            Ok(lookup) => lookup,
            // The server distributes no images.
            Err(PeerError::Refused {
                status: StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND,
                ..
            }) => ImageLookup::default(),
            // A server looks for the pod only if the cluster has pushed images.
            Err(
                error @ PeerError::Refused {
                    status: StatusCode::CONFLICT,
                    ..
                },
            ) => {
                self.lookups.answered(true).await;
                return Err(error);
            }
            Err(_) if self.lookups.has_none() => {
                self.lookups.failed(began, Instant::now());
                return Ok(ImageLookup::default());
            }
            Err(error) => return Err(error),
        };

        self.lookups.answered(lookup.has_pushed).await;
        Ok(lookup)
    }

    /// Asks what the name means at its registry. `None` if the server does not know, or the pod may not use the image.
    pub async fn resolve(&self, wanted: &PodImage) -> Option<ImageOffer> {
        let offer = self
            .ask::<Option<ImageOffer>>(Method::POST, &format!("resolve?{}", wanted.0), RESPONSE_MAX)
            .await;

        offer
            .inspect_err(|error| tracing::warn!(%error, "failed to ask for a shared image"))
            .ok()
            .flatten()
    }

    /// Tells the servers that this node has the offered image, if `image` is that one.
    pub async fn announce(&self, wanted: &PodImage, offer: &ImageOffer, image: &Image) {
        let has_it = image
            .repo_digests
            .iter()
            .any(|name| name.ends_with(&offer.digest));

        if has_it && !offer.nodes.contains(&self.node) {
            // containerd does not fetch a layer whose files it has from a blob in another compression.
            if let Err(error) = self.download(wanted, offer).await {
                let digest = &offer.digest;
                tracing::warn!(digest, %error, "cannot share an image, because a layer is not in the content store");
                return;
            }

            let target = format!("announce?{}&digest={}", wanted.0, offer.digest);

            if let Err(error) = self
                .ask::<serde::de::IgnoredAny>(Method::POST, &target, RESPONSE_MAX)
                .await
            {
                tracing::warn!(%error, "failed to announce an image to the other nodes");
            }
        }
    }

    /// Announces an image that needed no pull, once, and without delaying the pod.
    pub fn announce_later(self: &Arc<Self>, wanted: PodImage, full: &str, image: &Image) {
        let key = format!("{} {full}", image.id);
        let by_digest = format!("{}@", reference::repository(full));
        let mut announced = self.announced.lock().expect("no panic while held");

        if announced.len() >= ANNOUNCED_MAX {
            announced.clear();
        }

        if !image.repo_digests.iter().any(|name| name.starts_with(&by_digest))
            || !announced.insert(key.clone())
        {
            return;
        }

        let peers = Arc::clone(self);
        let image = image.clone();

        tasks::spawn(async move {
            match peers.resolve(&wanted).await {
                Some(offer) => peers.announce(&wanted, &offer, &image).await,
                None => drop(peers.announced.lock().expect("no panic while held").remove(&key)),
            }
        });
    }

    /// Brings the blobs of an image into the content store. Also returns how many bytes have come from other nodes.
    pub async fn download(
        &self,
        wanted: &PodImage,
        offer: &ImageOffer,
    ) -> Result<(ImageParts, u64), PeerError> {
        let _only = self.receiving.lock(&offer.digest).await;

        let nodes = offer
            .nodes
            .iter()
            .map(String::as_str)
            .filter(|node| *node != self.node)
            .collect();

        let lease = self.store.temporary_lease().await?;
        let offered = offer.blobs.as_deref();

        PeerDownload {
            peers: self,
            wanted,
            offered,
            nodes,
            lease,
            received_bytes: 0,
        }
        .image(offer)
        .await
    }

    /// Returns the image if the runtime has this digest in the repository of `name`, and makes `name` mean it.
    pub async fn adopt(&self, name: &str, digest: &str) -> Result<Option<Image>, RuntimeError> {
        let by_digest = format!("{}@{digest}", reference::repository(name));

        let Some(image) = self.runtime.image(by_digest.clone()).await? else {
            return Ok(None);
        };

        if self
            .runtime
            .image(name.to_owned())
            .await?
            .is_none_or(|named| named.id != image.id)
        {
            self.names.copy(&by_digest, name).await?;
        }

        names::reported(self.runtime.as_ref(), name, |named| named.id == image.id)
            .await
            .map(Some)
    }

    /// Unpacks an image, and gives it a name.
    pub async fn install(&self, name: &str, parts: &ImageParts) -> Result<Image, PeerError> {
        let runtime = self.runtime.as_ref();
        let _only = self.receiving.lock(&parts.config).await;
        unpack(&self.store, runtime, parts).await?;
        let by_digest = format!("{}@{}", reference::repository(name), parts.root.digest);
        let target = messages::LayerDescriptor::from(&parts.root).encode_to_vec();

        // The tag comes first, because the record of an interrupted pull names it.
        for name in [name, by_digest.as_str()] {
            self.names.point(name, target.clone()).await?;
            names::reported(runtime, name, |image| image.id == parts.config).await?;
        }

        Ok(names::reported(runtime, name, |image| image.id == parts.config).await?)
    }

    /// Removes a name of an image.
    pub async fn forget(&self, name: &str) -> Result<(), RuntimeError> {
        self.names.remove(name.to_owned()).await
    }

    /// Gives up the pushed images that were removed, or that other nodes keep now.
    pub async fn release_images(&self) {
        loop {
            tokio::time::sleep(RELEASE_EVERY).await;

            let releasing = async {
                let kept = self.keeper.images().await?;

                if !kept.is_empty() {
                    let listed: Vec<String> = self.ask(Method::GET, "kept", RESPONSE_MAX).await?;
                    self.keeper.release(&kept, &listed).await?;
                }

                Ok::<_, PeerError>(())
            };

            if let Err(error) = releasing.await {
                tracing::debug!(%error, "failed to check which pushed images the node keeps");
            }
        }
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        target: &str,
        limit: Duration,
    ) -> Result<T, PeerError> {
        let asking = async {
            let body = self
                .send(method, target)
                .await?
                .into_body()
                .collect_bytes()
                .await
                .map_err(silent)?;

            serde_json::from_slice(&body).map_err(silent)
        };

        timeout(limit, asking).await.map_err(silent)?
    }

    async fn send(&self, method: Method, target: &str) -> Result<Response<Body>, PeerError> {
        let request = Request::builder().method(method).uri(format!("{PATH}/{target}"));

        let response = self
            .client
            .send(request.body(Body::from(Vec::new())).map_err(silent)?)
            .await
            .map_err(silent)?;

        let status = response.status();

        if status.is_success() {
            return Ok(response);
        }

        let body = response.into_body().collect_bytes().await.unwrap_or_default();
        let refusal: json_tree::Value = serde_json::from_slice(&body).unwrap_or_default();

        let message = refusal["message"]
            .as_str()
            .map_or_else(|| status.to_string(), str::to_owned);

        Err(PeerError::Refused { status, message })
    }
}

impl PeerDownload<'_> {
    async fn image(mut self, offer: &ImageOffer) -> Result<(ImageParts, u64), PeerError> {
        let (mut manifest, size) = self.manifest(&offer.digest).await?;
        let media_type = manifest.media_type.clone();

        let root = OciDescriptor {
            media_type,
            digest: offer.digest.clone(),
            size,
            platform: None,
        };

        let mut chosen = (offer.digest.clone(), None);

        if manifest.config.is_none() {
            let architecture = &self.peers.architecture;

            let entry = manifest
                .for_architecture(architecture)
                .filter(|entry| self.is_offered(&entry.digest));

            let entry = entry.ok_or_else(|| PeerError::Platform(architecture.clone()))?;

            chosen = (
                entry.digest.clone(),
                manifest.parts.iter().position(|part| part == entry),
            );

            (manifest, _) = self.manifest(&chosen.0).await?;
        }

        let config = manifest
            .config
            .ok_or_else(|| invalid(&chosen.0, "it is an index in an index".to_owned()))?;

        self.blob(&config.digest, None).await?;
        let bytes = self.peers.store.read_small(&config.digest).await?;

        let ImageConfig { diff_ids, .. } = ImageConfig::parse(&bytes, manifest.parts.len())
            .map_err(|why| invalid(&config.digest, why.to_string()))?;

        for layer in &manifest.parts {
            self.blob(&layer.digest, Some(layer.size)).await?;
        }

        let layers = manifest.parts.into_iter().zip(diff_ids).collect();

        let parts = ImageParts {
            lease: self.lease,
            root,
            manifest: chosen,
            config: config.digest,
            layers,
        };

        Ok((parts, self.received_bytes))
    }

    /// Also returns its size.
    async fn manifest(&mut self, digest: &str) -> Result<(ImageManifest, u64), PeerError> {
        if !is_digest(digest) {
            return Err(invalid(digest, "it is no digest".to_owned()));
        }

        self.blob(digest, None).await?;
        let bytes = self.peers.store.read_small(digest).await?;

        Ok((
            ImageManifest::parse(&bytes).map_err(|why| invalid(digest, why.to_string()))?,
            bytes.len() as u64,
        ))
    }

    /// Makes sure that the content store has a blob. One without a size may be as large as a manifest.
    async fn blob(&mut self, digest: &str, size: Option<u64>) -> Result<(), PeerError> {
        if !self.is_offered(digest) {
            return Err(invalid(digest, "it was not pushed with the image".to_owned()));
        }

        self.peers.store.hold(&self.lease.id, CONTENT, digest).await?;

        if self.peers.store.info(digest).await?.is_some() {
            return Ok(());
        }

        let mut errors = Vec::new();

        for _ in 0..self.nodes.len() {
            let node = self.nodes[0];

            match self.receive(node, digest, size).await {
                Ok(bytes) => {
                    self.received_bytes += bytes;
                    return Ok(());
                }
                Err(error) => {
                    tracing::warn!(node, digest, %error, "failed to get a blob from another node");
                    errors.push(format!("{node}: {error}"));
                    self.nodes.rotate_left(1);
                }
            }
        }

        Err(if errors.is_empty() {
            PeerError::NoNode
        } else {
            PeerError::NotSent {
                digest: digest.to_owned(),
                errors,
            }
        })
    }

    fn is_offered(&self, digest: &str) -> bool {
        self.offered
            .is_none_or(|all| all.iter().any(|offered| offered == digest))
    }

    async fn receive(&self, node: &str, digest: &str, size: Option<u64>) -> Result<u64, PeerError> {
        let _turn = self
            .peers
            .transfers
            .acquire()
            .await
            .expect("the semaphore is never closed");

        let target = format!("blob?{}&node={}&digest={digest}", self.wanted.0, component(node));

        let response = timeout(RESPONSE_MAX, self.peers.send(Method::GET, &target))
            .await
            .map_err(silent)??;

        let length = response.headers().get(http::header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let size = size.unwrap_or(length.unwrap_or_default().min(manifest::BYTES_MAX));
        let chunks = response.into_body().into_data_stream();

        let chunks = chunks
            .map_err(|error| ContentStoreError::Transfer(error.to_string()))
            .boxed();

        self.peers
            .store
            .write(
                &ImageBlob {
                    digest: digest.to_owned(),
                    size,
                },
                chunks,
            )
            .await?;

        Ok(size)
    }
}

fn silent(error: impl std::fmt::Display) -> PeerError {
    PeerError::Silent(error.to_string())
}

fn invalid(digest: &str, why: String) -> PeerError {
    ContentStoreError::Invalid {
        digest: digest.to_owned(),
        why,
    }
    .into()
}
