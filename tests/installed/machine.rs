//! A machine of its own for `kontiki server`: a network namespace without other hosts. The network of the real machine
//! does not change.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use http::{Method, StatusCode};
use serde_json::Value;
use tests::api::{Access, Api};
use tests::cluster::kontiki;
use tests::hosts::Hosts;

/// The longest time to wait for an event. All of them normally take far less.
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Machine {
    hosts: Hosts,
    pub folder: tempfile::TempDir,
}

/// A `kontiki server`, killed when dropped.
pub struct Server {
    child: Child,
    kubeconfig: PathBuf,
    log: PathBuf,
}

impl Machine {
    /// Creates the machine, or prints why a test is skipped.
    pub fn new(test: &str) -> Result<Option<Self>> {
        if let Some(reason) = Hosts::unfit() {
            skipped::report!("{test} ({reason})");
            return Ok(None);
        }
        Ok(Some(Self { hosts: Hosts::make(1)?, folder: tempfile::tempdir()? }))
    }

    /// A command on the machine.
    pub fn command(&self, program: &Path) -> Command {
        self.hosts.command(0, program)
    }

    /// Starts a server without a worker node. Its files have the given name.
    pub fn server(&self, name: &str, flags: &[&str]) -> Result<Server> {
        let mut command = self.command(&kontiki()?);
        command.args(["server", "--no-agent"]).args(flags);
        self.start(name, command)
    }

    /// Starts a server with a command that has no flags for files yet.
    pub fn start(&self, name: &str, mut command: Command) -> Result<Server> {
        let file = |kind: &str| self.folder.path().join(format!("{name}-{kind}"));
        let (data, kubeconfig, log) = (file("data"), file("kubeconfig"), file("log"));
        // The server writes it when the API is ready.
        let _ = std::fs::remove_file(&kubeconfig);
        command.arg("--data-dir").arg(&data).arg("--kubeconfig").arg(&kubeconfig);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(std::fs::File::create(&log)?);
        Ok(Server { child: command.spawn()?, kubeconfig, log })
    }

    /// Connects to the address in the kubeconfig of a server, once it is written.
    pub async fn api(&self, server: &mut Server) -> Result<Api> {
        server.until("the kubeconfig is written", |server| server.kubeconfig.exists()).await?;
        let access = Access::read(&server.kubeconfig)?;
        access.over(self.hosts.connect(0, access.address()).await?).await
    }

    /// Reads an object from a server.
    pub async fn get(&self, server: &mut Server, path: &str) -> Result<Value> {
        let (status, answer) = self.api(server).await?.send(Method::GET, path, None).await?;
        if status != StatusCode::OK {
            bail!("{path}: {status} {answer}");
        }
        Ok(answer)
    }
}

impl Server {
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The `HOST:PORT` in the kubeconfig.
    pub fn address(&self) -> Result<String> {
        Ok(Access::read(&self.kubeconfig)?.address().to_owned())
    }

    /// Waits until a condition holds. Fails if the server ends first.
    pub async fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<()> {
        let began = Instant::now();
        while !holds(self) {
            if let Some(status) = self.child.try_wait()? {
                bail!("{what}: the server ended with {status}: {}", self.log());
            }
            if began.elapsed() > PATIENCE {
                bail!("timed out after {PATIENCE:?}: {what}: {}", self.log());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Waits until the server ends. Returns its exit code and its log.
    pub async fn ended(mut self) -> Result<(Option<i32>, String)> {
        let began = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok((status.code(), self.log()));
            }
            if began.elapsed() > PATIENCE {
                bail!("the server still runs after {PATIENCE:?}: {}", self.log());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Stops the server with SIGTERM, as a service manager does.
    pub async fn stop(self) -> Result<()> {
        Command::new("kill").arg(self.child.id().to_string()).status()?;
        match self.ended().await? {
            (Some(0), _) => Ok(()),
            (code, log) => bail!("the server ended with {code:?}: {log}"),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
