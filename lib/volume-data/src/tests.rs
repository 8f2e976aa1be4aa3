//! Runs workers in threads, between a server and an application that are parts of the test.

mod backups;
mod clones;
mod confinement;
mod repairs;
mod repositories;
mod transfers;
mod trees;

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use api_objects::ids::SnapshotId;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use self::trees::{Description, describe};
use crate::frames::VolumeFrame;
use crate::instant::PassThresholds;
use crate::jobs::{
    BackupVolume, DataSubset, PAUSE_MAX, RepositoryTask, ScratchSpace, SourceVolume, WorkerJob,
};
use crate::server::{self, RepositoryAccess, SessionError};
use crate::storage::RepositoryStorage;
use crate::volume_commands::{ControlMessage, RepositoryKey, VolumeCommandOutcome};
use crate::worker::VolumeWorker;

const PASSWORD: &str = "correct horse";

/// One live pass, and a margin of some ticks of the kernel's clock.
const TUNING: PassThresholds = PassThresholds {
    margin: Duration::from_millis(25),
    quick_pass: Duration::from_hours(1),
    repeat_bytes: 1,
    pause_max: PAUSE_MAX,
};

/// As many live passes as possible.
const REPEATING: PassThresholds = PassThresholds {
    quick_pass: Duration::ZERO,
    ..TUNING
};

type Files = std::collections::BTreeMap<String, Bytes>;
type Hook = Box<dyn FnMut(&str, &str) -> io::Result<()> + Send>;

/// A repository in memory. Its hook gets the operation and the path of each call, and can fail it.
#[derive(Default)]
struct Memory {
    files: Mutex<Files>,
    hook: Mutex<Option<Hook>>,
}

/// A volume, a repository for it, and room for copies.
struct Site {
    directory: tempfile::TempDir,
    files: PathBuf,
    repository: Arc<Memory>,
}

impl Memory {
    fn with(files: Files) -> Arc<Self> {
        Arc::new(Self {
            files: Mutex::new(files),
            ..Self::default()
        })
    }

    fn files(&self) -> Files {
        self.files.lock().unwrap().clone()
    }

    fn count(&self, directory: &str) -> usize {
        self.files()
            .keys()
            .filter(|path| path.starts_with(directory))
            .count()
    }

    fn bytes(&self) -> usize {
        self.files().values().map(Bytes::len).sum()
    }

    fn on_call(&self, hook: impl FnMut(&str, &str) -> io::Result<()> + Send + 'static) {
        *self.hook.lock().unwrap() = Some(Box::new(hook));
    }

    fn call(&self, operation: &str, path: &str) -> io::Result<()> {
        self.hook
            .lock()
            .unwrap()
            .as_mut()
            .map_or(Ok(()), |hook| hook(operation, path))
    }
}

impl RepositoryStorage for Memory {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.call("list", directory)?;

        let files = self
            .files()
            .into_iter()
            .filter(|(path, _)| path.starts_with(directory));

        Ok(files
            .map(|(path, content)| (path, content.len() as u64))
            .collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.call("read", path)?;

        let content = self
            .files
            .lock()
            .unwrap()
            .get(path)
            .cloned()
            .ok_or(io::ErrorKind::NotFound)?;

        let bounded = |offset: u64| content.len().min(offset as usize);

        Ok(range.map_or(content.clone(), |range| {
            content.slice(bounded(range.start)..bounded(range.end))
        }))
    }

    fn put(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.call("put", path)?;
        self.files.lock().unwrap().insert(path.to_owned(), content);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.call("remove", path)?;
        self.files.lock().unwrap().remove(path);
        Ok(())
    }
}

impl Site {
    fn new() -> Self {
        // The key file takes half a second.
        static EMPTY: LazyLock<Files> = LazyLock::new(|| {
            let repository = Memory::with(Files::new());

            maintain(
                &repository,
                RepositoryTask::Prepare {
                    password: PASSWORD.to_owned(),
                    suspects: Vec::new(),
                },
            )
            .unwrap();

            repository.files()
        });

        let directory = tempfile::tempdir().unwrap();
        let files = directory.path().join("volume");
        fs::create_dir(&files).unwrap();

        Self {
            directory,
            files,
            repository: Memory::with(EMPTY.clone()),
        }
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.files.join(path).parent().unwrap()).unwrap();
        fs::write(self.files.join(path), content).unwrap();
    }

    fn empty_directory(&self) -> PathBuf {
        tempfile::tempdir_in(&self.directory).unwrap().keep()
    }

    fn scratch(&self) -> ScratchSpace {
        ScratchSpace {
            directory: self.directory.path().to_owned(),
            bytes_max: 1 << 30,
        }
    }

    fn source(&self) -> SourceVolume {
        SourceVolume {
            files: self.files.clone(),
            reflinks: self.files.parent().map(Path::to_owned),
        }
    }

    fn job(&self) -> WorkerJob {
        backup_job(&[self], self.scratch())
    }

    /// Backs up a volume that is not being written, and returns the snapshot with what it must show.
    fn back_up(&self) -> (SnapshotId, Description) {
        cool_down();
        let outcome = command(&self.job(), TUNING, &[&self.repository], |_| {}).unwrap();
        (outcome.snapshots[0].id.clone(), describe(&self.files))
    }

    fn restore(&self, snapshot: &str) -> Result<Description, SessionError> {
        let files = self.empty_directory();

        let job = WorkerJob::Restore {
            files: files.clone(),
            key: key(),
            snapshot: SnapshotId::new(snapshot),
        };

        command(&job, TUNING, &[&self.repository], |_| {}).map(|_| describe(&files))
    }

    /// Runs the program restic on a copy of the repository. Returns false if it is not installed.
    ///
    /// Only the stage `nodes` installs it, so each test that calls this needs an entry there, in tests/runner/stages.py.
    fn restic(&self, arguments: &[&str]) -> bool {
        let copy = self.empty_directory();

        for (path, content) in self.repository.files() {
            fs::create_dir_all(copy.join(&path).parent().unwrap()).unwrap();
            fs::write(copy.join(path), content).unwrap();
        }

        let mut restic = Command::new("restic");

        restic
            .env("RESTIC_PASSWORD", PASSWORD)
            .args(["--no-cache", "--no-lock", "--repo"])
            .arg(copy)
            .args(arguments);

        let Ok(output) = restic.output() else {
            skipped::report!("restic is not installed");
            return false;
        };

        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();

        assert!(
            output.status.success() && !said.contains("ignoring error"),
            "{said}"
        );

        true
    }
}

