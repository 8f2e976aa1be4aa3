//! Clusters for tests, started with the program that users run, and kubectl in the supported versions.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};

/// The kubectl versions that play every story: the oldest supported one, two between, and that of the served
/// Kubernetes.
pub const KUBECTLS: [&str; 4] = ["1.27", "1.30", "1.33", "1.36"];

/// The kubectl versions that play stories on a node, where each version needs a cluster with containers. The versions
/// differ in their output, which the stories without a node compare for all of them.
pub const KUBECTLS_ON_A_NODE: [&str; 2] = ["1.27", "1.36"];

/// The `kontiki` program under test: that of the variable `KONTIKI`, or the one that was built beside this test.
pub fn kontiki() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("KONTIKI") {
        return Ok(std::path::absolute(path)?);
    }

    built("kontiki")
}

/// A program of the workspace, in the profile of the running one.
pub fn built(name: &str) -> Result<PathBuf> {
    let test = std::env::current_exe().context("the path of this test")?;

    // A test is target/PROFILE/build/PACKAGE/HASH/out/TEST, a program target/PROFILE/PROGRAM.
    let folders = test.ancestors().skip(1).take(5);

    folders
        .map(|folder| folder.join(name))
        .find(|binary| binary.is_file())
        .with_context(|| format!("{name} is not built beside this test: cargo build -p {name}"))
}

/// The folder for clients and images: that of the variable `KONTIKI_CACHE`, or `kontiki` in the cache of the user.
pub fn cache() -> Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).map(PathBuf::from);

    set("KONTIKI_CACHE")
        .or_else(|| {
            set("XDG_CACHE_HOME")
                .or_else(|| set("HOME").map(|home| home.join(".cache")))
                .map(|cache| cache.join("kontiki"))
        })
        .context("HOME is not set")
}

/// Creates a folder with a `kubectl` of the given version. `.ci/deps clients` installs the versions.
pub fn kubectl(version: &str, into: &Path) -> Result<PathBuf> {
    let binary = cache()?.join("clients").join(format!("kubectl-{version}"));

    if !binary.exists() {
        bail!(
            "{} does not exist; install it with `sh .ci/deps clients`",
            binary.display()
        );
    }

    let folder = into.join(format!("kubectl-{version}"));
    std::fs::create_dir_all(&folder)?;
    let link = folder.join("kubectl");

    if !link.exists() {
        std::os::unix::fs::symlink(&binary, &link)?;
    }

    Ok(folder)
}

/// `kontiki dev`, stopped when dropped.
pub struct DevServer {
    child: Child,
    /// The administrator's kubeconfig.
    pub kubeconfig: PathBuf,
}

impl DevServer {
    /// Starts it and waits until it is ready.
    pub fn start(arguments: &[&str]) -> Result<Self> {
        Self::logging(arguments, Stdio::inherit())
    }

    /// Like [`DevServer::start`], with another destination for the log.
    pub fn logging(arguments: &[&str], log: Stdio) -> Result<Self> {
        Self::of(Command::new(kontiki()?), arguments, log)
    }

    /// Like [`DevServer::of`], for a server that is started several times with this data directory. `folder` gets the files
    /// `kubeconfig` and `log`.
    pub fn with_data(command: Command, data: &Path, folder: &Path, flags: &[&str]) -> Result<Self> {
        let kubeconfig = folder.join("kubeconfig");
        let log = folder.join("log");

        let files = [
            "--data-dir",
            &data.to_string_lossy(),
            "--kubeconfig",
            &kubeconfig.to_string_lossy(),
        ];

        let file = std::fs::File::options().create(true).append(true).open(&log)?;

        Self::of(command, &[flags, &files].concat(), file.into())
            .with_context(|| std::fs::read_to_string(log).unwrap_or_default())
    }

    /// Like [`DevServer::logging`], with a command that starts the program in a special environment.
    pub fn of(mut command: Command, arguments: &[&str], log: Stdio) -> Result<Self> {
        let mut child = command
            .arg("dev")
            .args(arguments)
            .stdout(Stdio::piped())
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .context("starting kontiki dev")?;

        let stdout = child.stdout.take().context("a piped stdout")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;

        let path = line
            .strip_prefix("KUBECONFIG=")
            .and_then(|rest| rest.split_whitespace().next());

        let Some(path) = path else {
            bail!("kontiki dev printed {line:?} instead of KUBECONFIG=…")
        };

        Ok(Self {
            kubeconfig: PathBuf::from(path),
            child,
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for DevServer {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }

        // Ctrl-C, as a user would stop it. It then removes its temporary files.
        let _ = Command::new("kill")
            .args(["-INT", &self.child.id().to_string()])
            .status();

        let _ = self.child.wait();
    }
}

/// The library that gives a process another clock, if Debian's package faketime is installed. The process must be linked
/// dynamically.
pub fn faketime() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.flatten();

    folders
        .map(|folder| folder.path().join("faketime/libfaketime.so.1"))
        .find(|library| library.exists())
}
