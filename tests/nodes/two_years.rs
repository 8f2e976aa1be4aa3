//! Two servers and a worker node run for two years of their clock. All certificates are renewed several times, no process is
//! restarted, and new connections between all of them succeed.
//!
//! libfaketime gives the processes another date. The test moves it forward in steps, each shorter than the time between the
//! renewal of a certificate and its end. Timers are not faked.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{faketime, kontiki};
use tests::hosts::Hosts;
use tests::local::lock_kubepods;
use tests::process::Process;
use tests::server::Cluster;
use tests::wait::Wait;

/// A running process looks for due certificates every ten seconds.
const WAIT: Wait = Wait::seconds(90).every_ms(500);
const STEP_DAYS: u64 = 61;
const STEPS: u64 = 12;
const DAY: u64 = 24 * 3600;
const WORKER: usize = 2;

/// Runs the worker node with its own copies of /etc and /var, and containerd beside it, so that nothing on the machine
/// changes.
const WITH_RUNTIME: &str = r#"
set -e
mount --make-rprivate /
mount -t tmpfs tmpfs "$0"
for folder in etc var; do
  mkdir -p "$0/$folder" "$0/$folder.work"
  mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$0/$folder,workdir=$0/$folder.work" "/$folder"
done
cat >"$0/containerd.toml" <<END
version = 2
root = "$0/root"
state = "$0/state"
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs"]
[grpc]
address = "$0/socket"
[ttrpc]
address = "$0/socket.ttrpc"
[plugins."io.containerd.grpc.v1.cri"]
disable_apparmor = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
END
containerd --config "$0/containerd.toml" >"$0/containerd.log" 2>&1 &
until [ -S "$0/socket" ]; do sleep 0.1; done
export LD_PRELOAD="$PRELOAD"
exec "$@" --runtime-endpoint "$0/socket"
"#;

/// A cluster and the date of its processes.
struct Dated {
    worker: Option<Process>,
    /// The third host has the worker node in place of its server.
    cluster: Cluster,
    library: PathBuf,
    days: u64,
}

impl Dated {
    /// Sets the date of all processes.
    fn set_date(&mut self, days: u64) -> Result<()> {
        self.days = days;
        let file = self.cluster.folder.path().join("clock");

        // Renamed, so that no process reads half of it.
        std::fs::write(file.with_extension("new"), format!("+{}\n", days * DAY))?;
        Ok(std::fs::rename(file.with_extension("new"), file)?)
    }

    /// Gives a command the date of the cluster. `PRELOAD` is for programs that it starts.
    fn dated(&self, command: &mut Command, variable: &str) {
        command
            .env(variable, &self.library)
            .env(
                "FAKETIME_TIMESTAMP_FILE",
                self.cluster.folder.path().join("clock"),
            )
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("NO_FAKE_STAT", "1");
    }

    fn start_server(&mut self, host: usize, flags: &[&str]) -> Result<()> {
        let mut command = self.cluster[host].with_flags(flags)?;
        self.dated(&mut command, "LD_PRELOAD");
        self.cluster[host].wait = WAIT;
        self.cluster[host].serve(command)
    }

    fn start_worker(&mut self) -> Result<()> {
        let folder = self.cluster.folder.path();
        let host = &self.cluster[WORKER];
        let machine = folder.join("machine");
        std::fs::create_dir(&machine)?;
        let mut command = host.command(Path::new("unshare"));

        command
            .args([
                "--mount",
                "--pid",
                "--fork",
                "--kill-child",
                "sh",
                "-c",
                WITH_RUNTIME,
            ])
            .arg(machine);

        command
            .arg(kontiki()?)
            .args(["agent", "--name", "worker", "--join", "https://172.31.7.1:6443"]);

        command
            .arg("--token-file")
            .arg(self.cluster[0].data.join("server/agent-token"));

        command.arg("--data-dir").arg(&host.data);
        self.dated(&mut command, "PRELOAD");
        self.worker = Some(Process::spawn(&mut command, &folder.join("worker.log"))?);
        Ok(())
    }

    /// The date and the end of each log.
    fn state(&self) -> String {
        let logs = [
            self.cluster[0].log(),
            self.cluster[1].log(),
            self.worker.iter().map(Process::log).collect(),
        ];

        format!(
            "after {} days:\n{}",
            self.days,
            logs.map(|log| tail(&log)).join("\n--\n")
        )
    }

    /// The certificates of a host, as the administrator sees them.
    fn certificates(&self, host: usize) -> Result<Vec<Value>> {
        Ok(serde_json::from_slice(
            &self.administer(host, &["cert", "list", "-o", "json"])?,
        )?)
    }

