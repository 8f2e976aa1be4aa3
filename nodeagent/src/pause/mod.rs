//! The pause image: the container that holds the namespaces of a pod. The agent carries it, so that a node runs pods
//! without a registry. It is imported under the name that the container runtime is configured with, if the runtime does
//! not have an image of that name.

mod archive;
pub mod probe;
mod program;

use std::sync::LazyLock;
use std::time::Duration;

use crate::runtime::{ContainerRuntime, RuntimeError};

/// How long the import may take before the node runs pods without it.
const IMPORT_MAX: Duration = Duration::from_secs(60);

/// Imports the image if it is missing. If that fails, the runtime pulls the image for the first pod.
pub async fn ensure(runtime: &dyn ContainerRuntime) {
    match tokio::time::timeout(IMPORT_MAX, import(runtime)).await {
        Ok(Ok(Some(image))) => tracing::info!(image, "imported the pause image"),
        Ok(Ok(None)) => {}
        Err(_) => tracing::warn!("importing the pause image takes too long, the runtime will pull it"),
        Ok(Err(error)) => {
            tracing::warn!(%error, "failed to import the pause image, the runtime will pull it")
        }
    }
}

/// Whether the next sandbox is known to run this program, which confines itself. Another image can get the name at any time.
pub async fn is_built_in(runtime: &dyn ContainerRuntime) -> bool {
    static ID: LazyLock<Option<String>> =
        LazyLock::new(|| program::for_machine(std::env::consts::ARCH).map(|program| archive::id(&program)));

    let Ok(Some(name)) = runtime.pause_image().await else {
        return false;
    };

    runtime
        .image(name)
        .await
        .ok()
        .flatten()
        .is_some_and(|image| Some(image.id) == *ID)
}

/// Returns the name of the image if it was missing.
async fn import(runtime: &dyn ContainerRuntime) -> Result<Option<String>, RuntimeError> {
    let Some(name) = runtime.pause_image().await? else {
        return Ok(None);
    };

    if runtime.image(name.clone()).await?.is_some() {
        return Ok(None);
    }

    let Some(program) = program::for_machine(std::env::consts::ARCH) else {
        return Ok(None);
    };

    runtime.import(archive::image(&name, &program)).await?;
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
}
