//! Hosts for a test: network namespaces on one switch, each with a cable that can be disconnected. They have no default
//! route, and the network of the machine does not change.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns};
use tokio::net::TcpStream;

/// Several hosts and their switch.
pub struct Hosts {
    prefix: String,
    count: usize,
}

impl Hosts {
    /// The reason why this machine cannot create the hosts, if there is one.
    pub fn unfit() -> Option<String> {
        let root = Command::new("id")
            .arg("-u")
            .output()
            .is_ok_and(|id| id.stdout == b"0\n");

        if !root {
            return Some("network namespaces need root".into());
        }

        let found = Command::new("ip")
            .arg("-V")
            .stdout(Stdio::null())
            .status()
            .is_ok();

        (!found).then(|| "ip is missing: package iproute2".into())
    }

    pub fn make(count: usize) -> Result<Self> {
        static MADE: AtomicUsize = AtomicUsize::new(0);

        let prefix = format!(
            "kt{}n{}",
            std::process::id(),
            MADE.fetch_add(1, Ordering::Relaxed)
        );

        let hosts = Self { prefix, count };
        let switch = hosts.switch();
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add br0 type bridge"))?;
        ip(&format!("-n {switch} link set br0 up"))?;

        for host in 0..count {
            let name = hosts.name(host);
            let port = format!("p{host}");
            ip(&format!("netns add {name}"))?;

            ip(&format!(
                "-n {switch} link add {port} type veth peer name eth0 netns {name}"
            ))?;

            ip(&format!("-n {switch} link set {port} master br0 up"))?;
            ip(&format!("-n {name} addr add {}/24 dev eth0", Self::address(host)))?;
            ip(&format!("-n {name} link set eth0 up"))?;
            ip(&format!("-n {name} link set lo up"))?;
        }

        Ok(hosts)
    }

    /// A name that no other set of hosts on this machine has.
    pub fn id(&self) -> &str {
        &self.prefix
    }

    /// The address of a host.
    pub fn address(host: usize) -> String {
        format!("172.31.7.{}", host + 1)
    }

    fn switch(&self) -> String {
        format!("{}-sw", self.prefix)
    }

    fn name(&self, host: usize) -> String {
        format!("{}-{host}", self.prefix)
    }

    fn path(&self, host: usize) -> PathBuf {
        Path::new("/run/netns").join(self.name(host))
    }

    /// A command that runs on a host.
    pub fn command(&self, host: usize, program: &Path) -> Command {
        inside(&self.path(host), program)
    }

    /// Disconnects the cable of a host.
    pub fn cut(&self, host: usize) -> Result<()> {
        ip(&format!("-n {} link set p{host} down", self.switch()))
    }

    /// Connects the cable of a host again.
    pub fn mend(&self, host: usize) -> Result<()> {
        ip(&format!("-n {} link set p{host} up", self.switch()))
    }

    /// The path of the namespace of a host, for [`Hosts::connect_through`].
    pub fn entrance(&self, host: usize) -> PathBuf {
        self.path(host)
    }

    /// Connects from a host. The socket remains in the namespace of the host.
    pub async fn connect(&self, host: usize, address: &str) -> Result<TcpStream> {
        Self::connect_through(&self.path(host), address).await
    }

    /// Like [`Hosts::connect`], with the path of the namespace.
    pub async fn connect_through(entrance: &Path, address: &str) -> Result<TcpStream> {
        let path = entrance.to_owned();
        let address = address.to_owned();

        // A separate thread, because a thread cannot leave the namespace again.
        let thread = std::thread::spawn(move || -> Result<std::net::TcpStream> {
            setns(std::fs::File::open(&path)?, CloneFlags::CLONE_NEWNET)?;
            let tcp = std::net::TcpStream::connect(address)?;
            tcp.set_nonblocking(true)?;
            Ok(tcp)
        });

        let joined = tokio::task::spawn_blocking(move || thread.join()).await?;
        let tcp = joined.map_err(|_| anyhow::anyhow!("the connecting thread panicked"))??;
        Ok(TcpStream::from_std(tcp)?)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for name in (0..self.count).map(|host| self.name(host)).chain([self.switch()]) {
            // It may not exist if the creation has failed.
            let _ = ip(&format!("netns del {name}"));
        }
    }
}

/// A command that runs in a network namespace.
pub fn inside(network: &Path, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", network.display())).arg(program);
    command
}

fn ip(arguments: &str) -> Result<()> {
    let output = Command::new("ip")
        .args(arguments.split_whitespace())
        .output()
        .context("running ip")?;

    if !output.status.success() {
        bail!(
            "ip {arguments}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }

    Ok(())
}
