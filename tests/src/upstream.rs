//! Upstream's control plane for comparison: etcd, kube-apiserver, kube-controller-manager and kube-scheduler from the
//! folder in the variable `UPSTREAM`. They are part of a Kubernetes release. The stories must have the same output
//! there.

use std::fs;
use std::io::Read;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use base64::Engine as _;

use crate::process::Process;
use crate::wait::Wait;

const UNTHROTTLED: [&str; 2] = ["--kube-api-qps=5000", "--kube-api-burst=5000"];
/// The token of the administrator. The servers listen on a loopback address and end with the test.
pub const TOKEN: &str = "upstream-peer-admin";

/// A running control plane, stopped when dropped.
pub struct UpstreamControlPlane {
    parts: Vec<Process>,
    folder: tempfile::TempDir,
    /// The administrator's kubeconfig.
    pub kubeconfig: PathBuf,
    /// Time from the start of the API server until it was ready.
    pub ready_after: Duration,
    api: u16,
    etcd_members: usize,
}

/// The folder of upstream's programs, if the variable `UPSTREAM` is set.
pub fn folder() -> Option<PathBuf> {
    std::env::var_os("UPSTREAM").map(PathBuf::from)
}

impl UpstreamControlPlane {
    /// Starts all components and waits until the API is ready.
    pub fn start(binaries: &Path) -> Result<Self> {
        Self::start_with(binaries, "", &[], &[])
    }

    /// As in upstream's benchmark of its scheduler: only the controllers that pods need, and no limit for the rate of requests.
    pub fn for_scheduling(binaries: &Path) -> Result<Self> {
        let [rate, burst] = UNTHROTTLED;
        let controllers = "--controllers=serviceaccount-controller,resourceclaim-controller";
        Self::start_with(binaries, "", &[rate, burst, controllers], &[rate, burst])
    }

    /// For a large cluster: all controllers, no limit for the rate of requests, and these further lines of the token file.
    pub fn for_scale(binaries: &Path, tokens: &str) -> Result<Self> {
        let ranges = ["--allocate-node-cidrs=true", "--cluster-cidr=10.128.0.0/10"];
        Self::start_with(binaries, tokens, &[UNTHROTTLED, ranges].concat(), &UNTHROTTLED)
    }

    fn start_with(binaries: &Path, tokens: &str, of_manager: &[&str], of_scheduler: &[&str]) -> Result<Self> {
        let mut upstream = Self::serve_with(binaries, tokens, &[])?;
        upstream.start_clients(binaries, of_manager, of_scheduler)?;

        // Pods are refused until a controller has created the service account of their namespace.
        upstream.wait_for(
            upstream.api,
            "/api/v1/namespaces/default/serviceaccounts/default",
            b"\"kind\"",
        )?;

        Ok(upstream)
    }

    /// Starts etcd and the API server, without controllers and scheduler, and waits until the API is ready.
    pub fn serve(binaries: &Path) -> Result<Self> {
        Self::serve_with(binaries, "", &[])
    }

    /// Like [`Self::serve`], with further lines for the file of tokens and further flags of the API server.
    pub fn serve_with(binaries: &Path, tokens: &str, flags: &[String]) -> Result<Self> {
        Self::serve_on(1, binaries, tokens, flags)
    }

    /// Like [`Self::serve`], with three members of etcd.
    pub fn serve_replicated(binaries: &Path) -> Result<Self> {
        Self::serve_on(3, binaries, "", &[])
    }

    fn serve_on(etcd_members: usize, binaries: &Path, tokens: &str, flags: &[String]) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let kubeconfig = folder.path().join("kubeconfig");
        let ports = free_ports(2 * etcd_members + 1)?;
        let api = ports[2 * etcd_members];
        let urls: Vec<String> = ports
            .iter()
            .map(|port| format!("http://127.0.0.1:{port}"))
            .collect();
        let etcd = &urls[..etcd_members];

        let mut upstream = Self {
            parts: Vec::new(),
            folder,
            kubeconfig,
            ready_after: Duration::ZERO,
            api,
            etcd_members,
        };

        upstream.start_etcd(binaries, etcd, &urls[etcd_members..2 * etcd_members])?;
        upstream.write_keys(tokens)?;
        let began = Instant::now();
        upstream.start_api(binaries, etcd, api, flags)?;
        upstream.wait_for(api, "/readyz", b"ok")?;
        upstream.ready_after = began.elapsed();

