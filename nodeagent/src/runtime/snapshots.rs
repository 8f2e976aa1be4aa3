//! Read-only snapshots of images through containerd's own API, for image volumes.
//!
//! CRI mounts images itself since containerd 2.1 only. A snapshot works with every version, and containerd keeps the
//! layers of the image as long as it exists.

use std::collections::HashMap;
use std::time::Duration;

use prost::Message;
use proto::containerd::{
    FileSystem, Ignored, MountsResponse, PluginsRequest, PluginsResponse, SnapshotRequest, ViewRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::RuntimeError;
use super::containerd::NAMESPACE;
use crate::grpc;

const TIMEOUT: Duration = Duration::from_secs(60);
/// containerd's garbage collection keeps snapshots with this label, and everything that they need.
const KEEP: &str = "containerd.io/gc.root";

/// Returns the name of an image's files from the verbose status; `None` if the runtime is not containerd.
pub fn chain(info: &HashMap<String, String>) -> Option<String> {
    let info: json_tree::Value = serde_json::from_str(info.get("info")?).ok()?;

    info["chainID"]
        .as_str()
        .filter(|chain| !chain.is_empty())
        .map(str::to_owned)
}

/// Creates a snapshot of an image, or continues to use the one with this key. Returns how to mount it; `None` if the
/// runtime has no snapshots.
pub async fn view(
    channel: &Channel,
    chain: &str,
    key: &str,
) -> Result<Option<Vec<FileSystem>>, RuntimeError> {
    let Some(snapshotters) = snapshotters(channel).await? else {
        return Ok(None);
    };

    for snapshotter in snapshotters {
        let request = |key: &str| SnapshotRequest {
            snapshotter: snapshotter.clone(),
            key: key.to_owned(),
        };

        let stat = "/containerd.services.snapshots.v1.Snapshots/Stat";

        match call::<Ignored>(channel, stat, request(chain)).await {
            Ok(_) => {}
            Err(error) if error.is_not_found() => continue,
            Err(error) => return Err(error),
        }

        let view = ViewRequest {
            snapshotter: snapshotter.clone(),
            key: key.to_owned(),
            parent: chain.to_owned(),
            labels: HashMap::from([(KEEP.to_owned(), jiff::Timestamp::now().to_string())]),
        };

        let made = call(channel, "/containerd.services.snapshots.v1.Snapshots/View", view).await;

        let answer: MountsResponse = match made {
            Err(error) if error.code == Code::AlreadyExists => {
                call(
                    channel,
                    "/containerd.services.snapshots.v1.Snapshots/Mounts",
                    request(key),
                )
                .await?
            }
            made => made?,
        };

        return Ok(Some(answer.mounts));
    }

    let message = "the image has not been unpacked on this node".to_owned();

    Err(RuntimeError {
        code: Code::NotFound,
        message,
    })
}

/// Removes the snapshot with this key, if there is one.
pub async fn remove(channel: &Channel, key: &str) -> Result<(), RuntimeError> {
    for snapshotter in snapshotters(channel).await?.unwrap_or_default() {
        let request = SnapshotRequest {
            snapshotter,
            key: key.to_owned(),
        };

        let method = "/containerd.services.snapshots.v1.Snapshots/Remove";

        match call::<Ignored>(channel, method, request).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }

    Ok(())
}

/// Returns the names of the snapshotters, one of which has the images. `None` if the runtime is not containerd.
async fn snapshotters(channel: &Channel) -> Result<Option<Vec<String>>, RuntimeError> {
    let filters = vec!["type==io.containerd.snapshotter.v1".to_owned()];
    let method = "/containerd.services.introspection.v1.Introspection/Plugins";

    match call::<PluginsResponse>(channel, method, PluginsRequest { filters }).await {
        Ok(answer) => {
            let started = answer
                .plugins
                .into_iter()
                .filter(|plugin| plugin.init_err.is_none());

            Ok(Some(started.map(|plugin| plugin.id).collect()))
        }
        Err(error) if error.code == Code::Unimplemented => Ok(None),
        Err(error) => Err(error),
    }
}

async fn call<A: Message + Default>(
    channel: &Channel,
    method: &'static str,
    request: impl Message,
) -> Result<A, RuntimeError> {
    let mut request = Request::new(request.encode_to_vec());

    request.metadata_mut().insert(
        "containerd-namespace",
        NAMESPACE.parse().expect("a constant in ASCII"),
    );

    Ok(grpc::decode(
        grpc::unary_request(channel.clone(), method, request, TIMEOUT).await?,
    )?)
}
