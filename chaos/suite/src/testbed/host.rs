//! A host: a network namespace with one address, and the processes on it.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns};
use nix::unistd::Pid;
use tokio::net::{TcpSocket, TcpStream};

use super::shell::{inside, ip};

pub const API_PORT: u16 = 6443;

/// Its names and its address are those that `kontiki local` gives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestbedHost {
    pub name: String,
    pub address: Ipv4Addr,
    namespace: String,
}

/// The processes of the product under test.
pub trait ProductProcesses: Sync {
    /// Contains the kubeconfig, and a folder for each host.
    fn folder(&self) -> PathBuf;
    fn ids(&self, host: &TestbedHost) -> Vec<Pid>;
    /// Stops what runs on a host, starts it and waits until it is ready.
    fn restart(&self, host: &TestbedHost) -> Result<()>;
    fn leads(&self, host: &TestbedHost) -> bool;
}

impl TestbedHost {
    /// Describes hosts whose addresses end with `first` and the following numbers.
    pub fn several(switch: &str, role: &str, first: usize, count: u8) -> Vec<Self> {
        let host = |index: u8| Self {
            name: format!("{role}-{index}"),
            address: Ipv4Addr::new(172, 30, 0, first as u8 + index),
            namespace: format!("{switch}-{role}-{index}"),
        };

        (0..count).map(host).collect()
    }

    /// The same host with another address.
    pub fn at(&self, address: Ipv4Addr) -> Self {
        Self {
            address,
            ..self.clone()
        }
    }

    /// The name of the data directory of a server or a witness, in the folder of its host.
    pub fn data(&self) -> &'static str {
        if self.name.starts_with("witness") {
            "witness"
        } else {
            "server"
        }
    }

    /// The name of its interface in the switch.
    pub fn port(&self) -> String {
        format!("h{}", self.address.octets()[3])
    }

    pub fn url(&self) -> String {
        format!("https://{}:{API_PORT}", self.address)
    }

    /// Creates the namespace. It has no route beyond the switch.
    pub fn plug_into(&self, switch: &str) -> Result<()> {
        let Self {
            namespace, address, ..
        } = self;

        let port = self.port();
        ip(&format!("netns add {namespace}"))?;

        ip(&format!(
            "-n {switch} link add {port} master br0 up type veth peer name eth0 netns {namespace}"
        ))?;

        ip(&format!("-n {namespace} addr add {address}/24 dev eth0"))?;

        ["lo", "eth0"]
            .iter()
            .try_for_each(|device| ip(&format!("-n {namespace} link set {device} up")))
    }

    pub fn remove(&self) {
        // Its creation may have failed.
        let _ = ip(&format!("netns del {}", self.namespace));
    }

    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        inside(&self.namespace, program)
    }

    /// Connects from this host to another one.
    pub async fn connect(&self, to: &Self, port: u16) -> Result<TcpStream> {
        Ok(self.socket()?.connect((to.address, port).into()).await?)
    }

    pub fn socket(&self) -> Result<TcpSocket> {
        let namespace = std::fs::File::open(format!("/run/netns/{}", self.namespace))?;

        // A socket stays in the namespace of the thread that created it.
        let thread = std::thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            TcpSocket::new_v4()
        });

        Ok(thread.join().ok().context("a thread panicked")??)
    }
}
