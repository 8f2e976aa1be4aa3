//! Gives a name to an image that was pulled from the alias of a mirror, or that has come from other nodes. CRI has no call for
//! this, so the agent uses containerd's service for images.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use prost::Message;
use proto::cri::Image;
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::reference;
use super::registries::is_alias;
use crate::grpc;
use crate::runtime::{ContainerRuntime, RuntimeError};

/// containerd's namespace for the images of CRI.
const NAMESPACE: &str = "k8s.io";
const TIMEOUT: Duration = Duration::from_secs(60);
/// CRI learns of a new name through an event, usually within milliseconds.
const LOOK_PAUSE: Duration = Duration::from_millis(20);
/// The id of an image with several manifests may keep pointing to another one, so this wait ends without an error.
const LOOKS_MAX: usize = 250;

#[derive(Clone, PartialEq, Message)]
struct ImageRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(map = "string, string", tag = "2")]
    labels: HashMap<String, String>,
    /// An encoded [`TargetDescriptor`], which is passed on with all its fields.
    #[prost(bytes = "vec", tag = "3")]
    target: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct TargetDescriptor {
    #[prost(string, tag = "2")]
    digest: String,
}

/// The request of Get and Delete.
#[derive(Clone, PartialEq, Message)]
struct ImageNameRequest {
    #[prost(string, tag = "1")]
    name: String,
}

/// The request of Create and Update, and the response of all calls.
#[derive(Clone, PartialEq, Message)]
struct ImageMessage {
    #[prost(message, optional, tag = "1")]
    image: Option<ImageRecord>,
    #[prost(message, optional, tag = "2")]
    update_mask: Option<FieldMask>,
}

#[derive(Clone, PartialEq, Message)]
struct FieldMask {
    #[prost(string, repeated, tag = "1")]
    paths: Vec<String>,
}

/// The names of containerd's images.
#[derive(Clone)]
pub struct ImageNameStore(Channel);

impl ImageNameStore {
    pub fn new(socket: &Path) -> Self {
        Self(grpc::unix(socket.to_owned()))
    }

    /// Replaces the names that the pull of `alias` has created by those that a pull of `full` would have created.
    pub async fn rename(&self, alias: &str, full: &str) -> Result<(), RuntimeError> {
        let image = self.get(alias).await?;
        let TargetDescriptor { digest } = grpc::decode(image.target.clone().into())?;
        let by_digest = |name: &str| format!("{}@{digest}", reference::repository(name));

        for name in [by_digest(full), reference::listed(full)] {
            self.set(ImageRecord {
                name,
                ..image.clone()
            })
            .await?;
        }

        self.remove(by_digest(alias)).await?;
        self.remove(alias.to_owned()).await
    }

    /// Makes a name mean the manifest or index of an encoded descriptor.
    pub async fn point(&self, name: &str, target: Vec<u8>) -> Result<(), RuntimeError> {
        self.set(ImageRecord {
            name: name.to_owned(),
            labels: HashMap::new(),
            target,
        })
        .await
    }

    /// Gives an image another name.
    pub async fn copy(&self, from: &str, to: &str) -> Result<(), RuntimeError> {
        self.point(to, self.get(from).await?.target).await
    }

    /// Removes the aliases that an interrupted agent has left.
    pub async fn remove_aliases(&self, runtime: &dyn ContainerRuntime) -> Result<(), RuntimeError> {
        for image in runtime.images().await? {
            for alias in aliases(&image) {
                self.remove(alias.clone()).await?;
            }
        }

        Ok(())
    }

    /// Returns the image that has just been imported under a name. CRI reports the previous image of this name until it
    /// has handled the event.
    pub async fn current(&self, runtime: &dyn ContainerRuntime, name: &str) -> Result<Image, RuntimeError> {
        let target = self.get(name).await?.target;
        let TargetDescriptor { digest } = grpc::decode(target.into())?;

        for _ in 0..LOOKS_MAX {
            if let Some(image) = runtime.image(name.to_owned()).await? {
                // The id is a name, too, and CRI points it to the manifest that it has seen last.
                let seen = self
                    .get(&image.id)
                    .await
                    .map(|named| named.target)
                    .unwrap_or_default();

                if TargetDescriptor::decode(seen.as_slice()).is_ok_and(|seen| seen.digest == digest) {
                    return Ok(image);
                }
            }

            tokio::time::sleep(LOOK_PAUSE).await;
        }

        reported(runtime, name, |_| true).await
    }

    async fn get(&self, name: &str) -> Result<ImageRecord, RuntimeError> {
        let request = ImageNameRequest {
            name: name.to_owned(),
        };

        Ok(self
            .call("/containerd.services.images.v1.Images/Get", request)
            .await?
            .image
            .unwrap_or_default())
    }

    async fn set(&self, image: ImageRecord) -> Result<(), RuntimeError> {
        let mut request = ImageMessage {
            image: Some(image),
            update_mask: None,
        };

        match self
            .call("/containerd.services.images.v1.Images/Create", request.clone())
            .await
        {
            Err(error) if error.code == Code::AlreadyExists => {
                request.update_mask = Some(FieldMask {
                    paths: vec!["target".to_owned()],
                });

                self.call("/containerd.services.images.v1.Images/Update", request)
                    .await
                    .map(drop)
            }
            created => created.map(drop),
        }
    }

    pub async fn remove(&self, name: String) -> Result<(), RuntimeError> {
        match self
            .call(
                "/containerd.services.images.v1.Images/Delete",
                ImageNameRequest { name },
            )
            .await
        {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    async fn call(&self, method: &'static str, request: impl Message) -> Result<ImageMessage, RuntimeError> {
        let mut request = Request::new(request.encode_to_vec());

        request.metadata_mut().insert(
            "containerd-namespace",
            NAMESPACE.parse().expect("a constant in ASCII"),
        );

        Ok(grpc::decode(
            grpc::unary_request(self.0.clone(), method, request, TIMEOUT).await?,
        )?)
    }
}

/// Waits until CRI reports an image under a name that containerd has got in another way, and `is_current` accepts it.
pub async fn reported(
    runtime: &dyn ContainerRuntime,
    name: &str,
    is_current: impl Fn(&Image) -> bool,
) -> Result<Image, RuntimeError> {
    let looking = async {
        loop {
            if let Some(image) = runtime.image(name.to_owned()).await?.filter(&is_current) {
                return Ok(image);
            }

            tokio::time::sleep(LOOK_PAUSE).await;
        }
    };

    let message = format!("the runtime does not report the image {name}");

    let late = RuntimeError {
        code: Code::DeadlineExceeded,
        message,
    };

    tokio::time::timeout(TIMEOUT, looking).await.unwrap_or(Err(late))
}

pub fn aliases(image: &Image) -> impl Iterator<Item = &String> {
    image
        .repo_tags
        .iter()
        .chain(&image.repo_digests)
        .filter(|name| is_alias(name) && !reference::is_pushed(name))
}
