//! `kontiki server` as a process of a test: alone, or as one of several on [`Hosts`].

use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use http::{Method, StatusCode};
use serde_json::Value;

use crate::api::{ApiAccess, ApiConnection};
use crate::cluster::kontiki;
use crate::hosts::{self, Hosts};
use crate::process::Process;
use crate::wait::Wait;

/// The flags of a server that listens on free ports of the loopback address.
pub const LOOPBACK: [&str; 4] = [
    "--port=0",
    "--peer-port=0",
    "--bind=127.0.0.1",
    "--advertise-address=127.0.0.1",
];

/// The files of a server, and its process while it runs. The process is killed when this value is dropped.
pub struct ServerProcess {
    pub data: PathBuf,
    pub endpoint: AdminEndpoint,
    /// The limit for a start.
    pub wait: Wait,
    address: String,
    /// The working directory of all commands.
    folder: PathBuf,
    log: PathBuf,
    process: Option<Process>,
}

/// What a client needs to connect to a server as its administrator.
#[derive(Clone)]
pub struct AdminEndpoint {
    pub kubeconfig: PathBuf,
    /// The network namespace of the server, unless it is that of the test.
    network: Option<PathBuf>,
}

/// A server for each of several hosts. None runs at first.
pub struct Cluster {
    servers: Vec<ServerProcess>,
    pub hosts: Hosts,
    pub folder: tempfile::TempDir,
}

impl ServerProcess {
    /// A server in the network of the test. Its files in the folder are `NAME`, `NAME.kubeconfig` and `NAME.log`.
    pub fn new(folder: &Path, name: &str) -> Self {
        Self {
            data: folder.join(name),
            endpoint: AdminEndpoint {
                kubeconfig: folder.join(format!("{name}.kubeconfig")),
                network: None,
            },
            wait: Wait::MINUTE,
            address: "127.0.0.1".to_owned(),
            folder: folder.to_owned(),
            log: folder.join(format!("{name}.log")),
            process: None,
        }
    }

    /// Like [`ServerProcess::new`], on a host.
    pub fn on(hosts: &Hosts, host: usize, folder: &Path, name: &str) -> Self {
        let mut server = Self::new(folder, name);
        server.address = Hosts::address(host);
        server.endpoint.network = Some(hosts.entrance(host));
        server
    }

    /// Starts a server without a node that advertises the address of its host. With `first`, it joins that server.
    pub fn start(&mut self, first: Option<&Self>) -> Result<()> {
        self.spawn(self.member(&kontiki()?, first))
    }

    /// The command of [`ServerProcess::start`] for this version of the program.
    pub fn member(&self, program: &Path, first: Option<&Self>) -> Command {
        let mut command = self.command(program);
        command.args(["server", "--no-agent", "--advertise-address", &self.address]);

        if let Some(first) = first {
            command
                .args(["--join", &first.url(), "--token-file"])
                .arg(first.data.join("server/join-token"));
        }

        command
    }

    /// The command for a server without a node that has only these further flags.
    pub fn with_flags(&self, flags: &[&str]) -> Result<Command> {
        let mut command = self.command(&kontiki()?);
        command.args(["server", "--no-agent"]).args(flags);
        Ok(command)
    }

    /// Starts a command that still lacks the flags for the files of the server.
    pub fn spawn(&mut self, mut command: Command) -> Result<()> {
        command
            .arg("--data-dir")
            .arg(&self.data)
            .arg("--kubeconfig")
            .arg(&self.endpoint.kubeconfig);

        self.process = Some(Process::spawn(&mut command, &self.log)?);
        Ok(())
    }

    /// Like [`ServerProcess::spawn`], and waits for the kubeconfig, which the server writes when its API is ready.
    pub fn serve(&mut self, command: Command) -> Result<()> {
        let kubeconfig = self.endpoint.kubeconfig.clone();

        // Only an earlier start has left one.
        let _ = std::fs::remove_file(&kubeconfig);
        self.spawn(command)?;

        let written = self
            .wait
            .strict()
            .every_ms(20)
            .block_until("the kubeconfig is written", || {
                ensure!(self.process()?.is_running(), "the server has exited");
                Ok(kubeconfig.exists())
            });

        written.with_context(|| self.log())
    }

