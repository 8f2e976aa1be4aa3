//! Deletes the data of volumes that the built-in provisioner no longer needs.
//!
//! The controller names them in an annotation of the Node object. The agent deletes their directories and removes the
//! names, which tells the controller that it can delete the volumes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ::runtime::{Event, PatchKind, Resource, Source, Watch, failure};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::shared::Shared;

/// Annotation with the names of the volumes, separated by commas.
const UNUSED: &str = "kontiki.local/unused-volumes";
/// Directory of the provisioned volumes.
const DIRECTORY: &str = "/var/lib/kontiki/volumes";
/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(5);

/// Follows the annotation until `shutdown`.
pub async fn run(shared: Arc<Shared>, shutdown: CancellationToken) {
    let own = format!("metadata.name={}", shared.options.node_name);
    let source = Source::all(&Resource::of::<Node>()).fields(&own);
    let mut nodes = Watch::<Node>::new(shared.objects.client().clone(), source);
    loop {
        let event = tokio::select! {
            () = shutdown.cancelled() => return,
            event = nodes.next() => event,
        };
        let node = match event {
            Event::Listed(nodes) => nodes.into_iter().next(),
            Event::Applied(node) => Some(node),
            Event::Deleted(_) => None,
        };
        let Some(node) = node else { continue };
        while let Err(error) = reclaim(&shared, &node).await {
            tracing::warn!(%error, "failed to delete the data of unused volumes, retrying");
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(RETRY) => {}
            }
        }
    }
}

async fn reclaim(shared: &Shared, node: &Node) -> std::io::Result<()> {
    let names = node.metadata.annotations.as_ref().and_then(|all| all.get(UNUSED));
    let Some(names) = names.filter(|names| !names.is_empty()) else { return Ok(()) };
    for directory in names.split(',').filter_map(|name| directory(Path::new(DIRECTORY), name)) {
        remove(directory).await?;
    }
    let version = node.metadata.resource_version.as_deref();
    let patch = json!({ "metadata": { "resourceVersion": version, "annotations": { UNUSED: null } } });
    let place = ("", shared.options.node_name.as_str(), "");
    match shared.objects.client().patch(&Resource::of::<Node>(), place, PatchKind::Merge, &patch).await {
        // The watch delivers the newer object.
        Err(error) if failure::is_conflict(&error) => Ok(()),
        result => result.map(drop).map_err(std::io::Error::other),
    }
}

async fn remove(directory: PathBuf) -> std::io::Result<()> {
    tokio::task::spawn_blocking(move || crate::tree::remove(&directory)).await?
}

/// The directory of a volume. `None` if the name is not that of one volume, so that nothing else is ever deleted.
fn directory(parent: &Path, name: &str) -> Option<PathBuf> {
    let is_plain = name.starts_with("pvc-")
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    is_plain.then(|| parent.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_of_volumes_are_deleted() {
        let parent = Path::new("/v");
        assert_eq!(directory(parent, "pvc-1a"), Some(PathBuf::from("/v/pvc-1a")));
        for name in ["", "..", "pvc-../x", "pvc-a/b", "other"] {
            assert_eq!(directory(parent, name), None, "{name}");
        }
    }
}
