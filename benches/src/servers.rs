//! The servers of one cluster, each in a network namespace of its own, with the default settings.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tests::hosts::Hosts;
use tests::wait::Wait;

use crate::client::{EncodedRequest, LoadTarget};
use crate::kubeconfig::{self, KubeconfigAccess};

/// The pod addresses, with a range for each of 16,384 nodes.
const CLUSTER_CIDR: &str = "--cluster-cidr=10.128.0.0/10";

/// Killed and deleted when dropped.
pub struct ServerProcesses {
    program: PathBuf,
    processes: Vec<Option<Child>>,
    hosts: Hosts,
    folder: TempDir,
}

impl ServerProcesses {
    /// Prepares `count` servers, and a further host for their clients.
    pub fn new(program: &Path, count: usize, tokens: &str) -> Result<Self> {
        let folder = TempDir::new()?;
        std::fs::write(folder.path().join("tokens"), tokens)?;
        let processes = (0..count).map(|_| None).collect();
        let hosts = Hosts::make(count + 1)?;

        Ok(Self {
            program: program.to_owned(),
            processes,
            hosts,
            folder,
        })
    }

    /// Starts a server, and waits until it is ready.
    pub async fn start_ready(&mut self, host: usize) -> Result<()> {
        self.start(host)?;

        Wait::MINUTE
            .until("the server is ready", async || {
                let mut connection = self.targets(host)?.0.connect().await?;
                connection.send(&EncodedRequest::get("/readyz")).await?;
                Ok(true)
            })
            .await
    }

    pub fn start(&mut self, host: usize) -> Result<()> {
        let mut command = self.hosts.command(host, &self.program);

        command.args([
            "server",
            "--no-agent",
            CLUSTER_CIDR,
            "--advertise-address",
            &Hosts::address(host),
        ]);

        command
            .args(["--name", &format!("server-{host}"), "--data-dir"])
            .arg(self.path(host, "data"));

        command.arg("--kubeconfig").arg(self.path(host, "kubeconfig"));

        command
            .arg("--token-auth-file")
            .arg(self.folder.path().join("tokens"));

        if host > 0 {
            command
                .args(["--join", &url(0), "--token-file"])
                .arg(self.path(0, "data/server/join-token"));
        }

        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.path(host, "log"))?;

        self.processes[host] = Some(
            command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()?,
        );

        Ok(())
    }

    pub fn kill(&mut self, host: usize) -> Result<()> {
        let mut process = self.processes[host].take().context("the server does not run")?;
        process.kill()?;
        Ok(process.wait().map(drop)?)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().flatten().map(Child::id).collect()
    }

    /// A server with the administrator's credentials, and without any.
    pub fn targets(&self, host: usize) -> Result<(LoadTarget, LoadTarget)> {
        let admin = LoadTarget::new(&self.access(host)?)?;
        let anonymous = LoadTarget::anonymous(self.access(host)?)?;
        let clients = self.hosts.entrance(self.processes.len());
        Ok((admin.through(&clients), anonymous.through(&clients)))
    }

    /// The size of the first server's data directory in MB.
    pub fn disk_mb(&self) -> Result<f64> {
        let printed = std::process::Command::new("du")
            .args(["-s", "-B1000000"])
            .arg(self.path(0, "data"))
            .output()?;

        Ok(String::from_utf8(printed.stdout)?
            .split_whitespace()
            .next()
            .unwrap_or_default()
            .parse()?)
    }

    /// The logs of all servers.
    pub fn logs(&self) -> String {
        (0..self.processes.len())
            .filter_map(|host| std::fs::read_to_string(self.path(host, "log")).ok())
            .collect()
    }

    fn access(&self, host: usize) -> Result<KubeconfigAccess> {
        Ok(KubeconfigAccess {
            server: url(host),
            ..kubeconfig::read(&self.path(0, "kubeconfig"))?
        })
    }

    fn path(&self, host: usize, name: &str) -> PathBuf {
        self.folder.path().join(format!("{host}-{name}"))
    }
}

impl Drop for ServerProcesses {
    fn drop(&mut self) {
        for host in 0..self.processes.len() {
            // It may not have been started.
            let _ = self.kill(host);
        }
    }
}

fn url(host: usize) -> String {
    format!("https://{}:6443", Hosts::address(host))
}
