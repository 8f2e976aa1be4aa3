//! The metrics of a node, as a kubelet serves them: half a CPU and a GiB of memory are in use.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use tests::process::Process;

use super::stage::OperatorCluster;

pub(crate) const PORT: u16 = 10250;

/// A server for the file `metrics/resource`, and the thread that keeps the file up to date.
pub(crate) struct Kubelet {
    _server: Process,
    stopping: Arc<AtomicBool>,
    writer: Option<JoinHandle<()>>,
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);

        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// Starts the server on the host of the stage.
pub(crate) fn serve(stage: &OperatorCluster) -> Result<Kubelet> {
    let folder = stage.folder.path().join("kubelet");
    std::fs::create_dir_all(folder.join("metrics"))?;

    let made = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            "/CN=worker",
            "-days",
            "1",
        ])
        .args(["-keyout", "key.pem", "-out", "certificate.pem"])
        .current_dir(&folder)
        .stderr(Stdio::null())
        .status()
        .context("creating a certificate with openssl")?;

    ensure!(made.success(), "openssl req: {made}");
    write(&folder)?;

    // With -HTTP, the files contain whole responses.
    let server = stage
        .command(Path::new("openssl"))
        .args([
            "s_server",
            "-HTTP",
            "-quiet",
            "-cert",
            "certificate.pem",
            "-key",
            "key.pem",
            "-accept",
        ])
        .arg(format!("127.0.0.1:{PORT}"))
        .current_dir(&folder)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;

    let stopping = Arc::new(AtomicBool::new(false));

    let writer = std::thread::spawn({
        let stopping = stopping.clone();

        move || {
            while !stopping.load(Ordering::Relaxed) {
                write(&folder).expect("the folder exists until the test ends");
                std::thread::sleep(Duration::from_millis(200));
            }
        }
    });

    Ok(Kubelet {
        _server: server.into(),
        stopping,
        writer: Some(writer),
    })
}

/// Replaces the file at once, so that the server never reads a part of it.
fn write(folder: &Path) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    let used = (now % 1_000_000_000) as f64 / 2000.0;

    let text = format!(
        "HTTP/1.0 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n\r\n\
         # TYPE node_cpu_usage_seconds_total counter\n\
         node_cpu_usage_seconds_total {used} {now}\n\
         # TYPE node_memory_working_set_bytes gauge\n\
         node_memory_working_set_bytes 1073741824 {now}\n"
    );

    std::fs::write(folder.join("new"), text)?;

    Ok(std::fs::rename(
        folder.join("new"),
        folder.join("metrics/resource"),
    )?)
}
