//! A cluster of `kontiki local` on the containerd of this machine, for tests that need containers.

use std::hash::{BuildHasher as _, RandomState};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::cluster::{cache, kontiki};
use crate::wait::Wait;

/// The programs that a node needs, and the folders where Debian installs those that are not on the search path.
const PROGRAMS: [&str; 6] = ["containerd", "ctr", "runc", "ip", "nft", "iptables"];
const PROGRAM_FOLDERS: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];
const CNI_FOLDERS: [&str; 2] = ["/usr/lib/cni", "/opt/cni/bin"];
const BUSYBOX: &str = "/bin/busybox";

/// A cluster with one server; deleted when dropped.
pub struct LocalCluster {
    pub name: String,
    /// The administrator's kubeconfig.
    pub kubeconfig: PathBuf,
    /// The port of 127.0.0.1 that is forwarded to the Service `web`.
    pub published: u16,
    api_port: u16,
    servers: u8,
    agents: u8,
    has_witness: bool,
    data: tempfile::TempDir,
    environment: Vec<(&'static str, String)>,
    limits: Vec<String>,
}

impl LocalCluster {
    /// The reason why this machine cannot run a node, if there is one.
    pub fn unfit() -> Option<String> {
        let root = std::fs::metadata("/proc/self").is_ok_and(|me| me.uid() == 0);

        if !root {
            return Some("not root".to_owned());
        }

        let mut missing: Vec<&str> = PROGRAMS.into_iter().filter(|program| !found(program)).collect();

        if !CNI_FOLDERS
            .iter()
            .any(|folder| Path::new(folder).join("bridge").exists())
        {
            missing.push("CNI plugins");
        }

        if !Path::new(BUSYBOX).exists() {
            missing.push("busybox-static");
        }

        (!missing.is_empty()).then(|| format!("not found: {}", missing.join(", ")))
    }

    /// Creates the cluster with the images of the examples and waits until its node is Ready.
    pub fn create(purpose: &str) -> Result<Self> {
        Self::create_hosts(purpose, 1, 0)
    }

    /// Like [`LocalCluster::create`], with several servers and further worker nodes.
    pub fn create_hosts(purpose: &str, servers: u8, agents: u8) -> Result<Self> {
        Self::create_hosts_with(purpose, (servers, agents), Vec::new())
    }

    /// Like [`LocalCluster::create_hosts`], with the host `witness-0`.
    pub fn create_with_witness(purpose: &str, servers: u8, agents: u8) -> Result<Self> {
        Self::create_from(purpose, (servers, agents), true, Vec::new(), &[])
    }

