//! Servers without worker nodes: they reach the pods of other hosts, and clients reach them at an address that moves to
//! another server when its holder fails.

use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use http::{Method, StatusCode};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use tests::api::{Access, Api};
use tests::cluster::kontiki;
use tests::hosts::Hosts;
use tests::wait::until;

/// The addresses that move between the servers, and the host of the client.
const VIPS: [&str; 2] = ["172.31.7.100", "fd00:7::100"];
const CLIENT: usize = 3;

struct Cluster {
    hosts: Hosts,
    folder: tempfile::TempDir,
    servers: [Option<Child>; 3],
    vip: Option<&'static str>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_a_node_reaches_pods() {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("a server without a node reaches pods ({reason})");
        return;
    }
    proxied().await.unwrap_or_else(|error| panic!("{error:?}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_moves_to_a_living_server() {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("an address moves to a living server ({reason})");
        return;
    }
    for vip in VIPS {
        moving(vip).await.unwrap_or_else(|error| panic!("{vip}: {error:?}"));
    }
}

/// The API server proxies a request to a pod on another host. The node and the pod are objects with the addresses of a
/// program on that host.
async fn proxied() -> Result<()> {
    let mut cluster = Cluster::new(2, None)?;
    cluster.start(0)?;
    cluster.ready(0).await?;
    let mut api = cluster.api(0).await?;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker"}});
    create(&mut api, "/api/v1/nodes", &node).await?;
    let address = json!([{"type": "InternalIP", "address": Hosts::address(1)}]);
    set_status(&mut api, "/api/v1/nodes/worker", "addresses", address).await?;
    let mut range = String::new();
    until("the node has a range for its pods", async || {
        let (_, node) = cluster.api(0).await?.send(Method::GET, "/api/v1/nodes/worker", None).await?;
        range = node["spec"]["podCIDR"].as_str().context("a range")?.to_owned();
        Ok(true)
    })
    .await?;
    let pod_ip = range.replace(".0/24", ".5");
    cluster.run(1, "ip", &["addr", "add", &format!("{pod_ip}/32"), "dev", "lo"])?;
    serve(&cluster.hosts, 1)?;
    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
        "spec": {"nodeName": "worker", "containers": [{"name": "web", "image": "web"}]}});
    until("pods can be created", async || {
        create(&mut cluster.api(0).await?, pods, &pod).await?;
        Ok(true)
    })
    .await?;
    set_status(&mut api, &format!("{pods}/web"), "podIPs", json!([{"ip": pod_ip}])).await?;
    until("the server reaches the pod", async || {
        let path = format!("{pods}/web:8080/proxy/");
        let (status, text) = cluster.api(0).await?.fetch(Method::GET, &path, None).await?;
        Ok(status == StatusCode::OK && text == "hello from a pod")
    })
    .await?;
    cluster.run(0, "ip", &["route", "get", &pod_ip]).map(|route| assert!(route.contains(&Hosts::address(1))))
}

async fn moving(vip: &'static str) -> Result<()> {
    let mut cluster = Cluster::new(4, Some(vip))?;
    if vip.contains(':') {
        for host in 0..4 {
            cluster.run(
                host,
                "ip",
                &["addr", "add", &format!("fd00:7::{}/64", host + 1), "dev", "eth0", "nodad"],
            )?;
        }
    }
    for host in 0..3 {
        cluster.start(host)?;
        cluster.ready(host).await?;
    }
    let holder = cluster.only_holder(&[0, 1, 2]).await?;
    cluster.answers().await?;
    cluster.servers[holder].as_mut().context("it runs")?.kill()?;
    let second = cluster.moved("killed", holder).await?;
    cluster.servers[holder].take().context("it ran")?.wait()?;
    cluster.start(holder)?;
    cluster.ready(holder).await?;
    cluster.hosts.cut(second)?;
    let third = cluster.moved("cut off", second).await?;
    cluster.hosts.mend(second)?;
    cluster.ready(second).await?;
    cluster.signal(third, "STOP")?;
    let last = cluster.moved("paused", third).await?;
    cluster.signal(third, "CONT")?;
    cluster.ready(third).await?;
    assert_eq!(cluster.only_holder(&[0, 1, 2]).await?, last, "the previous holder does not take it back");
    cluster.signal(last, "TERM")?;
    cluster.moved("ended", last).await.map(drop)
}