    /// Runs a command with the files of a host, and returns what it prints.
    fn administer(&self, host: usize, arguments: &[&str]) -> Result<Vec<u8>> {
        let mut command = Command::new(kontiki()?);

        command
            .args(arguments)
            .arg("--data-dir")
            .arg(&self.cluster[host].data);

        self.dated(&mut command, "LD_PRELOAD");
        let output = command.output()?;

        ensure!(
            output.status.success(),
            "{arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );

        Ok(output.stdout)
    }

    /// A new connection to a server, with the administrator's present kubeconfig.
    async fn api(&self, host: usize) -> Result<ApiConnection> {
        let endpoint = &self.cluster[host].endpoint;

        endpoint
            .connect_as(&ApiAccess::read(&endpoint.kubeconfig)?.ahead(Duration::from_secs(self.days * DAY)))
            .await
    }

    /// Whether the first server accepts a write that the second one shows, and the worker node is Ready and answers.
    async fn works(&self) -> Result<bool> {
        let name = format!("day-{}", self.days);
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        let path = "/api/v1/namespaces/default/configmaps";
        let (status, answer) = self.api(0).await?.send(Method::POST, path, Some(&object)).await?;

        ensure!(
            status == StatusCode::CREATED || status == StatusCode::CONFLICT,
            "{answer}"
        );

        let mut second = self.api(1).await?;
        let (status, answer) = second.send(Method::GET, &format!("{path}/{name}"), None).await?;
        ensure!(status == StatusCode::OK, "{answer}");
        let (_, node) = second.send(Method::GET, "/api/v1/nodes/worker", None).await?;

        let conditions = node["status"]["conditions"]
            .as_array()
            .cloned()
            .unwrap_or_default();

        let is_ready = conditions
            .iter()
            .any(|one| one["type"] == "Ready" && one["status"] == "True");

        // The server verifies the certificate of the node agent.
        let (status, _) = second
            .fetch(Method::GET, "/api/v1/nodes/worker/proxy/healthz", None)
            .await?;

        Ok(is_ready && status == StatusCode::OK)
    }

    async fn until_it_works(&self) -> Result<()> {
        WAIT.until("the cluster works", async || self.works().await)
            .await
            .with_context(|| self.state())
    }
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_runs_for_two_years_without_a_restart() -> Result<()> {
    let missing = if Command::new("containerd")
        .arg("--version")
        .stdout(Stdio::null())
        .status()
        .is_err()
    {
        Some("containerd is missing".to_owned())
    } else {
        Hosts::unfit()
    };

    let (Some(library), None) = (faketime(), &missing) else {
        let why = missing.unwrap_or_else(|| "libfaketime is missing".to_owned());
        skipped::report!("a cluster runs for two years without a restart ({why})");
        return Ok(());
    };

    let _kubepods = lock_kubepods()?;

    let mut dated = Dated {
        worker: None,
        cluster: Cluster::make(3)?,
        library,
        days: 0,
    };

    dated.set_date(0)?;
    dated.start_server(0, &[])?;
    let token = dated.cluster[0].data.join("server/join-token");
    let token = token.to_str().context("a path in UTF-8")?;
    dated.start_server(1, &["--join", "https://172.31.7.1:6443", "--token-file", token])?;
    dated.start_worker()?;
    dated.until_it_works().await?;

    let first: Vec<Vec<Value>> = (0..3)
        .map(|host| dated.certificates(host))
        .collect::<Result<_>>()?;

    for step in 1..=STEPS {
        dated.set_date(step * STEP_DAYS)?;

        for host in 0..3 {
            WAIT.strict()
                .block_until("all certificates are renewed", || {
                    Ok(dated
                        .certificates(host)?
                        .iter()
                        .all(|listed| listed["state"] == "ok"))
                })
                .with_context(|| dated.state())?;
        }

        // The servers connect to each other again, with the present certificates.
        dated.cluster.hosts.cut(1)?;
        tokio::time::sleep(Duration::from_secs(5)).await;
        dated.cluster.hosts.mend(1)?;
        dated.until_it_works().await?;
    }

    for host in 0..3 {
        let before = dated.certificates(host)?;
        dated.administer(host, &["cert", "rotate"])?;
        let after = dated.certificates(host)?;

        assert!(
            !after
                .iter()
                .any(|listed| listed["use"] != "ca" && before.contains(listed)),
            "{after:?}"
        );
    }

    dated.until_it_works().await?;

    for (host, first) in first.iter().enumerate() {
        let last = dated.certificates(host)?;

        let expiry = |list: &[Value], file: &Value| {
            let found = list.iter().find(|listed| listed["file"] == *file);
            found.map(|listed| listed["expires"].as_str().unwrap_or_default().to_owned())
        };

        for listed in last.iter().filter(|listed| listed["use"] != "ca") {
            assert!(
                expiry(&last, &listed["file"]) > expiry(first, &listed["file"]),
                "{listed}"
            );
        }
    }

    for host in [0, 1] {
        assert!(
            dated.cluster[host].process()?.is_running(),
            "server {host} has exited"
        );
    }

    assert!(
        dated.worker.as_mut().is_some_and(Process::is_running),
        "the worker node has exited"
    );

    Ok(())
}
