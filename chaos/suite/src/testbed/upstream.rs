//! Upstream's control plane as kubeadm arranges it: on each host an etcd member, an API server that uses this member, a
//! controller manager and a scheduler.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard};

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::process::Process;
use tests::upstream::{TOKEN, kubeconfig_text};

use super::host::{API_PORT, ProductProcesses, TestbedHost};
use super::shell::{ip, run, wait};

const ETCD: &str = "http://127.0.0.1:2379";

const CERTIFICATE: &str = "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=upstream -keyout key -out certificate \
                           -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";

pub struct UpstreamProcesses {
    pub switch: String,
    hosts: Vec<TestbedHost>,
    programs: PathBuf,
    /// The processes of each host, by their position in [`UpstreamProcesses::commands`].
    running: Mutex<BTreeMap<(String, usize), Process>>,
    folder: tempfile::TempDir,
}

impl UpstreamProcesses {
    /// Creates the hosts and the keys, and starts nothing.
    pub fn new(programs: &Path, servers: u8) -> Result<Self> {
        programs
            .join("etcd")
            .metadata()
            .with_context(|| format!("no etcd in {}", programs.display()))?;

        let switch = format!("upstream-chaos-{}", std::process::id());
        let hosts = TestbedHost::several(&switch, "server", 1, servers);
        let programs = programs.canonicalize()?;
        let folder = tempfile::tempdir()?;

        let upstream = Self {
            switch,
            hosts,
            programs,
            running: Mutex::default(),
            folder,
        };

        let switch = &upstream.switch;
        let folder = upstream.folder();
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add br0 up type bridge"))?;

        for host in &upstream.hosts {
            host.plug_into(switch)?;
            std::fs::create_dir(folder.join(&host.name))?;
        }

        run(Command::new("openssl")
            .args(CERTIFICATE.split_whitespace())
            .current_dir(&folder))?;

        std::fs::write(
            folder.join("tokens"),
            format!("{TOKEN},admin,admin,system:masters\n"),
        )?;

        std::fs::write(
            folder.join("kubeconfig"),
            kubeconfig_text(API_PORT, &std::fs::read(folder.join("certificate"))?),
        )?;

        Ok(upstream)
    }

    fn commands(&self, TestbedHost { name, address, .. }: &TestbedHost) -> [String; 4] {
        let members: Vec<String> = self
            .hosts
            .iter()
            .map(|host| format!("{}=http://{}:2380", host.name, host.address))
            .collect();

        [
            format!(
                "etcd --name={name} --data-dir={name}/etcd --listen-client-urls={ETCD} --advertise-client-urls={ETCD} \
                 --listen-peer-urls=http://{address}:2380 --initial-advertise-peer-urls=http://{address}:2380 \
                 --initial-cluster={}",
                members.join(",")
            ),
            format!(
                "kube-apiserver --etcd-servers={ETCD} --advertise-address={address} --token-auth-file=tokens \
                 --tls-cert-file=certificate --tls-private-key-file=key --authorization-mode=Node,RBAC \
                 --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=https://kubernetes.default.svc \
                 --service-account-key-file=key --service-account-signing-key-file=key"
            ),
            "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0".to_owned(),
            "kube-scheduler --kubeconfig=kubeconfig --secure-port=0".to_owned(),
        ]
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<(String, usize), Process>> {
        let mut running = self.running.lock().expect("no panic while the lock is held");
        running.retain(|_, process| process.is_running());
        running
    }

    /// Starts the programs of a host that do not run, as its kubelet would. Controllers exit when they lose their lease.
    pub fn complete(&self, host: &TestbedHost) -> Result<()> {
        for (position, line) in self.commands(host).iter().enumerate() {
            let (program, flags) = line.split_once(' ').context("a program with flags")?;

            if let std::collections::btree_map::Entry::Vacant(place) =
                self.running().entry((host.name.clone(), position))
            {
                let mut command = host.command(self.programs.join(program));
                command.args(flags.split_whitespace()).current_dir(self.folder());

                place.insert(Process::spawn(
                    &mut command,
                    &self.folder().join(&host.name).join(format!("{program}.log")),
                )?);
            }
        }

        Ok(())
    }
}

fn id(process: &Process) -> Pid {
    Pid::from_raw(process.pid() as i32)
}

fn fetch(host: &TestbedHost, url: &str) -> Result<String> {
    run(host
        .command("curl")
        .args(["-skf", "-m", "2", "--noproxy", "*", url]))
}

impl ProductProcesses for UpstreamProcesses {
    fn folder(&self) -> PathBuf {
        self.folder.path().to_owned()
    }

    fn ids(&self, host: &TestbedHost) -> Vec<Pid> {
        self.running()
            .iter()
            .filter(|((name, _), _)| *name == host.name)
            .map(|(_, process)| id(process))
            .collect()
    }

    fn restart(&self, host: &TestbedHost) -> Result<()> {
        for key in (0..4).rev().map(|position| (host.name.clone(), position)) {
            self.running()
                .get(&key)
                .map(|process| kill(id(process), Signal::SIGTERM))
                .transpose()?;

            wait("a program of upstream has stopped", || {
                !self.running().contains_key(&key)
            })?;
        }

        self.complete(host)?;
        let ready = format!("{}/readyz", host.url());

        wait("upstream's API server is ready", || {
            self.complete(host).and_then(|()| fetch(host, &ready)).is_ok()
        })
    }

    fn leads(&self, host: &TestbedHost) -> bool {
        let metrics = fetch(host, &format!("{ETCD}/metrics"));
        metrics.is_ok_and(|text| text.lines().any(|line| line == "etcd_server_is_leader 1"))
    }
}

impl Drop for UpstreamProcesses {
    fn drop(&mut self) {
        self.hosts.iter().for_each(TestbedHost::remove);

        // Its creation may have failed.
        let _ = ip(&format!("netns del {}", self.switch));
    }
}
