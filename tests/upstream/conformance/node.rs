//! A cluster of `kontiki local` with the images of the suite. The suite runs inside the network namespace of the first host:
//! tests connect to the addresses of nodes, pods and Services. For network.tsv the cluster has addresses for load balancers, and
//! the suite is a client outside of it.

use std::path::{Path, PathBuf};
use std::process::Command;

use ::tests::local::LocalCluster;
use ::tests::process::Process;
use anyhow::{Context as _, Result, bail};

const POOL: &str = "--from-literal=addresses=172.30.0.210-172.30.0.250,fd00:172:30::200/120";
/// The address of the first host.
const HOST: &str = "172.30.0.1";
/// The port of the registry on the first host. Tests start their own at port 5000.
const REGISTRY: u16 = 5050;
/// The address and port of the API inside the host.
const API: &str = "172.30.0.1:6443";

/// The cluster and how it is reached from inside the host.
pub struct ConformanceCluster {
    /// The process that serves the images.
    registry: Process,
    local: LocalCluster,
    servers: u8,
    agents: u8,
    is_outside: bool,
    /// The administrator's kubeconfig with the address of the node.
    pub kubeconfig: PathBuf,
}

impl ConformanceCluster {
    /// Creates the images if the folder does not have them, and the cluster. A test of rest.tsv needs a cluster that
    /// `keeps_few_pods` after they have ended. With the programs in `cri_o`, the nodes run CRI-O and pull every image.
    pub fn create(
        binaries: &Path,
        (servers, agents): (u8, u8),
        family: Option<&str>,
        keeps_few_pods: bool,
        cri_o: Option<&Path>,
    ) -> Result<Self> {
        let images = images(binaries)?;

        let mut environment: Vec<_> = family
            .map(|family| ("KONTIKI_IP_FAMILY", family.to_owned()))
            .into_iter()
            .collect();

        environment.extend(keeps_few_pods.then(|| ("KONTIKI_TERMINATED_POD_GC_THRESHOLD", "100".to_owned())));
        let local = LocalCluster::create_hosts_with("conformance", (servers, agents), environment)?;

        if cri_o.is_none() {
            local.load(&images)?;
        }

        let kubeconfig = local.folder().join("kubeconfig-inside");
        let text = std::fs::read_to_string(&local.kubeconfig).context("the kubeconfig of the cluster")?;
        std::fs::write(&kubeconfig, inside(&text))?;
        let registry = registry(&network(&local, "server-0"), &images)?;

        let node = Self {
            registry,
            local,
            servers,
            agents,
            is_outside: family.is_some(),
            kubeconfig,
        };

        for host in node.hosts() {
            node.check_apart(&host)?;

            match cri_o {
                Some(programs) => node.restart_with_cri_o(&host, programs)?,
                None => node.pull_from_registry(&host)?,
            }
        }

        if let Some(family) = family {
            node.move_client(family)?;
            node.add_zones(binaries)?;

            node.kubectl(
                binaries,
                &format!("-n kube-system create configmap load-balancer {POOL}"),
            )?;
        }

        Ok(node)
    }

    /// Tests of volumes and of nodes enter process 1 of a node from a pod. That must not be process 1 of the machine.
    fn check_apart(&self, host: &str) -> Result<()> {
        let pid = self.pid_of(host)?;

        for kind in ["pid", "mnt", "net"] {
            let read = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/{kind}"));
            let own = read(&pid.to_string())?;

            anyhow::ensure!(
                own != read("self")?,
                "{host} has the {kind} namespace of the machine"
            );

            anyhow::ensure!(
                own == read(&format!("{pid}/root/proc/1"))?,
                "process 1 of {host} is outside of it"
            );
        }

        Ok(())
    }

    /// Puts each node into a zone of its own. Topology hints do not count the zone of a node with the role of a server.
    pub fn add_zones(&self, binaries: &Path) -> Result<()> {
        let role = "node-role.kubernetes.io/control-plane";
        let label = |host: &String| format!("label node {host} topology.kubernetes.io/zone={host} {role}-");

        self.hosts()
            .iter()
            .try_for_each(|host| self.kubectl(binaries, &label(host)))
    }