    /// Like [`LocalCluster::create_hosts`], with these variables in the environment of the hosts.
    pub fn create_hosts_with(
        purpose: &str,
        hosts: (u8, u8),
        environment: Vec<(&'static str, String)>,
    ) -> Result<Self> {
        Self::create_from(purpose, hosts, false, environment, &[])
    }

    /// Like [`LocalCluster::create`], with these options of `prlimit` for all processes of the cluster.
    pub fn create_limited(purpose: &str, limits: &[&str]) -> Result<Self> {
        Self::create_from(purpose, (1, 0), false, Vec::new(), limits)
    }

    fn create_from(
        purpose: &str,
        (servers, agents): (u8, u8),
        has_witness: bool,
        environment: Vec<(&'static str, String)>,
        limits: &[&str],
    ) -> Result<Self> {
        let images = images()?;
        let data = tempfile::tempdir()?;
        let name = format!("{purpose}-{}", std::process::id());
        let kubeconfig = data.path().join("kontiki").join(&name).join("kubeconfig");

        // Created first, so that the cluster is also deleted if its start fails.
        let published = free_port()?;
        let api_port = free_port()?;
        let limits = limits.iter().map(ToString::to_string).collect();

        let local = Self {
            name,
            kubeconfig,
            published,
            api_port,
            servers,
            agents,
            has_witness,
            data,
            environment,
            limits,
        };

        local.start(&[images.join("busybox.tar")])?;
        Ok(local)
    }

    /// Starts the cluster if it does not run, and waits until its node is Ready.
    pub fn start(&self, images: &[PathBuf]) -> Result<()> {
        let mut create = self.command("create")?;
        create.arg("--offline");

        create.args([
            "--api-port",
            &self.api_port.to_string(),
            "-p",
            &format!("{}:web", self.published),
        ]);

        create.args([
            "--servers",
            &self.servers.to_string(),
            "--agents",
            &self.agents.to_string(),
        ]);

        create.args(self.has_witness.then_some("--witness"));

        for image in images {
            create.arg("--image").arg(image);
        }

        if !create
            .stdout(Stdio::null())
            .status()
            .context("kontiki local create")?
            .success()
        {
            bail!("kontiki local create {} failed", self.name);
        }

        Ok(())
    }

    /// Loads an archive of images into the node.
    pub fn load(&self, archive: &Path) -> Result<()> {
        let loaded = self
            .named(&["image", "load"])?
            .arg(archive)
            .stdout(Stdio::null())
            .status();

        if !loaded.context("kontiki local image load")?.success() {
            bail!("cannot load {}", archive.display());
        }

        Ok(())
    }

    /// A command of `kontiki local` for one host, such as `kill`.
    pub fn for_host(&self, verb: &[&str], host: &str) -> Result<Command> {
        self.named(&[verb, &[host]].concat())
    }

    /// `kontiki local WORDS --name NAME`
    pub fn named(&self, words: &[&str]) -> Result<Command> {
        self.local(&[words, &["--name", &self.name]].concat())
    }

    /// Runs [`LocalCluster::for_host`].
    pub fn on_host(&self, verb: &[&str], host: &str) -> Result<()> {
        let output = self.for_host(verb, host)?.output()?;

        if !output.status.success() {
            bail!(
                "kontiki local {} {host}: {}",
                verb.join(" "),
                String::from_utf8_lossy(&output.stderr)
            );
        }

        Ok(())
    }

    /// Kills the kontiki process of the node with SIGKILL. Its containers continue to run.
    pub fn kill(&self) -> Result<()> {
        let file = self.folder().join("server-0").join("kontiki.pid");
        let pid = std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;

        if !Command::new("kill").args(["-9", pid.trim()]).status()?.success() {
            bail!("process {pid} does not run");
        }

        // A zombie keeps its process id, but has no command line.
        let command = Path::new("/proc").join(pid.trim()).join("cmdline");
        let is_gone = || Ok(!std::fs::read(&command).is_ok_and(|words| !words.is_empty()));
        Wait::MINUTE.block_until("the killed process has exited", is_gone)
    }

    /// Deletes the cluster and returns what is left of it on this machine, which should be nothing.
    pub fn delete(self) -> Result<Vec<String>> {
        if !self
            .command("delete")?
            .status()
            .context("kontiki local delete")?
            .success()
        {
            bail!("kontiki local delete {} failed", self.name);
        }

        let mut left = Vec::new();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;

        left.extend(
            mounts
                .lines()
                .filter(|line| line.contains(&self.name))
                .map(|line| format!("mount {line}")),
        );

        for process in std::fs::read_dir("/proc")?.flatten() {
            let command = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
            let command = String::from_utf8_lossy(&command).replace('\0', " ");

            if command.contains(&self.name) {
                left.push(format!("process {command}"));
            }
        }

        for folder in ["/run/netns".into(), self.data.path().join("kontiki")] {
            left.extend(named_after(&folder, &self.name));
        }

        for hierarchy in std::fs::read_dir("/sys/fs/cgroup")?.flatten() {
            left.extend(named_after(&hierarchy.path().join("kontiki"), &self.name));
        }

        left.extend(named_after(Path::new("/sys/fs/cgroup/kontiki"), &self.name));
        Ok(left)
    }

    /// The network namespace that connects the hosts and is outside the pod network.
    pub fn outside(&self) -> String {
        format!("kontiki-{}", self.name)
    }

    /// The folder with all files of this cluster.
    pub fn folder(&self) -> PathBuf {
        self.data.path().join("kontiki").join(&self.name)
    }

    /// `kontiki local VERB NAME`
    pub fn command(&self, verb: &str) -> Result<Command> {
        self.local(&[verb, &self.name])
    }

    fn local(&self, words: &[&str]) -> Result<Command> {
        let mut command = Command::new(kontiki()?);

        if !self.limits.is_empty() {
            command = Command::new("prlimit");
            command.args(&self.limits).arg(kontiki()?);
        }

        command.arg("local").args(words);

        command
            .env("XDG_DATA_HOME", self.data.path())
            .envs(self.environment.iter().cloned());

        Ok(command)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // If a test has failed, a failure of the deletion adds nothing.
        if let Ok(mut delete) = self.command("delete") {
            let _ = delete.status();
        }
    }
}

/// The image archives of the examples, which are built once and kept in the cache.
pub fn images() -> Result<PathBuf> {
    let images = cache()?.join("images");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/images/build");

    let built = Command::new("sh")
        .arg(script)
        .arg(&images)
        .status()
        .context("examples/images/build")?;

    if !built.success() {
        bail!("examples/images/build {} failed", images.display());
    }

    Ok(images)
}

/// The entries of a folder whose name contains `name`. A folder that does not exist has none.
fn named_after(folder: &Path, name: &str) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().contains(name));
    named.map(|entry| entry.path().display().to_string()).collect()
}

/// Waits until no other test runs a node in the cgroup `kubepods` of the machine, and keeps the others out until the result
/// is dropped. The nodes of [`LocalCluster`] have cgroups of their own.
pub fn lock_kubepods() -> Result<std::fs::File> {
    let file = std::fs::File::open("/sys/fs/cgroup")?;
    file.lock().context("cannot lock /sys/fs/cgroup")?;
    Ok(file)
}

/// A port that is free now. The kernel picks none this low, so the sockets of other tests do not take it before its use.
pub fn free_port() -> Result<u16> {
    let random = RandomState::new();

    for attempt in 0..100 {
        let port = 20_000 + u16::try_from(random.hash_one(attempt) % 10_000)?;

        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }

    bail!("no port between 20000 and 29999 is free")
}

fn found(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();

    std::env::split_paths(&path)
        .chain(PROGRAM_FOLDERS.iter().map(PathBuf::from))
        .any(|folder| folder.join(program).exists())
}
