//! The process that executes one job, so that its memory, its priority and its crashes are apart from those of a server or node.
//!
//! The job arrives on standard input, because it has keys. Frames follow in both directions.

pub(crate) mod limits;

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::panic::AssertUnwindSafe;
use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe;

use crate::failure::{Result, WorkerError};
use crate::instant::PassThresholds;
use crate::jobs::{RepositoryTask, WorkerJob};
use crate::link::WorkerPipes;
use crate::volume_commands::{ControlMessage, VolumeCommandOutcome};
use crate::{frames, priority, repository, transfer};

/// The argument that makes the program a [`VolumeWorker`].
pub const COMMAND: &str = "volume-worker";

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The longest jobs list the snapshots to forget, with 67 bytes each.
const JOB_BYTES_MAX: u32 = 16 << 20;

/// The process that executes one job, with the pipes to it.
#[derive(Debug)]
pub struct VolumeWorker {
    /// Takes frames. It must stay open until the worker has sent its last message.
    pub input: pipe::Sender,
    /// Gives frames. The worker ends within a second after this is closed, and so also after its parent has died.
    pub output: pipe::Receiver,
    /// Kills the worker when it is dropped.
    pub process: WorkerProcess,
}

/// The handle of the child process.
#[derive(Debug)]
pub struct WorkerProcess(Option<tokio::process::Child>);

/// Executes the job on standard input. The program must not have started any thread.
pub fn main() -> ExitCode {
    let pipes = || {
        Ok((
            io::stdin().as_fd().try_clone_to_owned()?,
            io::stdout().as_fd().try_clone_to_owned()?,
        ))
    };

    limits::apply();

    let Ok((job, link)) = pipes().and_then(|(input, output)| accept(input, output)) else {
        eprintln!("{COMMAND} is an internal command, and has not received a job");
        return ExitCode::FAILURE;
    };

    limits::watch(&link);

    if execute(&job, &link, PassThresholds::default()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

impl VolumeWorker {
    /// Starts the running program as a worker, also if its file has been replaced.
    ///
    /// # Errors
    /// The process cannot be started.
    pub async fn spawn(job: &WorkerJob) -> io::Result<Self> {
        Self::spawn_program("/proc/self/exe".as_ref(), job).await
    }

    /// Starts another program as a worker.
    ///
    /// # Errors
    /// The process cannot be started.
    pub async fn spawn_program(program: &std::path::Path, job: &WorkerJob) -> io::Result<Self> {
        Self::start(job, |input, output| {
            let mut command = tokio::process::Command::new(program);

            // Times in a repository have the offset of the local zone, and must not differ between hosts.
            command.arg0("kontiki").arg(COMMAND).env("TZ", "UTC0");

            command
                .stdin(input)
                .stdout(output)
                .kill_on_drop(true)
                .spawn()
                .map(Some)
        })
        .await
    }

    /// Executes the job in threads of this process and without limits, for tests.
    ///
    /// # Errors
    /// The pipes cannot be created.
    pub async fn in_process(job: &WorkerJob) -> io::Result<Self> {
        Self::tuned(job, PassThresholds::default()).await
    }

    pub(crate) async fn tuned(job: &WorkerJob, tuning: PassThresholds) -> io::Result<Self> {
        Self::start(job, |input, output| {
            std::thread::spawn(move || accept(input, output).map(|(job, link)| execute(&job, &link, tuning)));
            Ok(None)
        })
        .await
    }

    async fn start(
        job: &WorkerJob,
        launch: impl FnOnce(OwnedFd, OwnedFd) -> io::Result<Option<tokio::process::Child>>,
    ) -> io::Result<Self> {
        let job = serde_json::to_vec(job)?;
        let (mut input, its_input) = pipe::pipe()?;
        let (its_output, output) = pipe::pipe()?;

        for pipe in [input.as_fd(), output.as_fd()] {
            // A small pipe only costs more switches between the processes.
            let _ = rustix::pipe::fcntl_setpipe_size(pipe, frames::BYTES_MAX);
        }

        let process = WorkerProcess(launch(
            its_input.into_blocking_fd()?,
            its_output.into_blocking_fd()?,
        )?);

        input
            .write_u32(job.len().try_into().map_err(io::Error::other)?)
            .await?;

        input.write_all(&job).await?;

        Ok(Self {
            input,
            output,
            process,
        })
    }
}

impl WorkerProcess {
    /// The id of the process, while it runs.
    pub fn id(&self) -> Option<u32> {
        self.0.as_ref()?.id()
    }

    /// Says why a worker has ended without a result.
    pub async fn failure(&mut self) -> String {
        /// A process closes its pipes just before it ends.
        const WAIT_MAX: Duration = Duration::from_secs(5);
        const TEXT: &str = "the helper process ended without a result";

        let Some(child) = &mut self.0 else {
            return TEXT.to_owned();
        };

        match tokio::time::timeout(WAIT_MAX, child.wait()).await {
            Ok(Ok(status)) => format!("{TEXT} ({status})"),
            _ => TEXT.to_owned(),
        }
    }
}

fn accept(input: OwnedFd, output: OwnedFd) -> io::Result<(WorkerJob, Arc<WorkerPipes>)> {
    let mut input = File::from(input);
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let mut job = Vec::new();

    (&mut input)
        .take(u32::from_be_bytes(length).min(JOB_BYTES_MAX).into())
        .read_to_end(&mut job)?;

    Ok((
        serde_json::from_slice(&job)?,
        WorkerPipes::new(input, output.into()),
    ))
}

/// Returns whether the job has succeeded.
fn execute(job: &WorkerJob, link: &Arc<WorkerPipes>, tuning: PassThresholds) -> bool {
    let report = || link.say(ControlMessage::Progress(link.progress()));

    let result = std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();

        scope.spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout)
                && report().is_ok()
            {}
        });

        std::panic::catch_unwind(AssertUnwindSafe(|| dispatch(job, link, tuning)))
    });

    match result.unwrap_or(Err(WorkerError::Crashed)) {
        Ok(outcome) => report()
            .and_then(|()| link.say(ControlMessage::Done(outcome)))
            .is_ok(),
        Err(error) => {
            let is_damage = matches!(
                job,
                WorkerJob::Maintain {
                    task: RepositoryTask::Verify(_),
                    ..
                }
            ) && error.shows_damage();

            let message = if is_damage {
                ControlMessage::Damaged
            } else {
                ControlMessage::Failed
            };

            // If the parent is gone, no other process wants the reason.
            let _ = link.say(message(error.to_string()));
            false
        }
    }
}

/// An application waits for a restore and for the end of a move, so these keep their priority.
fn dispatch(
    job: &WorkerJob,
    link: &Arc<WorkerPipes>,
    tuning: PassThresholds,
) -> Result<VolumeCommandOutcome> {
    match job {
        WorkerJob::Backup {
            volumes,
            scratch,
            host,
        } => repository::back_up(link, tuning, volumes, scratch, host),
        WorkerJob::Restore { files, key, snapshot } => repository::restore(link, files, key, snapshot),
        WorkerJob::Send {
            source,
            scratch,
            stillness,
        } => transfer::send(link, tuning, source, scratch, *stillness),
        WorkerJob::Receive { files } => transfer::receive(link, files),
        WorkerJob::Maintain { key, task } => priority::lowered(|| repository::maintain(link, key, task)),
    }
}
