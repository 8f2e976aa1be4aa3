//! Imports the image archives of a folder when the agent starts, and remembers their images, which are never removed.

mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::names::ImageNameStore;
use crate::runtime::{ContainerRuntime, containerd};
use crate::state::{StateDb, StateRecord};

/// How long an archive may delay the pods of the node.
const IMPORT_MAX: Duration = Duration::from_secs(1800);

/// An archive that has been imported. The key is the name of its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ImportedArchive {
    /// Size of the file, and the time of its last change in seconds and nanoseconds.
    version: (u64, i64, i64),
    /// The ids of its images by name.
    images: BTreeMap<String, String>,
}

impl StateRecord for ImportedArchive {
    const KIND: &'static str = "archive";
}

/// The result of importing the folder.
#[derive(Debug, Default)]
pub struct ImportSummary {
    /// The ids of the images.
    pub ids: BTreeSet<String>,
    /// The files that could not be imported.
    pub failed: Vec<String>,
}

/// The folder with image archives.
#[derive(Clone)]
pub struct ImageArchives {
    folder: Option<PathBuf>,
    socket: PathBuf,
    state: StateDb,
    outcome: Arc<OnceLock<ImportSummary>>,
}

impl ImageArchives {
    pub fn new(folder: Option<PathBuf>, socket: PathBuf, state: StateDb) -> Self {
        Self {
            folder,
            socket,
            state,
            outcome: Arc::default(),
        }
    }

    /// `None` until [`ImageArchives::import`] has ended.
    pub fn outcome(&self) -> Option<&ImportSummary> {
        self.outcome.get()
    }

    /// Imports the files that are new or have changed, and those of which the runtime has lost an image.
    pub async fn import(&self, runtime: &dyn ContainerRuntime) {
        let mut outcome = ImportSummary::default();

        if let Some(folder) = &self.folder
            && let Err(error) = self.import_all(folder, runtime, &mut outcome).await
        {
            tracing::error!(folder = %folder.display(), error, "failed to read the folder of image archives");
            outcome.failed.push(folder.display().to_string());
        }

        // An archive that cannot be read now keeps the images of its last import.
        let records = self.state.all::<ImportedArchive>("").unwrap_or_default();

        outcome.ids.extend(
            records
                .into_iter()
                .flat_map(|(_, record)| record.images.into_values()),
        );

        let _ = self.outcome.set(outcome);
    }

    /// Replaces the import on a node that cannot import. Returns the paths of the files.
    pub fn skip(&self) -> &[String] {
        let paths = self.folder.iter().flat_map(|folder| {
            let names = files(folder).unwrap_or_default().into_iter();
            names.map(move |name| folder.join(name).display().to_string())
        });

        let outcome = self.outcome.get_or_init(|| ImportSummary {
            ids: BTreeSet::new(),
            failed: paths.collect(),
        });

        &outcome.failed
    }

    async fn import_all(
        &self,
        folder: &Path,
        runtime: &dyn ContainerRuntime,
        outcome: &mut ImportSummary,
    ) -> Result<(), String> {
        let files = files(folder).map_err(|error| error.to_string())?;

        for (name, _) in self.state.all::<ImportedArchive>("")? {
            if !files.contains(&name) {
                self.state.put::<ImportedArchive>(&name, None).await?;
            }
        }

        for name in files {
            let path = folder.join(&name);
            let imported = tokio::time::timeout(IMPORT_MAX, self.import_one(&path, &name, runtime)).await;

            if let Err(error) = imported.unwrap_or_else(|_| Err(format!("it took more than {IMPORT_MAX:?}")))
            {
                tracing::error!(file = %path.display(), error, "failed to import an image archive");
                outcome.failed.push(path.display().to_string());
            }
        }

        Ok(())
    }

    async fn import_one(&self, path: &Path, key: &str, runtime: &dyn ContainerRuntime) -> Result<(), String> {
        let file = std::fs::metadata(path).map_err(|error| error.to_string())?;
        let version = (file.len(), file.ctime(), file.ctime_nsec());

        if let Some(known) = self
            .state
            .get::<ImportedArchive>(key)?
            .filter(|known| known.version == version)
            && has_all(runtime, &known.images).await
        {
            return Ok(());
        }

        tracing::info!(file = %path.display(), "importing an image archive");
        let mut images = BTreeMap::new();
        let names = ImageNameStore::new(&self.socket);

        for name in self.send(path).await? {
            let image = names
                .current(runtime, &name)
                .await
                .map_err(|error| format!("{name}: {error}"))?;

            images.insert(name, image.id);
        }

        if images.is_empty() {
            return Err("it contains no image with a name; create it with `docker save NAME`".to_owned());
        }

        tracing::info!(file = %path.display(), images = ?images.keys(), "imported an image archive");

        Ok(self
            .state
            .put(key, Some(&ImportedArchive { version, images }))
            .await?)
    }

    /// Passes an archive to `ctr`, and returns the names of its images.
    async fn send(&self, path: &Path) -> Result<BTreeSet<String>, String> {
        let archive = stream::open(path).map_err(|error| error.to_string())?;
        let (input, mut pipe) = io::pipe().map_err(|error| error.to_string())?;

        let child = containerd::ctr(&self.socket)
            .await
            .args(["images", "import", "-"])
            .stdin(input)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot run ctr: {error}"))?;

        let copying = tasks::spawn_blocking(move || stream::copy(archive, &mut pipe));

        let output = child
            .wait_with_output()
            .await
            .map_err(|error| format!("cannot run ctr: {error}"))?;

        match copying.await.map_err(|error| error.to_string())? {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(format!("cannot read it: {error}")),
            Ok(names) if output.status.success() => Ok(names),
            _ => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }
}

async fn has_all(runtime: &dyn ContainerRuntime, images: &BTreeMap<String, String>) -> bool {
    for (name, id) in images {
        if !matches!(runtime.image(name.clone()).await, Ok(Some(image)) if image.id == *id) {
            return false;
        }
    }

    true
}

/// The names of the files in a folder, without hidden ones. A missing folder has none.
fn files(folder: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };

    let files = entries.iter().filter(|entry| !entry.path().is_dir());
    let names = files.map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names.filter(|name| !name.starts_with('.')).collect())
}
