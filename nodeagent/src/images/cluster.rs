//! The part of a request for an image that involves the cluster: pushed images, and the images of registries that other nodes have.
//!
//! The runtime has a pushed image under a [name with its namespace](reference::pushed), which no pod can use directly. The pull policy
//! concerns registries, so it does not apply to such an image.

use std::ops::ControlFlow;
use std::sync::Arc;

use api_objects::images::ImageOffer;
use jiff::{SignedDuration, Timestamp};
use proto::cri::Image;

use super::failure::PullFailure;
use super::keyring::PullCredential;
use super::peers::{ImagePeers, PeerError, PodImage};
use super::{EnsureImageRequest, ImageAvailability, absent, reference};
use crate::events::EventType;
use crate::model::spec;
use crate::runtime::containerd;

/// The time until a pod asks again whether its image was pushed.
const LOOKUP_RETRY: SignedDuration = SignedDuration::from_secs(2);

/// Where the image of a request comes from.
pub(super) enum ImageOrigin {
    Registry,
    /// The registry, with the help of other nodes.
    Shared,
    Pushed(ImageOffer),
}

impl EnsureImageRequest<'_> {
    /// Finds the origin. Ends the request if the node has the pushed image, or if the origin is unknown.
    pub(super) async fn find_origin(&self, now: Timestamp) -> ControlFlow<ImageAvailability, ImageOrigin> {
        // A static pod has to start without a server.
        let peers = self
            .images
            .peers
            .as_ref()
            .filter(|_| !spec::is_static(self.wanted.pod));

        let Some(peers) = peers else {
            return ControlFlow::Continue(ImageOrigin::Registry);
        };

        let name = self.pushed_name();
        let runtime = &self.images.runtime;
        let last = || async { runtime.image(name.clone()).await.ok().flatten() };

        let present = match peers.lookup(&self.pod_image()).await {
            Ok(lookup) => match lookup.pushed {
                Some(offer) => match peers.adopt(&name, &offer.digest).await {
                    Ok(Some(image)) => image,
                    // The pull reports an error of the runtime.
                    _ => return ControlFlow::Continue(ImageOrigin::Pushed(offer)),
                },
                None => {
                    if last().await.is_some()
                        && let Err(error) = peers.forget(&name).await
                    {
                        tracing::warn!(%error, name, "failed to remove the name of a pushed image");
                    }

                    return ControlFlow::Continue(if lookup.is_sharing {
                        ImageOrigin::Shared
                    } else {
                        ImageOrigin::Registry
                    });
                }
            },
            Err(error) => match last().await {
                Some(image) => image,
                None if self.has_run() => return ControlFlow::Continue(ImageOrigin::Registry),
                // The registry may have another image of this name.
                None => {
                    let message = format!(
                        "Failed to find out whether image {:?} was pushed: {error}",
                        self.wanted.image
                    );

                    self.record(EventType::Warning, "InspectFailed", &message);

                    return ControlFlow::Break(absent(
                        "ImageInspectError",
                        message,
                        None,
                        Some(now + LOOKUP_RETRY),
                    ));
                }
            },
        };

        ControlFlow::Break(self.already_present(present))
    }

    /// Gets a pushed image from the nodes that keep it.
    pub(super) async fn pull_pushed(&self, peers: &ImagePeers, offer: &ImageOffer) -> Result<Image, String> {
        if let Some(why) = self.images.needs_containerd("get such an image") {
            return Err(format!(
                "it was pushed to the cluster, but {why}; run the pod on a node with containerd, or use an image of a \
                 registry"
            ));
        }

        let pulling = async {
            let (parts, _) = peers.download(&self.pod_image(), offer).await?;
            peers.install(&self.pushed_name(), &parts).await
        };

        pulling
            .await
            .map_err(|error| format!("it was pushed to the cluster, but {error}"))
    }

    /// Takes the layers from other nodes, and pulls. If that fails, the answer of the server replaces that of the registry.
    pub(super) async fn pull_shared(
        &self,
        peers: &Arc<ImagePeers>,
    ) -> Result<(String, Option<PullCredential>), PullFailure> {
        if let Some(why) = self.images.needs_containerd("share images") {
            let message = format!(
                "Image {:?} has to come from its registry: {why}. To pull less from there, give the runtime a mirror.",
                self.wanted.image
            );

            self.record(EventType::Normal, "ImageNotShared", &message);
            let pulled = self.pull_with_any().await;
            return pulled
                .map_err(|failure| failure.with_remark(&format!("other nodes cannot help, because {why}")));
        }

        let wanted = self.pod_image();

        let Some(offer) = peers.resolve(&wanted).await else {
            return self.pull_with_any().await;
        };

        let runtime = &self.images.runtime;
        let name = reference::listed(&self.full);
        let by_digest = format!("{}@{}", reference::repository(&name), offer.digest);

        let downloaded = match runtime.image(by_digest).await {
            Ok(Some(_)) => None,
            _ => Some(peers.download(&wanted, &offer).await),
        };

        if let Some(Ok((_, bytes @ 1..))) = &downloaded {
            let message = format!(
                "Got {bytes} bytes of image {:?} from other nodes",
                self.wanted.image
            );

            self.record(EventType::Normal, "SharedImage", &message);
        }

        let pulled = match self.pull_with_any().await {
            Ok(pulled) => pulled,
            Err(failure) => {
                let credential = match &offer.credential {
                    Some(hash) => Some(self.credential(hash).await.ok_or_else(|| failure.clone())?),
                    None => None,
                };

                let installed = match downloaded {
                    Some(Ok((parts, _))) => peers.install(&name, &parts).await,
                    Some(Err(error)) => Err(error),
                    None => peers
                        .adopt(&name, &offer.digest)
                        .await
                        .map_err(PeerError::from)
                        .and_then(|image| image.ok_or(PeerError::NoNode)),
                };

                let image = installed.map_err(|error| match error {
                    PeerError::NoNode => failure.with_remark("no other node has the image"),
                    error => failure.with_remark(&format!("from other nodes: {error}")),
                })?;

                let message = format!(
                    "Using {}, which the registry has last named for image {:?}, because the pull has failed: {}",
                    offer.digest, self.wanted.image, failure.message
                );

                self.record(EventType::Warning, "SharedImage", &message);
                (image.id, credential)
            }
        };

        if let Ok(Some(image)) = runtime.image(pulled.0.clone()).await {
            let peers = Arc::clone(peers);
            tasks::spawn(async move { peers.announce(&wanted, &offer, &image).await });
        }

        Ok(pulled)
    }

    /// Lets other nodes get an image that this node has pulled before the cluster began to share.
    pub(super) fn announce(&self, image: &Image) {
        if matches!(self.origin, ImageOrigin::Shared)
            && let Some(peers) = &self.images.peers
            && self.images.runtime_name == containerd::NAME
        {
            peers.announce_later(self.pod_image(), &self.full, image);
        }
    }

    async fn credential(&self, hash: &str) -> Option<PullCredential> {
        self.credentials()
            .await
            .iter()
            .find(|credential| credential.hash == hash)
            .cloned()
    }

    /// Whether the container has run with this image before. The node would then have the image if it were a pushed one.
    fn has_run(&self) -> bool {
        let mut statuses = self.wanted.pod.status.iter().flat_map(spec::container_statuses);

        statuses.any(|status| {
            Some(status.name.as_str()) == self.wanted.container
                && (status.state.as_ref().is_some_and(|state| state.waiting.is_none())
                    || status.restart_count > 0)
        })
    }

    fn pushed_name(&self) -> String {
        reference::pushed(spec::namespace(self.wanted.pod), &self.full)
    }

    fn pod_image(&self) -> PodImage {
        PodImage::new(self.wanted.pod, self.wanted.image)
    }
}