impl Cluster {
    fn new(hosts: usize, vip: Option<&'static str>) -> Result<Self> {
        let (hosts, folder) = (Hosts::make(hosts)?, tempfile::tempdir()?);
        Ok(Self { hosts, folder, servers: [const { None }; 3], vip })
    }

    fn start(&mut self, host: usize) -> Result<()> {
        let data = |host: usize| self.folder.path().join(format!("server-{host}"));
        let mut command = self.hosts.command(host, &kontiki()?);
        command.args(["server", "--no-agent", "--advertise-address", &Hosts::address(host)]);
        command.arg("--data-dir").arg(data(host)).arg("--kubeconfig").arg(self.kubeconfig(host));
        if let Some(vip) = self.vip {
            // The wildcard address of IPv6 includes IPv4.
            command.args(["--vip", vip, "--bind", "::"]);
        }
        if host > 0 {
            command.args(["--join", &format!("https://{}:6443", Hosts::address(0))]);
            command.arg("--token-file").arg(data(0).join("server/join-token"));
        }
        let log = std::fs::File::options().create(true).append(true).open(self.log(host))?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.servers[host] = Some(command.spawn()?);
        Ok(())
    }

    fn log(&self, host: usize) -> PathBuf {
        self.folder.path().join(format!("log-{host}"))
    }

    fn kubeconfig(&self, host: usize) -> PathBuf {
        self.folder.path().join(format!("kubeconfig-{host}"))
    }

