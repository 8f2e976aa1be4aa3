//! A program that runs in the background of a test.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait::Wait;

/// Some tests act in the first moments of a server, and others start it a hundred times.
const WAIT: Wait = Wait::MINUTE.strict().every_ms(5);

/// A process, killed when dropped.
pub struct Process {
    child: Child,
    /// The file with its output, and the number of bytes that earlier processes have written there.
    log: Option<(PathBuf, usize)>,
}

impl Process {
    /// Starts a command, and appends its output to a file.
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(log)?;
        let log = Some((log.to_owned(), file.metadata()?.len().try_into()?));

        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn();

        Ok(Self {
            child: child.with_context(|| format!("cannot start {command:?}"))?,
            log,
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What the process has printed so far.
    pub fn log(&self) -> String {
        let Some((file, start)) = &self.log else {
            return String::new();
        };

        let bytes = std::fs::read(file).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(*start..).unwrap_or_default()).into_owned()
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until a condition on the log holds. Returns the status of the process if it exits first.
    pub fn until(&mut self, mut holds: impl FnMut(&str) -> bool) -> Result<Option<ExitStatus>> {
        let mut status = None;

        let waited = WAIT.block_until("the process exits or reaches a state", || {
            status = self.child.try_wait()?;
            Ok(status.is_some() || holds(&self.log()))
        });

        waited.with_context(|| self.log()).map(|()| status)
    }

    /// Like [`Process::until`], for a process that must not exit.
    pub fn runs_until(&mut self, holds: impl FnMut(&str) -> bool) -> Result<()> {
        match self.until(holds)? {
            Some(status) => bail!("the process has exited with {status}: {}", self.log()),
            None => Ok(()),
        }
    }

    /// Waits until the process exits.
    pub fn exited(&mut self) -> Result<ExitStatus> {
        WAIT.block_until("the process exits", || Ok(!self.is_running()))
            .with_context(|| self.log())?;

        Ok(self.child.wait()?)
    }

    /// Sends a signal, unless the process has exited: its id may then belong to another one.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if self.is_running() {
            kill(Pid::from_raw(self.pid().try_into()?), signal)?;
        }

        Ok(())
    }

    /// Stops the process with SIGTERM, as a service manager does.
    pub fn stop(mut self) -> Result<ExitStatus> {
        self.signal(Signal::SIGTERM)?;
        self.exited()
    }
}

impl From<Child> for Process {
    fn from(child: Child) -> Self {
        Self { child, log: None }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
