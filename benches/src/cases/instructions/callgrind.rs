//! Runs a server under callgrind, and reads how many instructions it executes during a load.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tempfile::TempDir;

use crate::process::KontikiProcess;

/// The counter of a running server.
pub(super) struct Callgrind {
    pid: u32,
    folder: TempDir,
    /// Where the profiles are kept.
    kept: Option<PathBuf>,
    /// Number of profiles that have been written.
    dumps: usize,
}

/// What the server has executed during a load.
pub(super) struct InstructionCount {
    pub(super) instructions: f64,
    pub(super) took: Duration,
}

pub(super) fn is_installed() -> bool {
    Command::new("valgrind").arg("--version").output().is_ok()
}

impl Callgrind {
    /// Starts a server. It is not yet instrumented, so that it starts in seconds.
    pub(super) fn start(program: &Path, kept: Option<&Path>) -> anyhow::Result<(Self, KontikiProcess)> {
        let folder = TempDir::new()?;
        let mut command = Command::new("valgrind");
        command.args(["--quiet", "--tool=callgrind", "--instr-atstart=no"]);

        command
            .arg(format!(
                "--callgrind-out-file={}",
                folder.path().join("profile").display()
            ))
            .arg(program);

        let kontiki = KontikiProcess::server_of(command, &[])?;
        kept.into_iter().try_for_each(std::fs::create_dir_all)?;

        Ok((
            Self {
                pid: kontiki.pid(),
                folder,
                kept: kept.map(Path::to_owned),
                dumps: 0,
            },
            kontiki,
        ))
    }

    /// Switches the instrumentation on.
    pub(super) fn begin(&self) -> anyhow::Result<()> {
        self.control("--instr=on")
    }

    /// Counts the instructions during a load.
    pub(super) async fn count(
        &mut self,
        name: &str,
        load: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<InstructionCount> {
        self.control("--zero")?;
        let began = Instant::now();
        load.await.with_context(|| name.to_owned())?;
        let took = began.elapsed();
        self.control("--dump")?;
        self.dumps += 1;

        let profile = std::fs::read(self.folder.path().join(format!("profile.{}", self.dumps)))
            .context("callgrind has written no profile")?;

        if let Some(kept) = &self.kept {
            std::fs::write(kept.join(name), &profile)?;
        }

        let profile = String::from_utf8_lossy(&profile);
        let total = profile.lines().find_map(|line| line.strip_prefix("totals: "));

        Ok(InstructionCount {
            instructions: total.context("the profile has no total")?.trim().parse()?,
            took,
        })
    }

    fn control(&self, order: &str) -> anyhow::Result<()> {
        let ended = Command::new("callgrind_control")
            .args([order, &self.pid.to_string()])
            .output()?;

        let printed = String::from_utf8_lossy(&ended.stderr);

        anyhow::ensure!(
            ended.status.success(),
            "callgrind_control {order} has failed: {printed}"
        );

        Ok(())
    }
}
