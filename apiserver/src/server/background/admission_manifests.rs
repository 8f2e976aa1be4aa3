//! Reads the folders with webhooks and admission policies again, so that a change needs no restart.

use crate::config_files::ManifestFolder;
use crate::state::ApiServerState;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let folders: Vec<_> = server.config.admission_manifests.folders().cloned().collect();
    let following = futures::future::join_all(folders.into_iter().map(follow));
    server.stopping.run_until_cancelled(following).await;
}

async fn follow(folder: Arc<ManifestFolder>) {
    let path = folder.path().display().to_string();
    let mut logged_error = None;

    loop {
        tokio::time::sleep(INTERVAL).await;
        let reloaded = folder.clone();

        match tasks::spawn_blocking(move || reloaded.reload()).await {
            Ok(Ok(has_changed)) => {
                logged_error = None;

                if has_changed {
                    tracing::info!(path, "loaded changed admission manifests");
                }
            }
            Ok(Err(error)) => {
                let why = match error.source() {
                    Some(source) => format!("{error}: {source}"),
                    None => error.to_string(),
                };

                if logged_error.as_ref() != Some(&why) {
                    tracing::error!(
                        path,
                        why,
                        "cannot load admission manifests, keeping the previous ones"
                    );
                    logged_error = Some(why);
                }
            }
            Err(error) => tracing::error!(path, %error, "cannot load admission manifests, retrying"),
        }
    }
}