    /// Waits until the server reports that it is ready.
    pub async fn ready(&self) -> Result<()> {
        let is_ready =
            async || Ok(self.api().await?.fetch(Method::GET, "/readyz", None).await?.0 == StatusCode::OK);

        let what = format!("the server of {} is ready", self.data.display());
        self.wait.until(&what, is_ready).await.with_context(|| self.log())
    }

    /// Whether the server was started, and neither killed nor stopped since.
    pub fn is_started(&self) -> bool {
        self.process.is_some()
    }

    pub fn process(&mut self) -> Result<&mut Process> {
        self.process.as_mut().context("the server is not started")
    }

    /// Kills the process with SIGKILL, and waits until it has exited.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Stops the process with SIGTERM. Fails unless it exits with code 0.
    pub fn stop(&mut self) -> Result<()> {
        let status = self.process.take().context("the server is not started")?.stop()?;

        ensure!(
            status.success(),
            "the server has exited with {status}: {}",
            self.log()
        );

        Ok(())
    }

    /// The output of all starts.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The URL of a server on the default port.
    pub fn url(&self) -> String {
        format!("https://{}:6443", self.address)
    }

    pub async fn api(&self) -> Result<ApiConnection> {
        self.endpoint.connect().await
    }

    /// Sends a request that must succeed.
    pub async fn must(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value> {
        let (status, answer) = self.api().await?.send(method, path, body).await?;
        ensure!(status.is_success(), "{path}: {status} {answer}");
        Ok(answer)
    }

    /// A command on the host of the server.
    pub fn command(&self, program: &Path) -> Command {
        let network = self.endpoint.network.as_deref();

        let mut command = network.map_or_else(
            || Command::new(program),
            |network| hosts::inside(network, program),
        );

        command.current_dir(&self.folder);
        command
    }

    /// Runs a command of `kontiki` that must succeed on the host of the server, and returns its standard output.
    pub fn run(&self, words: &str) -> Result<String> {
        succeed(self.command(&kontiki()?).args(words.split(' ')))
    }

    /// Like [`ServerProcess::run`], with the data directory of the server.
    pub fn with_data(&self, words: &str) -> Result<String> {
        succeed(
            self.command(&kontiki()?)
                .args(words.split(' '))
                .arg("--data-dir")
                .arg(&self.data),
        )
    }

    /// Like [`ServerProcess::with_data`], for a command that sends its requests to this server.
    pub fn ask(&self, words: &str) -> Result<String> {
        self.with_data(&format!("{words} --server {}", self.url()))
    }
}

impl AdminEndpoint {
    /// Opens a new connection, with the kubeconfig as it is now.
    pub async fn connect(&self) -> Result<ApiConnection> {
        self.connect_as(&ApiAccess::read(&self.kubeconfig)?).await
    }

    /// Opens a new connection from the network of the server.
    pub async fn connect_as(&self, access: &ApiAccess) -> Result<ApiConnection> {
        match &self.network {
            Some(network) => {
                access
                    .over(Hosts::connect_through(network, access.address()).await?)
                    .await
            }
            None => access.connect().await,
        }
    }
}

impl Cluster {
    pub fn make(count: usize) -> Result<Self> {
        let hosts = Hosts::make(count)?;
        let folder = tempfile::tempdir()?;
        let server = |host| ServerProcess::on(&hosts, host, folder.path(), &format!("server-{host}"));

        Ok(Self {
            servers: (0..count).map(server).collect(),
            hosts,
            folder,
        })
    }

    /// The command for the server of a host. All servers but the first join the first.
    pub fn member(&self, host: usize, program: &Path) -> Command {
        self[host].member(program, (host > 0).then(|| &self[0]))
    }
}

impl Index<usize> for Cluster {
    type Output = ServerProcess;

    fn index(&self, host: usize) -> &ServerProcess {
        &self.servers[host]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, host: usize) -> &mut ServerProcess {
        &mut self.servers[host]
    }
}

/// Runs a command that must succeed, and returns its standard output.
pub fn succeed(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;

    let errors = String::from_utf8_lossy(&output.stderr);

    ensure!(
        output.status.success(),
        "{command:?}: {}: {errors}",
        output.status
    );

    Ok(String::from_utf8(output.stdout)?)
}
