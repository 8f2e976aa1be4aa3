//! Checks who sends a request below `/kontiki/v1/images`, and passes it to its handler.
//!
//! A user needs a permission for the resource `images`, whereas the endpoints of nodes accept only the credentials of a
//! node. The name of the node that asks comes from those credentials and never from a parameter, so that a node cannot ask
//! for the images of another node's pods.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use access::rbac::RequestAttributes;
use api_objects::images::{GROUP, ImageBlob, PushRequest, is_digest};
use apiserver::{ImageEndpoints, ImageRequest};
use axum::body::Body;
use command::failure::{Failure, FailureCode};
use futures::future::BoxFuture;
use http::{Response, StatusCode};
use json_tree::json;
use kontiki_backup::schedule::BackupRunner;
use nodeagent::ImageName;

use crate::cluster::ClusterAccess;
use crate::pull::{self, AuthorizedPull, RequestedImage};
use crate::push::{self, AuthorizedPush};
use crate::refusal::{EndpointError, json};
use crate::registry::DigestResolver;
use crate::{records, replicas, restore, saving};

/// Size of the list of the blobs of an image, and the time for it.
const LIST_BYTES_MAX: usize = 128 << 10;
const LIST_TIME_MAX: Duration = Duration::from_secs(60);

/// The part of a server that distributes images.
pub struct ImageDistribution {
    cluster: ClusterAccess,
    resolver: DigestResolver,
}

struct ImageCall(ImageRequest);

impl ImageDistribution {
    /// Serves the endpoints in the API of the cluster, as long as the result exists.
    pub fn start(cluster: ClusterAccess, resolver: DigestResolver) -> Arc<Self> {
        let distribution = Arc::new(Self { cluster, resolver });
        let endpoints: Arc<dyn ImageEndpoints> = distribution.clone();
        distribution.cluster.api.serve_images(Arc::downgrade(&endpoints));
        distribution
    }

    /// Keeps each pushed image on two nodes whenever this server leads.
    pub fn keep_replicas(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut leadership = self.cluster.store.leadership();

            while leadership.wait_for(Option::is_some).await.is_ok() {
                let ended = async { drop(leadership.wait_for(Option::is_none).await) };

                tokio::select! {
                    () = replicas::lead(&self.cluster) => {}
                    () = ended => {}
                }
            }
        })
    }

    /// Lets `kontiki backup create` save the pushed images, as long as this value exists.
    pub fn serve_manual_backups(self: &Arc<Self>, backups: &BackupRunner) {
        let weak = Arc::downgrade(self);

        backups.image_saver.get_or_init(|| {
            Box::new(move |dir, name, records| {
                let own = weak
                    .upgrade()
                    .ok_or_else(|| Failure::new(FailureCode::Unavailable, "the server is stopping"));

                Box::pin(async move { saving::save_manual(&own?.cluster, (&dir, &name), records).await })
            })
        });
    }

    /// Saves the pushed images as the schedule says, and restores those that no node has. `server_dir` has the store.
    pub fn keep_backups(
        self: Arc<Self>,
        backups: BackupRunner,
        server_dir: PathBuf,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                saving::follow(&self.cluster, &backups),
                restore::follow(&self.cluster, &server_dir)
            );
        })
    }

    async fn route(&self, call: &ImageCall, body: Body) -> Result<Response<Body>, EndpointError> {
        let cluster = &self.cluster;

        Ok(match (call.0.method.as_str(), call.0.endpoint.as_str()) {
            ("GET", "") => {
                call.authorize("list", call.text("namespace"), "").await?;
                json(&push::list(cluster, call.text("namespace")).await?)
            }
            ("DELETE", "") => {
                let (namespace, name) = call.authorized("delete").await?;
                json(&push::remove(cluster, namespace, &name).await?)
            }
            ("POST", "begin") => {
                let push = call.push(cluster).await?;
                json(&push.begin(blobs(body).await?).await?)
            }
            ("PUT", "blob") => {
                let push = call.push(cluster).await?;

                let size = call
                    .text("size")
                    .parse()
                    .map_err(|_| EndpointError::invalid("the parameter size needs a number of bytes"))?;

                push.upload(
                    call.text("node"),
                    &ImageBlob {
                        digest: call.digest()?.to_owned(),
                        size,
                    },
                    body,
                )
                .await?;

                json(&json!({}))
            }
            ("POST", "commit") => {
                let push = call.push(cluster).await?;

                json(
                    &push
                        .commit(call.text("node"), call.digest()?, &call.0.user.name)
                        .await?,
                )
            }
            ("GET", "lookup") => json(&pull::lookup(cluster, call.claim()?).await?),
            ("POST", "resolve") => {
                let offer = AuthorizedPull::new(cluster, call.claim()?)
                    .await?
                    .resolve(&self.resolver)
                    .await;

                json(&offer)
            }
            ("POST", "announce") => {
                AuthorizedPull::new(cluster, call.claim()?)
                    .await?
                    .announce(call.digest()?)
                    .await?;

                json(&json!({}))
            }
            ("GET", "blob") => {
                AuthorizedPull::new(cluster, call.claim()?)
                    .await?
                    .blob(call.text("node"), call.digest()?)
                    .await?
            }
            ("GET", "kept") => json(&pull::kept(cluster, call.claim()?.node).await?),
            _ => {
                return Err(EndpointError::new(
                    StatusCode::NOT_FOUND,
                    "the server has no such method or path for images",
                ));
            }
        })
    }
}