        // The API server has created its certificate and the authority by now.
        let authority = fs::read(upstream.path("certs/apiserver.crt"))?;
        fs::write(&upstream.kubeconfig, kubeconfig_text(api, &authority))?;
        Ok(upstream)
    }

    /// The process ids of etcd and kube-apiserver.
    pub fn serving(&self) -> Vec<u32> {
        self.parts
            .iter()
            .take(self.etcd_members + 1)
            .map(Process::pid)
            .collect()
    }

    /// The process ids of all components.
    pub fn processes(&self) -> Vec<u32> {
        self.parts.iter().map(Process::pid).collect()
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn spawn(&mut self, binaries: &Path, name: &str, arguments: &[String]) -> Result<()> {
        let log = self.folder.path().join(format!("{name}.log"));

        self.parts.push(Process::spawn(
            Command::new(binaries.join(name)).args(arguments),
            &log,
        )?);

        Ok(())
    }

    /// Starts a member for each pair of URLs.
    fn start_etcd(&mut self, binaries: &Path, clients: &[String], peers: &[String]) -> Result<()> {
        let members: Vec<String> = (0..)
            .zip(peers)
            .map(|(index, peer)| format!("etcd-{index}={peer}"))
            .collect();

        for (index, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let name = format!("etcd-{index}");

            let arguments = [
                format!("--name={name}"),
                format!("--data-dir={}", self.path(&name)),
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster={}", members.join(",")),
            ];

            self.spawn(binaries, "etcd", &arguments)?;
        }

        Ok(())
    }

    fn write_keys(&self, tokens: &str) -> Result<()> {
        let key = Command::new("openssl")
            .args(["genrsa", "2048"])
            .output()
            .context("creating the key of tokens with openssl")?;

        fs::write(self.path("sa.key"), key.stdout)?;

        let signer = Command::new("openssl")
            .args([
                "req",
                "-x509",
                "-newkey",
                "rsa:2048",
                "-nodes",
                "-subj",
                "/CN=upstream-peer",
                "-days",
                "1",
            ])
            .args(["-keyout", &self.path("ca.key"), "-out", &self.path("ca.crt")])
            .output()
            .context("creating the authority of client certificates with openssl")?;

        if !signer.status.success() {
            bail!("openssl: {}", String::from_utf8_lossy(&signer.stderr));
        }

        fs::write(
            self.path("tokens"),
            format!("{TOKEN},kubernetes-admin,admin,system:masters\n{tokens}"),
        )?;

        Ok(())
    }

    fn start_api(&mut self, binaries: &Path, etcd: &[String], port: u16, flags: &[String]) -> Result<()> {
        let arguments = [
            format!("--etcd-servers={}", etcd.join(",")),
            format!("--secure-port={port}"),
            "--bind-address=127.0.0.1".to_owned(),
            // Without it, the machine would need a default route. It must not be a loopback address, and nothing connects to it.
            "--advertise-address=192.0.2.1".to_owned(),
            format!("--cert-dir={}", self.path("certs")),
            format!("--token-auth-file={}", self.path("tokens")),
            format!("--client-ca-file={}", self.path("ca.crt")),
            "--authorization-mode=Node,RBAC".to_owned(),
            "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
            "--allow-privileged=true".to_owned(),
            "--service-account-issuer=https://kubernetes.default.svc.cluster.local".to_owned(),
            format!("--service-account-key-file={}", self.path("sa.key")),
            format!("--service-account-signing-key-file={}", self.path("sa.key")),
        ];

        self.spawn(binaries, "kube-apiserver", &[&arguments[..], flags].concat())
    }

    fn start_clients(&mut self, binaries: &Path, of_manager: &[&str], of_scheduler: &[&str]) -> Result<()> {
        let with = |flags: &[String], more: &[&str]| {
            flags
                .iter()
                .cloned()
                .chain(more.iter().map(ToString::to_string))
                .collect::<Vec<_>>()
        };

        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig.display());

        let manager = [
            kubeconfig.clone(),
            "--leader-elect=false".to_owned(),
            "--use-service-account-credentials=true".to_owned(),
            format!("--service-account-private-key-file={}", self.path("sa.key")),
            format!("--root-ca-file={}", self.path("certs/apiserver.crt")),
            format!("--cluster-signing-cert-file={}", self.path("ca.crt")),
            format!("--cluster-signing-key-file={}", self.path("ca.key")),
            format!("--cert-dir={}", self.path("manager")),
            "--secure-port=0".to_owned(),
        ];

        self.spawn(binaries, "kube-controller-manager", &with(&manager, of_manager))?;

        let scheduler = [
            kubeconfig,
            "--leader-elect=false".to_owned(),
            "--secure-port=0".to_owned(),
        ];

        self.spawn(binaries, "kube-scheduler", &with(&scheduler, of_scheduler))
    }

    /// Repeats a request until the answer contains `wanted`.
    fn wait_for(&self, port: u16, path: &str, wanted: &[u8]) -> Result<()> {
        let url = format!("https://127.0.0.1:{port}{path}");

        // The pause does not grow, because benchmarks report the time of the start.
        let answered =
            Wait::MINUTE
                .strict()
                .every_ms(100)
                .block_until(&format!("upstream answers {path}"), || {
                    let answer = Command::new("curl")
                        .args([
                            "-skf",
                            "-m",
                            "2",
                            "-H",
                            &format!("Authorization: Bearer {TOKEN}"),
                            &url,
                        ])
                        .output()
                        .context("requesting upstream with curl")?;

                    Ok(answer.stdout.windows(wanted.len()).any(|part| part == wanted))
                });

        answered.with_context(|| self.tail("kube-apiserver"))
    }

    fn tail(&self, name: &str) -> String {
        let mut text = String::new();

        // Without the log, the message of the failure is only shorter.
        let _ = fs::File::open(self.path(&format!("{name}.log")))
            .and_then(|mut log| log.read_to_string(&mut text));

        let lines: Vec<&str> = text.lines().rev().take(20).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}

fn free_ports(count: usize) -> Result<Vec<u16>> {
    let listeners = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<Vec<_>, _>>()?;

    listeners
        .iter()
        .map(|listener| Ok(listener.local_addr()?.port()))
        .collect()
}

/// YAML with one field per line, so that simple parsers can read it.
pub fn kubeconfig_text(port: u16, authority: &[u8]) -> String {
    let authority = base64::engine::general_purpose::STANDARD.encode(authority);

    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: upstream\nclusters:\n- name: upstream\n  cluster:\n    \
         server: https://127.0.0.1:{port}\n    certificate-authority-data: {authority}\nusers:\n- name: admin\n  \
         user:\n    token: {TOKEN}\ncontexts:\n- name: upstream\n  context:\n    cluster: upstream\n    user: admin\n"
    )
}
