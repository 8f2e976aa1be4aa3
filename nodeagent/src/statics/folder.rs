//! Follows the directory with the files of the static pods.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Pods;
use super::manifest;
use crate::model::spec;
use crate::options::PodRules;

/// Time between two looks at the directory. A look reads the names and times of the files; their content is read after a
/// change.
const PERIOD: Duration = Duration::from_secs(1);
/// Largest file in bytes; upstream's limit.
const SIZE_MAX: u64 = 10 << 20;

/// Sends the pods of the directory until `shutdown`.
pub async fn follow(
    path: PathBuf,
    node: String,
    rules: PodRules,
    pods: watch::Sender<Option<Pods>>,
    shutdown: CancellationToken,
) {
    let mut folder = ManifestFolder {
        path,
        node,
        rules,
        files: BTreeMap::new(),
    };

    loop {
        let work = tasks::spawn_blocking(move || {
            let read = ::controller_runtime::panics::contain("static-pods", "", || folder.read());

            (
                read.unwrap_or_else(|| Err(std::io::Error::other("the decoder panicked"))),
                folder,
            )
        });

        let Ok((read, same)) = work.await else { return };
        folder = same;

        match read {
            Ok(()) => drop(pods.send_if_modified(|known| {
                let now = Some(folder.pods());
                let changed = *known != now;
                *known = now;
                changed
            })),
            // The pods remain until the directory can be read.
            Err(error) => {
                tracing::warn!(path = %folder.path.display(), %error, "cannot read the static pods");
            }
        }

        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(PERIOD) => {}
        }
    }
}

/// Differs after each change of a file.
type ManifestStamp = (u64, u64, i64, i64);

struct ManifestFile {
    stamp: ManifestStamp,
    pod: Option<Arc<Pod>>,
}

struct ManifestFolder {
    path: PathBuf,
    node: String,
    rules: PodRules,
    files: BTreeMap<PathBuf, ManifestFile>,
}

impl ManifestFolder {
    /// Reads the files that have changed.
    fn read(&mut self) -> io::Result<()> {
        let mut found = BTreeMap::new();

        for path in paths(&self.path)? {
            let metadata = match std::fs::metadata(&path) {
                Ok(metadata) if metadata.is_file() => metadata,
                _ => continue,
            };

            let stamp = (
                metadata.ino(),
                metadata.len(),
                metadata.mtime(),
                metadata.mtime_nsec(),
            );

            let known = self.files.remove(&path);

            let file = match known {
                Some(known) if known.stamp == stamp => known,
                known => ManifestFile {
                    stamp,
                    pod: self.parse(&path, &metadata, known.and_then(|known| known.pod)),
                },
            };

            found.insert(path, file);
        }

        self.files = found;
        Ok(())
    }

    /// Reads one file. If it is invalid, the pod of its last valid content continues to run.
    fn parse(&self, path: &Path, metadata: &std::fs::Metadata, last: Option<Arc<Pod>>) -> Option<Arc<Pod>> {
        let text = if metadata.len() <= SIZE_MAX {
            text_file::read_to_string(path).map_err(|error| error.to_string())
        } else {
            Err("it is larger than 10 MiB".to_owned())
        };

        let read =
            |text: String| manifest::read(self.rules, text.as_bytes(), path, &self.node, Timestamp::now());

        match text.and_then(read) {
            Ok(manifest) => {
                for problem in manifest.ignored {
                    tracing::warn!(path = %path.display(), problem, "the file of a static pod has a part without effect");
                }

                Some(Arc::new(manifest.pod))
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), error, keeps = last.is_some(), "cannot use the file of a static pod");
                last
            }
        }
    }

    /// The pods by uid. Of two files with the same pod, the last one counts.
    fn pods(&self) -> Pods {
        let mut named = BTreeMap::new();

        for pod in self.files.values().filter_map(|file| file.pod.clone()) {
            named.insert(
                (spec::namespace(&pod).to_owned(), spec::name(&pod).to_owned()),
                pod,
            );
        }

        named
            .into_values()
            .map(|pod| (spec::uid(&pod).to_owned(), pod))
            .collect()
    }
}

/// Returns the files of a directory, or the path itself if it is a file. A missing directory has no files.
fn paths(path: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(vec![path.to_owned()]),
        Err(error) => return Err(error),
    };

    let mut paths = Vec::new();

    for entry in entries {
        let entry = entry?;

        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }

    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, image: &str) -> String {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {{containers: [{{name: c, image: {image}}}]}}\n"
        )
    }

    #[test]
    fn pods_follow_their_files() {
        let dir = tempfile::tempdir().expect("a directory");

        let mut folder = ManifestFolder {
            path: dir.path().join("pods"),
            node: "n".into(),
            rules: manifest::API_RULES,
            files: BTreeMap::new(),
        };

        let mut images = |expected: &[(&str, &str)]| {
            folder.read().expect("readable");
            let pods = folder.pods();

            let mut found: Vec<(String, String)> = pods
                .values()
                .map(|pod| {
                    (
                        spec::name(pod).to_owned(),
                        spec::main_containers(pod)[0].image.clone().unwrap_or_default(),
                    )
                })
                .collect();

            found.sort();

            let expected: Vec<(String, String)> = expected
                .iter()
                .map(|(name, image)| ((*name).to_owned(), (*image).to_owned()))
                .collect();

            assert_eq!(found, expected);
        };

        let write = |name: &str, text: &str| {
            std::fs::write(dir.path().join("pods").join(name), text).expect("written");
        };

        images(&[]);
        std::fs::create_dir_all(dir.path().join("pods/sub")).expect("created");
        write("a.yaml", &pod("a", "box:1"));
        write(".a.yaml.swp", &pod("hidden", "box:1"));
        images(&[("a-n", "box:1")]);
        write("a.yaml", &pod("a", "box:22"));
        images(&[("a-n", "box:22")]);

        // An invalid change does not end a running pod.
        write("a.yaml", "kind: [");
        images(&[("a-n", "box:22")]);
        write("b.yaml", &pod("a", "box:333"));
        images(&[("a-n", "box:333")]);
        std::fs::remove_file(dir.path().join("pods/a.yaml")).expect("removed");
        std::fs::remove_file(dir.path().join("pods/b.yaml")).expect("removed");
        images(&[]);
    }
}