impl ImageEndpoints for ImageDistribution {
    fn serve(self: Arc<Self>, request: ImageRequest, body: Body) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            self.route(&ImageCall(request), body)
                .await
                .unwrap_or_else(|refusal| refusal.response())
        })
    }
}

impl ImageCall {
    async fn push<'a>(&self, cluster: &'a ClusterAccess) -> Result<AuthorizedPush<'a>, EndpointError> {
        let (namespace, name) = self.authorized("create").await?;
        AuthorizedPush::new(cluster, namespace, name).await
    }

    /// The namespace and the image of a change that the user may make.
    async fn authorized(&self, verb: &str) -> Result<(&str, ImageName), EndpointError> {
        let namespace = self.text("namespace");

        if namespace.is_empty() != (self.text("allNamespaces") == "true") {
            return Err(EndpointError::invalid(
                "the request needs either namespace=NAME or allNamespaces=true",
            ));
        }

        if !self.text("dryRun").is_empty() {
            return Err(EndpointError::invalid("requests for images have no dry run"));
        }

        let name = records::pushed_name(self.text("name"))?;
        self.authorize(verb, namespace, &name.repository).await?;
        Ok((namespace, name))
    }

    async fn authorize(&self, verb: &str, namespace: &str, repository: &str) -> Result<(), EndpointError> {
        let attributes = RequestAttributes::resource(verb, GROUP, "images")
            .in_namespace(namespace)
            .named(repository);

        (self.0.authorize)(attributes)
            .await
            .map_err(|message| EndpointError::new(StatusCode::FORBIDDEN, message))
    }

    /// No role permits the requests of nodes.
    fn claim(&self) -> Result<RequestedImage<'_>, EndpointError> {
        let node = access::node::identity(&self.0.user).filter(|node| !node.is_empty());

        let node =
            node.ok_or_else(|| EndpointError::new(StatusCode::FORBIDDEN, "only nodes use this endpoint"))?;

        Ok(RequestedImage {
            node,
            namespace: self.text("namespace"),
            pod: self.text("pod"),
            image: self.text("image"),
        })
    }

    fn digest(&self) -> Result<&str, EndpointError> {
        let invalid = || {
            EndpointError::invalid(
                "the parameter digest needs sha256: and 64 hexadecimal digits in lower case",
            )
        };

        Some(self.text("digest"))
            .filter(|text| is_digest(text))
            .ok_or_else(invalid)
    }

    fn text(&self, name: &str) -> &str {
        self.0
            .parameters
            .iter()
            .find(|(key, _)| key == name)
            .map_or("", |(_, value)| value)
    }
}

async fn blobs(body: Body) -> Result<Vec<ImageBlob>, EndpointError> {
    let invalid =
        |why: &dyn std::fmt::Display| EndpointError::invalid(format!("cannot read the list of blobs: {why}"));

    let bytes = tokio::time::timeout(LIST_TIME_MAX, axum::body::to_bytes(body, LIST_BYTES_MAX)).await;

    let bytes = bytes
        .map_err(|error| invalid(&error))?
        .map_err(|error| invalid(&error))?;

    Ok(serde_json::from_slice::<PushRequest>(&bytes)
        .map_err(|error| invalid(&error))?
        .blobs)
}