    /// Gives the claims in the tests of StatefulSets a size that fits any disk.
    pub fn shrink_claims(&self, binaries: &Path) -> Result<()> {
        let policy = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/upstream/conformance/small-claims.yaml"
        );
        self.kubectl(binaries, &format!("apply --filename {policy}"))
    }

    /// Changes a setting of the cluster, given as `NAME=VALUE`.
    pub fn set(&self, setting: &str) -> Result<()> {
        let mut command = Command::new(::tests::cluster::kontiki()?);

        command
            .args(["config", "set", setting, "--kubeconfig"])
            .arg(&self.local.kubeconfig);

        anyhow::ensure!(command.status()?.success(), "cannot set {setting}");
        Ok(())
    }

    /// Installs the definitions of volume snapshots and their controller, whose manifests are in the folder `snapshots`.
    pub fn add_snapshots(&self, binaries: &Path) -> Result<()> {
        self.kubectl(binaries, "apply --filename snapshots")
    }

    /// Removes what [`ConformanceCluster::add_snapshots`] has installed.
    pub fn remove_snapshots(&self, binaries: &Path) -> Result<()> {
        // A snapshot whose driver a test has removed keeps its finalizer, and with it its definition.
        self.kubectl(binaries, "delete --filename snapshots --wait=false")
    }

    fn kubectl(&self, binaries: &Path, words: &str) -> Result<()> {
        let mut kubectl = Command::new(binaries.join("kubectl"));

        kubectl
            .current_dir(binaries)
            .env("KUBECONFIG", &self.local.kubeconfig)
            .args(words.split(' '));

        anyhow::ensure!(kubectl.status()?.success(), "kubectl {words} failed");
        Ok(())
    }

    /// Lets the suite reach load balancers from another network. It takes any address near the nodes for a replaced one.
    fn move_client(&self, family: &str) -> Result<()> {
        let (client, flags, pool, gateway) = match family {
            "ipv6" => ("2001:db8::1", "nodad", "fd00:172:30::200/120", "fd00:172:30::fe"),
            _ => ("198.51.100.1", "", "172.30.0.192/26", "172.30.0.254"),
        };

        let outside = self.local.outside();

        let mut commands = vec![
            format!("{outside} addr add {client} dev lo {flags}"),
            format!("{outside} route add {pool} dev br0 src {client}"),
        ];

        commands.extend(
            self.hosts()
                .iter()
                .map(|host| format!("{outside}-{host} route add {client} via {gateway}")),
        );

        for words in commands {
            anyhow::ensure!(
                Command::new("ip")
                    .arg("-n")
                    .args(words.split_whitespace())
                    .status()?
                    .success(),
                "ip -n {words} failed"
            );
        }

        Ok(())
    }

    /// Lets a host pull the images of registry.k8s.io from the registry of this program. The folder belongs to the root
    /// directory of the host.
    fn pull_from_registry(&self, host: &str) -> Result<()> {
        let script = format!(
            "d=/etc/containerd/certs.d/registry.k8s.io; mkdir -p $d && echo '[host.\"http://{HOST}:{REGISTRY}\"]' >$d/hosts.toml"
        );

        let mut write = Command::new("nsenter");

        write.args([
            "-t",
            &self.pid_of(host)?.to_string(),
            "-m",
            "-p",
            "sh",
            "-c",
            &script,
        ]);

        if !write.status().context("nsenter")?.success() {
            bail!("cannot configure the registry of {host}");
        }

        Ok(())
    }

    /// Ends the containerd of a host, and starts the host with CRI-O, which pulls from the registry of this program.
    fn restart_with_cri_o(&self, host: &str, programs: &Path) -> Result<()> {
        let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/cri-o");
        self.local.on_host(&["kill", "--containers"], host)?;
        let mut restart = self.local.for_host(&["restart"], host)?;

        restart
            .env("PATH", format!("{scripts}:{}", std::env::var("PATH")?))
            .env("CRI_O_PROGRAMS", std::path::absolute(programs)?)
            .env("CRI_O_REGISTRY", format!("{HOST}:{REGISTRY}"))
            .env("CRI_O_PAUSE_IMAGE", "registry.k8s.io/pause:3.10.2");

        anyhow::ensure!(restart.status()?.success(), "{host} does not start with CRI-O");
        anyhow::ensure!(self.cri_o_storage(host).is_some(), "{host} has not started CRI-O");
        Ok(())
    }

    /// The folder with the images and containers of a host that runs CRI-O.
    pub fn cri_o_storage(&self, host: &str) -> Option<PathBuf> {
        Some(self.folder().join(host).join("cri-o")).filter(|folder| folder.exists())
    }

    /// The process ids of kontiki on all hosts.
    pub fn pids(&self) -> Result<Vec<u32>> {
        self.hosts().iter().map(|host| self.pid_of(host)).collect()
    }

    /// The process id of kontiki on a host.
    pub fn pid_of(&self, host: &str) -> Result<u32> {
        let text = std::fs::read_to_string(self.local.folder().join(host).join("kontiki.pid"))?;

        text.trim()
            .parse()
            .with_context(|| format!("the process id of {host}"))
    }

    /// The folder with the files of the cluster.
    pub fn folder(&self) -> PathBuf {
        self.local.folder()
    }

    /// The name of the cluster.
    pub fn name(&self) -> &str {
        &self.local.name
    }

    /// The names of all hosts.
    pub fn hosts(&self) -> Vec<String> {
        let agents = (0..self.agents).map(|number| format!("agent-{number}"));

        (0..self.servers)
            .map(|number| format!("server-{number}"))
            .chain(agents)
            .collect()
    }

    /// The network namespace in which the suite runs.
    pub fn network(&self) -> PathBuf {
        if self.is_outside {
            Path::new("/run/netns").join(self.local.outside())
        } else {
            self.network_of("server-0")
        }
    }

    /// The network namespace of a host.
    pub fn network_of(&self, host: &str) -> PathBuf {
        network(&self.local, host)
    }

    /// Deletes the cluster and returns what is left of it on this machine, which should be nothing.
    pub fn delete(self) -> Result<Vec<String>> {
        drop(self.registry);
        self.local.delete()
    }
}

