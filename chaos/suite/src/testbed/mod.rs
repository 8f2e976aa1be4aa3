//! A cluster of real processes in network namespaces: one of `kontiki local`, or upstream's control plane for comparison.

pub mod console;
pub mod containers;
pub mod host;
pub mod local;
pub mod remote;
pub mod shell;
pub mod upstream;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};

use self::console::AdminConsole;
use self::host::{ProductProcesses, TestbedHost};
use self::local::KontikiProcesses;
use self::upstream::UpstreamProcesses;

/// The last part of the address of the first client, and that of the spare host.
const FIRST_CLIENT: usize = 211;
const SPARE: usize = 230;
/// That of the witness.
const WITNESS: usize = 21;
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

enum Product {
    Kontiki(KontikiProcesses),
    Upstream(UpstreamProcesses),
}

/// A running cluster with its clients. It is deleted when dropped.
pub struct Testbed {
    product: Product,
    /// The network namespace with the bridge.
    pub switch: String,
    pub servers: Vec<TestbedHost>,
    pub witness: Option<TestbedHost>,
    pub agents: Vec<TestbedHost>,
    /// The hosts of the clients, one for each server.
    pub clients: Vec<TestbedHost>,
    /// A host for a further server.
    pub spare: TestbedHost,
}

impl Testbed {
    /// With `upstream`, the folder of its programs, there are no agents.
    pub fn create(servers: u8, has_witness: bool, agents: u8, upstream: Option<&Path>) -> Result<Self> {
        let product = match upstream {
            Some(programs) => Product::Upstream(UpstreamProcesses::new(programs, servers)?),
            None => Product::Kontiki(KontikiProcesses::create(servers, has_witness, agents)?),
        };

        let (switch, agents) = match &product {
            Product::Kontiki(kontiki) => (kontiki.switch(), agents),
            Product::Upstream(upstream) => (upstream.switch.clone(), 0),
        };

        let bed = Self {
            product,
            servers: TestbedHost::several(&switch, "server", 1, servers),
            witness: TestbedHost::several(&switch, "witness", WITNESS, has_witness.into()).pop(),
            agents: TestbedHost::several(&switch, "agent", 101, agents),
            clients: TestbedHost::several(&switch, "client", FIRST_CLIENT, servers),
            spare: TestbedHost::several(&switch, "spare", SPARE, 1).remove(0),
            switch,
        };

        for host in bed.clients.iter().chain([&bed.spare]) {
            host.plug_into(&bed.switch)?;
        }

        if let Some(kontiki) = bed.kontiki() {
            bed.voters()
                .try_for_each(|host| bed.kill(host).and_then(|()| kontiki.equip(host)))?;
        }

        bed.start(&bed.voters().collect::<Vec<_>>())?;
        Ok(bed)
    }

    /// Gives each host a disk for its volumes, and the servers a common one for backups. No volume may exist yet.
    pub fn add_volume_disks(&self, kontiki: &KontikiProcesses) -> Result<()> {
        self.nodes()
            .try_for_each(|host| self.kill(host).and_then(|()| kontiki.equip_for_volumes(host)))?;

        kontiki.equip_destination()?;
        self.start(&self.nodes().collect::<Vec<_>>())
    }

    pub fn console(&self) -> AdminConsole {
        let pairs = self
            .clients
            .iter()
            .cloned()
            .zip(self.servers.iter().cloned())
            .collect();

        AdminConsole {
            folder: self.processes().folder(),
            pairs,
        }
    }

    /// `None` for upstream, on which the faults of disks, clocks and nodes are skipped.
    pub fn kontiki(&self) -> Option<&KontikiProcesses> {
        if let Product::Kontiki(kontiki) = &self.product {
            Some(kontiki)
        } else {
            None
        }
    }

    fn processes(&self) -> &dyn ProductProcesses {
        match &self.product {
            Product::Kontiki(kontiki) => kontiki,
            Product::Upstream(upstream) => upstream,
        }
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.processes().folder().join("kubeconfig")
    }

    /// The servers and the witness.
    pub fn voters(&self) -> impl Iterator<Item = &TestbedHost> {
        self.servers.iter().chain(&self.witness)
    }

    /// The hosts that have a worker node.
    pub fn nodes(&self) -> impl Iterator<Item = &TestbedHost> {
        self.servers.iter().chain(&self.agents)
    }

    fn runs(&self, host: &TestbedHost) -> bool {
        !self.processes().ids(host).is_empty()
    }

    pub fn signal(&self, host: &TestbedHost, signal: Signal) {
        for process in self.processes().ids(host) {
            // It may have just exited.
            let _ = kill(process, signal);
        }
    }

    pub fn kill(&self, host: &TestbedHost) -> Result<()> {
        self.signal(host, Signal::SIGKILL);
        shell::wait(&format!("{} has exited", host.name), || !self.runs(host))
    }

    /// Starts hosts side by side, because each needs a quorum to become ready. Running ones are stopped regularly first.
    pub fn start(&self, hosts: &[&TestbedHost]) -> Result<()> {
        std::thread::scope(|scope| {
            let threads: Vec<_> = hosts
                .iter()
                .map(|host| scope.spawn(|| self.processes().restart(host)))
                .collect();

            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a thread panicked")?)
        })
    }

    /// Starts hosts whose process has exited by itself, and returns them. For upstream's programs, that is normal.
    pub fn revive<'a>(
        &self,
        mut hosts: impl Iterator<Item = &'a TestbedHost>,
    ) -> Result<Vec<&'a TestbedHost>> {
        if let Product::Upstream(upstream) = &self.product {
            return hosts
                .try_for_each(|host| upstream.complete(host))
                .map(|()| Vec::new());
        }

        let exited: Vec<&TestbedHost> = hosts.filter(|host| !self.runs(host)).collect();
        self.start(&exited).map(|()| exited)
    }

    pub fn leads(&self, host: &TestbedHost) -> bool {
        self.processes().leads(host)
    }

    /// The leader, if there is one within some seconds.
    pub fn leader(&self) -> Option<&TestbedHost> {
        (0..25).find_map(|attempt| {
            std::thread::sleep(LOOK_INTERVAL * attempt.min(1));
            self.servers.iter().find(|host| self.leads(host))
        })
    }

    /// Copies the logs of all hosts.
    pub fn save_logs(&self, into: &Path) -> Result<()> {
        for host in self.nodes().chain(&self.witness).chain([&self.spare]) {
            let files = std::fs::read_dir(self.processes().folder().join(&host.name))
                .into_iter()
                .flatten()
                .flatten();

            for file in files.filter(|file| {
                file.path()
                    .extension()
                    .is_some_and(|extension| extension == "log")
            }) {
                std::fs::copy(
                    file.path(),
                    into.join(format!("{}-{}", host.name, file.file_name().display())),
                )?;
            }
        }

        Ok(())
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        self.clients
            .iter()
            .chain([&self.spare])
            .for_each(TestbedHost::remove);
    }
}
