//! The pause image: the container that holds the namespaces of a pod. The agent carries it, so that a node runs pods
//! without a registry. It is imported under the name that the container runtime is configured with, if the runtime does
//! not have an image of that name.

mod archive;
pub mod probe;
mod program;

use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::runtime::{ContainerRuntime, RuntimeError};
use crate::state::{StateDb, StateRecord};

/// How long the import may take before the node runs pods without it.
const IMPORT_MAX: Duration = Duration::from_secs(60);

/// The ids of the images of version 0.4.0 for amd64 and arm64, which kept no [`ImportedImage`]. Their program confines itself.
/// That of earlier versions does not.
const UNRECORDED_IDS: [&str; 2] = [
    "sha256:fea3b82a65fcd03652f34f53a243db84b725109c9f630efa596ca76b62f4c955",
    "sha256:d2c5e97122a99c7eb3d0d9eb4cb0380ddaad271f9cf214ad2143f297c050ca3e",
];

/// The id of the image that this agent carries.
static CURRENT_ID: LazyLock<Option<String>> = LazyLock::new(|| program::executable().map(archive::id));

/// Says that an agent on this node has imported the image whose id is the key. The image stays after an upgrade, and the new
/// agent cannot compute that id, because the bytes of the program depend on the compiler and the linker.
#[derive(PartialEq, Serialize, Deserialize)]
struct ImportedImage;

impl StateRecord for ImportedImage {
    const KIND: &'static str = "pause-image";
}

/// Imports the image if it is missing. If that fails, the runtime pulls the image for the first pod.
pub async fn ensure(runtime: &dyn ContainerRuntime, state: &StateDb) {
    match tokio::time::timeout(IMPORT_MAX, import(runtime)).await {
        Ok(Ok(Some(image))) => {
            tracing::info!(image, "imported the pause image");
            record_import(state).await;
        }
        Ok(Ok(None)) => {}
        Err(_) => tracing::warn!("importing the pause image takes too long, the runtime will pull it"),
        Ok(Err(error)) if error.code == tonic::Code::Unimplemented => {
            tracing::info!(
                why = error.message.as_str(),
                "the runtime will pull its pause image"
            )
        }
        Ok(Err(error)) => {
            tracing::warn!(%error, "failed to import the pause image, the runtime will pull it")
        }
    }
}

/// Whether the next sandbox is known to run a version of this program that confines itself. Another image can get the name at
/// any time. After a wrong `false`, the sandbox gets the default seccomp profile, which only slows its start.
pub async fn is_built_in(runtime: &dyn ContainerRuntime, state: &StateDb) -> bool {
    let Ok(Some(name)) = runtime.pause_image().await else {
        return false;
    };

    let Ok(Some(image)) = runtime.image(name).await else {
        return false;
    };

    is_known_id(state, &image.id)
}

fn is_known_id(state: &StateDb, id: &str) -> bool {
    CURRENT_ID.as_deref() == Some(id)
        || UNRECORDED_IDS.contains(&id)
        || matches!(state.get::<ImportedImage>(id), Ok(Some(_)))
}

async fn record_import(state: &StateDb) {
    let Some(id) = CURRENT_ID.as_deref() else {
        return;
    };

    if let Err(error) = state.update::<ImportedImage>(id, |_| Some(ImportedImage)).await {
        tracing::warn!(%error, "failed to record the id of the pause image");
    }
}

/// Returns the name of the image if it was missing.
async fn import(runtime: &dyn ContainerRuntime) -> Result<Option<String>, RuntimeError> {
    let Some(name) = runtime.pause_image().await? else {
        return Ok(None);
    };

    if runtime.image(name.clone()).await?.is_some() {
        return Ok(None);
    }

    let Some(program) = program::executable() else {
        return Ok(None);
    };

    runtime.import(archive::image(&name, program)).await?;
    Ok(Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[tokio::test]
    async fn the_image_is_imported_once() {
        let runtime = FakeRuntime::default();

        assert_eq!(
            import(&runtime).await.expect("an import").as_deref(),
            Some("pause:fake")
        );

        assert_eq!(runtime.take_calls(), ["import pause:fake"]);
        assert_eq!(import(&runtime).await.expect("a lookup"), None);
        assert!(runtime.take_calls().is_empty());
    }

    #[tokio::test]
    async fn the_image_of_an_earlier_build_is_known_by_its_record() {
        let dir = tempfile::tempdir().expect("a directory");
        let state = StateDb::open(dir.path()).await;
        let current = CURRENT_ID.as_deref().expect("a program");

        ensure(&FakeRuntime::default(), &state).await;

        assert!(matches!(state.get::<ImportedImage>(current), Ok(Some(_))));
        assert!(is_known_id(&state, UNRECORDED_IDS[0]));
        assert!(!is_known_id(&state, "sha256:earlier"));

        let recorded = state.update::<ImportedImage>("sha256:earlier", |_| Some(ImportedImage));
        recorded.await.expect("a record");

        assert!(is_known_id(&state, "sha256:earlier"));
    }
}