fn key() -> RepositoryKey {
    RepositoryKey::derive(PASSWORD, "pvc-a")
}

/// Lets the files that were just written cease to be hot.
fn cool_down() {
    std::thread::sleep(2 * TUNING.margin);
}

fn backup_job(sites: &[&Site], scratch: ScratchSpace) -> WorkerJob {
    let volume = |site: &&Site| BackupVolume {
        source: site.source(),
        key: key(),
        tags: vec!["claim=a".to_owned()],
    };

    WorkerJob::Backup {
        volumes: sites.iter().map(volume).collect(),
        scratch,
        host: "node".to_owned(),
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

fn storages(repositories: &[&Arc<Memory>]) -> Vec<Arc<dyn RepositoryStorage>> {
    repositories
        .iter()
        .map(|memory| Arc::clone(memory) as Arc<dyn RepositoryStorage>)
        .collect()
}

fn maintain(repository: &Arc<Memory>, task: RepositoryTask) -> Result<VolumeCommandOutcome, SessionError> {
    block_on(async {
        let worker = VolumeWorker::in_process(&WorkerJob::Maintain { key: key(), task })
            .await
            .unwrap();

        server::serve_worker(worker, &storages(&[repository]), RepositoryAccess::Full, |_| {}).await
    })
}

/// Plays a node. The callback gets each message of the worker before the node acts on it.
fn command(
    job: &WorkerJob,
    tuning: PassThresholds,
    repositories: &[&Arc<Memory>],
    on: impl FnMut(&ControlMessage),
) -> Result<VolumeCommandOutcome, SessionError> {
    command_with(job, tuning, &storages(repositories), on)
}

fn command_with(
    job: &WorkerJob,
    tuning: PassThresholds,
    storages: &[Arc<dyn RepositoryStorage>],
    on: impl FnMut(&ControlMessage),
) -> Result<VolumeCommandOutcome, SessionError> {
    let rights = if matches!(job, WorkerJob::Backup { .. }) {
        RepositoryAccess::Append
    } else {
        RepositoryAccess::Read
    };

    block_on(async {
        let (server_end, node_end) = tokio::io::duplex(1 << 20);
        let worker = VolumeWorker::tuned(job, tuning).await.unwrap();

        tokio::join!(
            server::serve(server_end, storages, rights, |_| {}),
            relay(worker, node_end, on)
        )
        .0
    })
}

async fn relay(
    worker: VolumeWorker,
    stream: impl AsyncRead + AsyncWrite,
    mut on: impl FnMut(&ControlMessage),
) {
    let VolumeWorker {
        input, mut output, ..
    } = worker;

    let (mut from, mut to) = tokio::io::split(stream);
    let input = tokio::sync::Mutex::new(input);

    let down = async {
        while let Ok(Some(frame)) = VolumeFrame::read(&mut from).await {
            let _ = frame.write(&mut *input.lock().await).await;
        }
    };

    let up = async {
        while let Ok(Some(frame)) = VolumeFrame::read(&mut output).await {
            if let VolumeFrame::Control(message) = &frame {
                on(message);
            }

            let _ = match frame {
                VolumeFrame::Control(ControlMessage::Hold) => {
                    VolumeFrame::Control(ControlMessage::Held)
                        .write(&mut *input.lock().await)
                        .await
                }
                frame => frame.write(&mut to).await,
            };
        }
    };

    tokio::select! { () = down => {}, () = up => {} }
}

/// The seeds of the random tests.
fn seeds() -> Range<u64> {
    0..if std::env::var_os("KONTIKI_FULL").is_some_and(|value| !value.is_empty()) {
        100
    } else {
        4
    }
}
