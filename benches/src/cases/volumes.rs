//! Compares backups of a volume with those of the program restic: the first one, and one after a hundredth has changed.
//!
//! This process plays the server, with a repository in a directory. Its CPU time counts as that of Kontiki.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use volume_data::jobs::{BackupVolume, RepositoryTask, ScratchSpace, SourceVolume, WorkerJob};
use volume_data::server::{RepositoryAccess, serve_worker};
use volume_data::storage::RepositoryStorage;
use volume_data::volume_commands::RepositoryKey;
use volume_data::worker::VolumeWorker;

use crate::BenchArgs;
use crate::table::{ResultTable, rounded};

/// Name, number of files and size of each.
pub(super) const VOLUMES: [(&str, usize, usize); 2] =
    [("backup_2gb", 100, 20 << 20), ("backup_small", 200_000, 2000)];

const PASSWORD: &str = "benchmark";
const FILES_IN_A_DIRECTORY: usize = 200;
/// Files that were written more recently would be copied during the pause.
const COOLING: Duration = Duration::from_millis(2500);

struct Directory(PathBuf);

struct ProcessCost {
    cpu_seconds: f64,
    peak_mb: f64,
}

/// Produces data that compresses to about half of its size.
struct DataGenerator(u64);

pub(super) async fn backups(
    options: &BenchArgs,
    table: &mut ResultTable,
    (name, files, bytes): (&str, usize, usize),
) -> anyhow::Result<()> {
    let files = (files * options.volume_percent / if options.quick { 1000 } else { 100 }).max(1);
    let directory = tempfile::tempdir()?;
    let volume = directory.path().join("volume");
    let theirs = directory.path().join("restic");

    let restic = |verb: &str| {
        let mut command = tokio::process::Command::new("restic");

        command
            .env("RESTIC_PASSWORD", PASSWORD)
            .env("RESTIC_CACHE_DIR", directory.path().join("cache"));

        command
            .args([verb, "--quiet", "--repo"])
            .arg(&theirs)
            .stdout(Stdio::null());

        command
    };

    if restic("init").status().await.is_err() {
        table.skipped(name, "restic is not installed");
        return Ok(());
    }

    let storage = [Arc::new(Directory(directory.path().join("kontiki"))) as _];
    let key = RepositoryKey::derive(PASSWORD, name);

    let init = WorkerJob::Maintain {
        key: key.clone(),
        task: RepositoryTask::Prepare {
            password: PASSWORD.to_owned(),
            suspects: Vec::new(),
        },
    };

    serve_worker(
        VolumeWorker::spawn_program(&options.kontiki, &init).await?,
        &storage,
        RepositoryAccess::Full,
        |_| {},
    )
    .await?;

    let source = SourceVolume {
        files: volume.clone(),
        reflinks: None,
    };

    let scratch = ScratchSpace {
        directory: directory.path().to_owned(),
        bytes_max: 0,
    };

    let job = WorkerJob::Backup {
        volumes: vec![BackupVolume {
            source,
            key,
            tags: Vec::new(),
        }],
        scratch,
        host: name.to_owned(),
    };

    let mut generator = DataGenerator(1);

    for (round, step, bytes) in [("first", 1, bytes), ("next", 100, bytes.min(1 << 20))] {
        generator.write(&volume, (0..files).step_by(step), bytes)?;
        tokio::time::sleep(COOLING).await;
        let worker = VolumeWorker::spawn_program(&options.kontiki, &job).await?;
        let pid = worker.process.id();

        let (outcome, ours) = measure(
            pid,
            serve_worker(worker, &storage, RepositoryAccess::Append, |_| {}),
        )
        .await?;

        let mut child = restic("backup").arg(&volume).spawn()?;
        let (status, peer) = measure(child.id(), child.wait()).await?;
        anyhow::ensure!(status?.success(), "restic failed");

        table.value(
            &format!("{name}_{round}"),
            ours.cpu_seconds / peer.cpu_seconds,
            "x",
        );

        table.note(&format!(
            "CPU time: {} s, restic {} s with {} MB; files: {files}; pause: {} ms",
            rounded(ours.cpu_seconds),
            rounded(peer.cpu_seconds),
            rounded(peer.peak_mb),
            outcome?.pause_ms,
        ));

        table.value(&format!("{name}_{round}_rss"), ours.peak_mb, "MB");
    }

    Ok(())
}

/// The cost of a child process and of this one, until the work is done and the child is gone.
async fn measure<T>(pid: Option<u32>, work: impl Future<Output = T>) -> anyhow::Result<(T, ProcessCost)> {
    const INTERVAL: Duration = Duration::from_millis(50);
    let path = format!("/proc/{}/status", pid.context("the process has ended")?);
    let before = cpu_seconds()?;
    let mut peak_kib = 0.0;

    let watch = async {
        while let Ok(status) = fs::read_to_string(&path) {
            let field = status
                .lines()
                .find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());

            peak_kib = field.and_then(|kib| kib.parse().ok()).unwrap_or(peak_kib);
            tokio::time::sleep(INTERVAL).await;
        }
    };

    let (result, ()) = tokio::join!(work, watch);

    Ok((
        result,
        ProcessCost {
            cpu_seconds: cpu_seconds()? - before,
            peak_mb: peak_kib * 1024.0 / 1e6,
        },
    ))
}

fn cpu_seconds() -> nix::Result<f64> {
    let of = |who| {
        getrusage(who).map(|usage| (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6)
    };

    Ok(of(UsageWho::RUSAGE_SELF)? + of(UsageWho::RUSAGE_CHILDREN)?)
}

impl DataGenerator {
    /// Writes the start of the files with these numbers.
    fn write(&mut self, volume: &Path, numbers: impl Iterator<Item = usize>, bytes: usize) -> io::Result<()> {
        let mut content = vec![0; bytes];

        for number in numbers {
            for word in content.as_chunks_mut::<8>().0 {
                self.0 ^= self.0 << 13;
                self.0 ^= self.0 >> 7;
                self.0 ^= self.0 << 17;

                word.copy_from_slice(
                    &((self.0 & 0x0f0f_0f0f_0f0f_0f0f) | 0x6060_6060_6060_6060).to_le_bytes(),
                );
            }

            let directory = volume.join((number / FILES_IN_A_DIRECTORY).to_string());
            fs::create_dir_all(&directory)?;

            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(directory.join(number.to_string()))?;

            file.write_all_at(&content, 0)?;
        }

        // Otherwise the first of the two programs would pay for writing the files.
        Ok(nix::unistd::syncfs(File::open(volume)?)?)
    }
}

impl RepositoryStorage for Directory {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        fs::create_dir_all(self.0.join(directory))?;

        for entry in fs::read_dir(self.0.join(directory))? {
            let entry = entry?;
            let path = format!("{directory}/{}", entry.file_name().display());

            match entry.metadata()? {
                metadata if metadata.is_dir() => files.extend(self.list(&path)?),
                metadata => files.push((path, metadata.len())),
            }
        }

        Ok(files)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let Some(range) = range else {
            return fs::read(self.0.join(path)).map(Bytes::from);
        };

        let mut content = vec![0; (range.end - range.start) as usize];
        File::open(self.0.join(path))?.read_exact_at(&mut content, range.start)?;
        Ok(content.into())
    }

    fn put(&self, path: &str, content: Bytes) -> io::Result<()> {
        let path = self.0.join(path);
        let directory = path.parent().expect("a file has a directory");
        fs::create_dir_all(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(&content)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        File::open(directory)?.sync_all()
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(path))
    }
}