fn network(local: &LocalCluster, host: &str) -> PathBuf {
    Path::new("/run/netns").join(format!("kontiki-{}-{host}", local.name))
}

/// Starts a registry with the images of the archive in a network namespace.
fn registry(network: &Path, archive: &Path) -> Result<Process> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("upstream/conformance/registry.py");
    let mut serve = Command::new("nsenter");

    serve
        .arg(format!("--net={}", network.display()))
        .arg("python3")
        .arg(script)
        .arg(archive);

    Ok(Process::from(
        serve
            .args([HOST, &REGISTRY.to_string()])
            .spawn()
            .context("the registry")?,
    ))
}

/// The archive with the suite's images, which is created once.
fn images(binaries: &Path) -> Result<PathBuf> {
    let archive = binaries.join("images.tar");

    if !archive.exists() {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("upstream/conformance/images.py");
        let mut pack = Command::new("python3");

        pack.arg(script)
            .arg(&archive)
            .arg("--agnhost")
            .arg(binaries.join("agnhost"));

        pack.arg("--rootfs").arg(binaries.join("rootfs"));

        if !pack.status().context("python3")?.success() {
            bail!("cannot create the images of the suite");
        }
    }

    Ok(archive)
}

/// Replaces the address of the API with the one that is reachable inside the host.
fn inside(kubeconfig: &str) -> String {
    let line = |line: &str| match line.split_once("server: ") {
        Some((before, _)) => format!("{before}server: https://{API}\n"),
        None => format!("{line}\n"),
    };

    kubeconfig.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubeconfig_names_the_node() {
        let text = "clusters:\n- cluster:\n    server: https://127.0.0.1:1234\n  name: a\n";
        let expected = "clusters:\n- cluster:\n    server: https://172.30.0.1:6443\n  name: a\n";
        assert_eq!(inside(text), expected);
    }
}
