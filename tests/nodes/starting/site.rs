//! A network, a disk and a host name for one test, and the servers and agents that run there. The thread of the test enters
//! namespaces of its own, so tests run side by side with the default ports. All addresses of 10.0.0.0/24 are local.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;
use tests::api::ApiAccess;
use tests::cluster::kontiki;
use tests::hosts::Hosts;
use tests::process::Process;

pub struct Site {
    folder: tempfile::TempDir,
}

/// What a process has printed before it ended by itself.
#[derive(Debug)]
pub struct ExitOutput(pub String);

impl Site {
    /// Enters the namespaces, or prints why the test is skipped.
    pub fn enter() -> Result<Option<Self>> {
        if let Some(reason) = Hosts::unfit() {
            skipped::report!("{reason}");
            return Ok(None);
        }

        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS)?;

        let site = Self {
            folder: tempfile::tempdir()?,
        };

        site.shell("mount --make-rprivate / && ip link set lo up && ip addr add 10.0.0.1/24 dev lo")?;

        site.shell(
            "for folder in $PWD /var/lib /var/log /run /sys/fs/cgroup; do mount -t tmpfs tmpfs $folder; done",
        )?;

        Ok(Some(site))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Runs a script in the folder of the test, and returns what it prints. `$0` is the program under test.
    pub fn shell(&self, script: &str) -> Result<String> {
        let output = Command::new("sh")
            .args(["-ec", script])
            .arg(kontiki()?)
            .current_dir(self.path(""))
            .output()?;

        ensure!(
            output.status.success(),
            "{script}: {}",
            String::from_utf8_lossy(&output.stderr)
        );

        Ok(String::from_utf8(output.stdout)?)
    }

    /// The command for a server with the data directory `name` at 10.0.0.`host`. It has a node if `flags` name a runtime.
    pub fn server(&self, name: &str, host: u8, flags: &[&str]) -> Result<Command> {
        let mut command = Command::new(kontiki()?);

        command
            .args(["server", "--bind", &format!("10.0.0.{host}")])
            .args(flags);

        command.args((!flags.contains(&"--runtime-endpoint")).then_some("--no-agent"));

        command
            .arg("--data-dir")
            .arg(self.path(name))
            .arg("--kubeconfig")
            .arg(self.kubeconfig(name));

        Ok(command)
    }

    /// Starts a server that has to work.
    pub fn start(&self, name: &str, host: u8, flags: &[&str]) -> Result<Process> {
        self.attempt(name, self.server(name, host, flags)?)?
            .map_err(|ExitOutput(log)| anyhow::anyhow!("{name}: {log}"))
    }

    /// Starts the servers `a`, `b` and `c` at the hosts 11, 12 and 13.
    pub fn three(&self) -> Result<[Process; 3]> {
        let first = self.start("a", 11, &[])?;

        let join = [
            "--join",
            "https://10.0.0.11:6443",
            "--token-file",
            "a/server/join-token",
        ];

        Ok([first, self.start("b", 12, &join)?, self.start("c", 13, &join)?])
    }

    /// Waits until a server has started or ended.
    pub fn attempt(&self, name: &str, command: Command) -> Result<Result<Process, ExitOutput>> {
        let mut process = self.spawn(name, command)?;
        let status = process.until(|log| log.contains("export KUBECONFIG"))?;

        Ok(if status.is_some() {
            Err(ExitOutput(process.log()))
        } else {
            Ok(process)
        })
    }

    pub fn spawn(&self, name: &str, mut command: Command) -> Result<Process> {
        Process::spawn(
            command.current_dir(self.path("")),
            &self.path(&format!("{name}.log")),
        )
    }

    pub fn kubeconfig(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.kubeconfig"))
    }

    /// The administrator of a server, with the kubeconfig as it is now.
    pub fn admin(&self, name: &str) -> Result<ApiAccess> {
        ApiAccess::read(&self.kubeconfig(name))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(self.folder.path())
            .status();
    }
}

impl ExitOutput {
    /// The refusal of an attempt that must not succeed.
    pub fn of(attempt: Result<Process, Self>) -> Result<Self> {
        match attempt {
            Ok(process) => bail!("it has started: {}", process.log()),
            Err(refusal) => Ok(refusal),
        }
    }

    /// Checks that the error contains a text, and returns its fix.
    pub fn fix_for(&self, text: &str) -> Result<&str> {
        let (_, error) = self
            .0
            .split_once("error: ")
            .with_context(|| format!("no error: {}", self.0))?;

        let (cause, fix) = error
            .split_once("\n  fix   ")
            .with_context(|| format!("no fix: {error}"))?;

        ensure!(cause.contains(text), "{text} is not named: {error}");
        Ok(fix)
    }
}

/// Sends a request that has to succeed.
pub async fn call(access: &ApiAccess, method: Method, path: &str, body: Option<&Value>) -> Result<Value> {
    let (status, answer) = access.connect().await?.send(method, path, body).await?;
    ensure!(status.is_success(), "{path}: {status} {answer}");
    Ok(answer)
}

/// All files below a directory.
pub fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();

    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        found.extend(if path.is_dir() { files(&path)? } else { vec![path] });
    }

    found.sort();
    Ok(found)
}