    fn run(&self, host: usize, program: &str, arguments: &[&str]) -> Result<String> {
        let output = self.hosts.command(host, program.as_ref()).args(arguments).output()?;
        if !output.status.success() {
            bail!("{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    fn signal(&self, host: usize, signal: &str) -> Result<()> {
        let server = self.servers[host].as_ref().context("it runs")?;
        let sent = Command::new("kill").args([&format!("-{signal}"), &server.id().to_string()]).status()?;
        anyhow::ensure!(sent.success(), "kill -{signal}");
        Ok(())
    }

    async fn api(&self, host: usize) -> Result<Api> {
        let access = Access::read(&self.kubeconfig(host))?;
        let tcp = self.hosts.connect(host, access.address()).await?;
        access.over(tcp).await
    }

    async fn ready(&self, host: usize) -> Result<()> {
        let what = format!("server {host} is ready");
        let ready = until(&what, async || {
            let (status, _) = self.api(host).await?.fetch(Method::GET, "/readyz", None).await?;
            Ok(status == StatusCode::OK)
        });
        ready.await.with_context(|| std::fs::read_to_string(self.log(host)).unwrap_or_default())
    }

    /// Waits until one host alone has the address.
    async fn only_holder(&self, among: &[usize]) -> Result<usize> {
        let mut holder = None;
        until("one server holds the address", async || {
            let holders = self.holders(among)?;
            holder = holders.first().copied();
            Ok(holders.len() == 1)
        })
        .await?;
        holder.context("found above")
    }

    fn holders(&self, among: &[usize]) -> Result<Vec<usize>> {
        let vip = self.vip.context("the servers have an address")?;
        let mut holders = Vec::new();
        for host in among {
            if self.run(*host, "ip", &["-o", "addr", "show", "to", vip])?.contains(vip) {
                holders.push(*host);
            }
        }
        Ok(holders)
    }

    /// Connects from another host to the moving address and sends a request, with the administrator's kubeconfig. Returns how
    /// long the connection alone took.
    async fn answers(&self) -> Result<Duration> {
        let vip = self.vip.context("the servers have an address")?;
        let vip = if vip.contains(':') { format!("[{vip}]") } else { vip.to_owned() };
        let text = std::fs::read_to_string(self.kubeconfig(0))?;
        let own = Access::read(&self.kubeconfig(0))?.address().to_owned();
        let copy = self.folder.path().join("kubeconfig-vip");
        std::fs::write(&copy, text.replace(&own, &format!("{vip}:6443")))?;
        let access = Access::read(&copy)?;
        let began = Instant::now();
        let mut connected = None;
        until("a server answers at the address", async || {
            let connecting = self.hosts.connect(CLIENT, access.address());
            let tcp = tokio::time::timeout(Duration::from_millis(100), connecting).await??;
            connected.get_or_insert_with(|| began.elapsed());
            let asking =
                async { access.over(tcp).await?.fetch(Method::GET, "/api/v1/namespaces", None).await };
            let (status, _) = tokio::time::timeout(Duration::from_secs(2), asking).await??;
            Ok(status == StatusCode::OK)
        })
        .await?;
        connected.context("connected above")
    }

    /// Waits until another server answers at the address, and the failed one no longer has it.
    async fn moved(&self, fault: &str, from: usize) -> Result<usize> {
        let began = Instant::now();
        let others: Vec<usize> = (0..3).filter(|host| *host != from).collect();
        let mut both = Duration::ZERO;
        let (mut last, mut next) = (began, None);
        until("another server holds the address", async || {
            let (old, new) = (self.holders(&[from])?, self.holders(&others)?);
            let now = Instant::now();
            if !old.is_empty() && !new.is_empty() {
                both += now - last;
            }
            last = now;
            anyhow::ensure!(new.len() < 2, "two living servers hold the address");
            next = new.first().copied();
            Ok(old.is_empty() && next.is_some())
        })
        .await?;
        let held = began.elapsed();
        let connected = held + self.answers().await?;
        eprintln!(
            "holder {fault}: another server holds the address after {held:.1?}, accepts connections after {connected:.1?} and \
             has answered after {:.1?}; both had it for {both:.1?}",
            began.elapsed()
        );
        next.context("found above")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in self.servers.iter_mut().flatten() {
            // It may have ended.
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

async fn create(api: &mut Api, path: &str, object: &Value) -> Result<()> {
    let (status, answer) = api.send(Method::POST, path, Some(object)).await?;
    anyhow::ensure!(status == StatusCode::CREATED, "creating {object}: {status} {answer}");
    Ok(())
}

/// Replaces a field of a status. The controllers may change the object at the same time.
async fn set_status(api: &mut Api, path: &str, field: &str, value: Value) -> Result<()> {
    until(&format!("{path} has {field}"), async || {
        let (_, mut object) = api.send(Method::GET, path, None).await?;
        object["status"][field] = value.clone();
        if field == "podIPs" {
            object["status"]["podIP"] = value[0]["ip"].clone();
        }
        let (status, answer) = api.send(Method::PUT, &format!("{path}/status"), Some(&object)).await?;
        anyhow::ensure!(status == StatusCode::OK, "{status} {answer}");
        Ok(true)
    })
    .await
}

/// Answers HTTP requests on a host, for as long as the test runs.
fn serve(hosts: &Hosts, host: usize) -> Result<()> {
    let namespace = std::fs::File::open(hosts.entrance(host))?;
    let binding = std::thread::spawn(move || -> Result<std::net::TcpListener> {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        Ok(std::net::TcpListener::bind("0.0.0.0:8080")?)
    });
    let listener = binding.join().map_err(|_| anyhow::anyhow!("the thread panicked"))??;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A request without a body fits into one packet.
            let _ = stream.read(&mut [0; 4096]);
            let _ = stream.write_all(
                b"HTTP/1.1 200 OK\r\ncontent-length: 16\r\nconnection: close\r\n\r\nhello from a pod",
            );
        }
    });
    Ok(())
}
