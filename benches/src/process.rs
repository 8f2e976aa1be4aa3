//! Starts and stops kontiki. All its files are in a temporary folder that is removed afterwards.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

/// Time to wait for a server to end before it is killed.
const STOP_MAX: Duration = Duration::from_secs(10);

/// A running kontiki.
pub struct KontikiProcess {
    child: Child,
    /// The path of its kubeconfig.
    pub kubeconfig: PathBuf,
    /// When the process was started.
    pub began: Instant,
    _folder: TempDir,
}

impl KontikiProcess {
    /// Starts `kontiki dev` and waits until it prints the path of its kubeconfig.
    pub fn dev(program: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        let folder = TempDir::new()?;
        Self::spawn(Command::new(program).arg("dev").args(flags), folder)
    }

    /// Starts `kontiki server --no-agent` with a separate data directory. All writes are durable, as upstream's are.
    pub fn server(program: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        Self::server_of(Command::new(program), flags)
    }

    /// Like [`Self::server`], for a command that ends with the program.
    pub fn server_of(mut command: Command, flags: &[&str]) -> anyhow::Result<Self> {
        let folder = TempDir::new()?;

        // With port 0, the kubeconfig would not contain the port. The free ports that are found here are used again at
        // once.
        let [port, peer_port] = [
            TcpListener::bind("127.0.0.1:0")?,
            TcpListener::bind("127.0.0.1:0")?,
        ]
        .map(|listener| listener.local_addr().map(|address| address.port().to_string()));

        command.args([
            "server",
            "--no-agent",
            "--bind",
            "127.0.0.1",
            "--tls-san",
            "127.0.0.1",
        ]);

        // The endpoints of the service `kubernetes` must not contain a loopback address. No client connects to this
        // one.
        command.args([
            "--advertise-address",
            "192.0.2.1",
            "--port",
            &port?,
            "--peer-port",
            &peer_port?,
        ]);

        command
            .args(flags)
            .arg("--data-dir")
            .arg(folder.path().join("data"));

        command.arg("--kubeconfig").arg(folder.path().join("kubeconfig"));
        let kontiki = Self::spawn(&mut command, folder)?;
        let text = std::fs::read_to_string(&kontiki.kubeconfig)?;
        std::fs::write(&kontiki.kubeconfig, text.replace("192.0.2.1", "127.0.0.1"))?;
        Ok(kontiki)
    }

    fn spawn(command: &mut Command, folder: TempDir) -> anyhow::Result<Self> {
        let log = folder.path().join("log");
        let began = Instant::now();

        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(&log)?)
            .spawn()
            .with_context(|| format!("starting {}", command.get_program().display()))?;

        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("a piped stdout")).read_line(&mut line)?;
        let value = line.trim_start_matches("export ").strip_prefix("KUBECONFIG=");

        let Some(path) = value.and_then(|rest| rest.split_whitespace().next()) else {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            stop(&mut child);
            bail!("kontiki did not become ready: {line:?} {}", log.trim());
        };

        Ok(Self {
            child,
            kubeconfig: path.into(),
            began,
            _folder: folder,
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for KontikiProcess {
    fn drop(&mut self) {
        stop(&mut self.child);
    }
}

/// Removes a program from the page cache, as a restart of the machine would. The kernel maps a file in the units in which it is
/// cached, so the resident memory of a process depends on how its program was written or read before.
pub fn uncache(program: &Path) -> anyhow::Result<()> {
    // The name of a program in PATH, or a mistake that its start reports.
    let Ok(file) = std::fs::File::open(program) else {
        return Ok(());
    };

    file.sync_all()?;

    Ok(posix_fadvise(
        &file,
        0,
        0,
        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
    )?)
}

fn stop(child: &mut Child) {
    if let Ok(pid) = i32::try_from(child.id()) {
        // It may have ended already.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }

    let signalled = Instant::now();

    while signalled.elapsed() < STOP_MAX {
        if matches!(child.try_wait(), Ok(Some(_)) | Err(_)) {
            return;
        }

        std::thread::sleep(Duration::from_millis(20));
    }

    let _ = child.kill();
    let _ = child.wait();
}
