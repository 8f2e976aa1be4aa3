//! Limits the disk usage of logs: the agent renames a large file, and the runtime opens a new one.
//!
//! Upstream: `pkg/kubelet/logs`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use tokio_util::sync::CancellationToken;

use crate::KubeletConfiguration;
use crate::pod_table::PodTable;
use crate::runtime::ContainerRuntime;

/// Time between two checks of the sizes.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// Rotates the logs of running containers until `shutdown`.
pub async fn run(
    runtime: &dyn ContainerRuntime,
    settings: &KubeletConfiguration,
    pods: PodTable,
    shutdown: CancellationToken,
) {
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }

        for (id, path) in pods.running_logs() {
            check(runtime, settings, id, &path).await;
        }
    }
}

async fn check(runtime: &dyn ContainerRuntime, settings: &KubeletConfiguration, id: String, path: &Path) {
    let size = std::fs::metadata(path).map(|metadata| metadata.len());

    // The runtime would fill the disk through a file that was deleted, and no log could be read.
    if size
        .as_ref()
        .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        && path.is_absolute()
    {
        if let Err(error) = runtime.reopen_log(id).await {
            tracing::debug!(%error, log = %path.display(), "failed to replace a deleted log");
        }
    } else if size.is_ok_and(|size| size > settings.container_log_max_size.0)
        && let Err(error) = rotate(runtime, id, path, Timestamp::now())
            .await
            .and_then(|()| remove_oldest(path, settings.container_log_max_files))
    {
        tracing::warn!(%error, log = %path.display(), "failed to rotate log");
    }
}

async fn rotate(runtime: &dyn ContainerRuntime, id: String, path: &Path, now: Timestamp) -> io::Result<()> {
    let aside = aside(path, now);
    std::fs::rename(path, &aside)?;

    if let Err(error) = runtime.reopen_log(id).await {
        // The runtime still writes to the old file, so the file keeps its name.
        std::fs::rename(&aside, path)?;
        return Err(io::Error::other(error));
    }

    Ok(())
}

/// Returns the name of the rotated file: `0.log` becomes `0.log.20260701-100000`.
fn aside(path: &Path, now: Timestamp) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(now.strftime(".%Y%m%d-%H%M%S").to_string());
    PathBuf::from(name)
}

/// `files_max` includes the current file.
fn remove_oldest(path: &Path, files_max: usize) -> io::Result<()> {
    let Some(dir) = path.parent() else {
        return Ok(());
    };

    let Some(name) = path.file_name() else {
        return Ok(());
    };

    let prefix = format!("{}.", name.to_string_lossy());

    let mut old: Vec<PathBuf> = std::fs::read_dir(dir)?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();

    // The names contain the time, so that they sort by age.
    old.sort();
    let surplus = old.len().saturating_sub(files_max - 1);
    old.into_iter().take(surplus).try_for_each(std::fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_files_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");

        for hour in 0..7 {
            std::fs::write(
                aside(
                    &path,
                    Timestamp::UNIX_EPOCH + jiff::SignedDuration::from_hours(hour),
                ),
                "",
            )
            .expect("written");
        }

        std::fs::write(dir.path().join("1.log"), "").expect("written");
        remove_oldest(&path, 5).expect("removed");

        let mut names: Vec<String> = std::fs::read_dir(dir.path())
            .expect("readable")
            .map(|entry| {
                entry
                    .expect("an entry")
                    .file_name()
                    .to_string_lossy()
                    .into_owned()
            })
            .collect();

        names.sort();

        assert_eq!(
            names,
            [
                "0.log.19700101-030000",
                "0.log.19700101-040000",
                "0.log.19700101-050000",
                "0.log.19700101-060000",
                "1.log"
            ]
        );
    }

    #[tokio::test]
    async fn a_deleted_log_is_opened_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let runtime = crate::runtime::fake::FakeRuntime::default();
        std::fs::write(dir.path().join("present"), "").expect("written");

        for name in ["present", "deleted"] {
            check(
                &runtime,
                &KubeletConfiguration::default(),
                name.into(),
                &dir.path().join(name),
            )
            .await;
        }

        assert_eq!(runtime.take_calls(), ["reopen deleted"]);
    }
}
