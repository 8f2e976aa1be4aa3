//! Measures the ingress proxy beside nginx as a proxy, and the DNS resolver, on a local cluster.
//!
//! The client, `wrk`, and the backend, another nginx, run outside the host. Both proxies run inside, keep their connections to
//! the backend, set the same headers and log nothing.

use std::fs::File;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, setns};
use serde_json::json;
use tests::meter::{Meter, Reading};

use super::start::{CLUSTER, Cluster, unfit};
use crate::client::{Call, Target};
use crate::table::Table;
use crate::{Options, kubeconfig};

pub(super) const CASES: [&str; 4] =
    ["ingress_request", "ingress_nginx", "dns_cluster_name", "dns_cached_name"];
const PROXY: &str = "upstream web { server 172.30.0.254:8000; keepalive 64; keepalive_requests 10000000; }
    server { listen 8080; location / { proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection '';
    proxy_set_header Host $host; proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr; } }";
/// Connections of the HTTP client, and queries that the DNS client has open.
const CLIENTS: u32 = 32;
const STUB: &str = "127.0.0.1:5353";

pub(super) async fn run(options: &Options, table: &mut Table) -> Result<()> {
    let is_missing = ["nginx", "wrk"].iter().any(|program| Command::new(program).arg("-v").output().is_err());
    if let Some(why) = unfit().or(is_missing.then_some("install the packages nginx-light and wrk")) {
        table.skipped(CASES[0], why);
        return Ok(());
    }
    let (cluster, _) = Cluster::create(&options.kontiki, &[])?;
    let folder = cluster.data.path().join("kontiki").join(CLUSTER);
    let [outside, host] = ["", "-server-0"].map(|host| format!("/run/netns/kontiki-{CLUSTER}{host}"));
    let _backend = Nginx::start(
        &outside,
        &folder.join("backend"),
        &format!("server {{ listen 8000; return 200 {}; }}", "x".repeat(1024)),
    )?;
    let nginx = Nginx::start(&host, &folder.join("proxy"), PROXY)?;
    create_objects(&folder).await?;
    let own = [std::fs::read_to_string(folder.join("server-0/kontiki.pid"))?.trim().parse()?];
    let seconds = if options.quick { 1 } else { 10 };
    for (case, port, pids) in [(CASES[0], 80, own), (CASES[1], 8080, [nginx.0.id()])] {
        let url = format!("http://172.30.0.1:{port}/");
        let ready = inside(&outside, "curl --noproxy * -sf --retry 30 --retry-delay 1 --retry-all-errors")
            .arg(&url)
            .output()?;
        ensure!(ready.status.success(), "{url} does not answer");
        let meter = Meter::start(&pids)?;
        let report = String::from_utf8(
            inside(&outside, &format!("wrk -t1 -c{CLIENTS} -d{seconds} {url}")).output()?.stdout,
        )?;
        ensure!(!report.contains("Non-2xx") && !report.contains("errors"), "requests failed: {report}");
        let (count, _) =
            report.lines().find_map(|line| line.split_once("requests in")).context("the report of wrk")?;
        show(table, case, (meter.read()?, count.trim().parse()?));
    }
    for (case, name) in [(CASES[2], "web.default.svc.cluster.local"), (CASES[3], "www.corp.example")] {
        let asked =
            std::thread::scope(|scope| scope.spawn(|| resolve(&host, &own, name, seconds * 20_000)).join());
        show(table, case, asked.expect("no panic")?);
    }
    Ok(())
}

fn show(table: &mut Table, case: &str, (reading, count): (Reading, u32)) {
    table.value(case, reading.cpu_ms * 1e3 / f64::from(count), "µs");
    table.note(&format!("{:.0} a second", f64::from(count) / reading.wall.as_secs_f64()));
}

async fn create_objects(folder: &Path) -> Result<()> {
    let mut connection = Target::new(&kubeconfig::read(&folder.join("kubeconfig"))?)?.connect().await?;
    let (web, backend) =
        (json!({"name": "web"}), json!({"service": {"name": "web", "port": {"number": 80}}}));
    let subsets = json!([{"addresses": [{"ip": "172.30.0.254"}], "ports": [{"port": 8000}]}]);
    let stubs = json!({"stubDomains": json!({"corp.example": [STUB]}).to_string()});
    for (path, object) in [
        (
            "/api/v1/namespaces/kube-system/configmaps",
            json!({"metadata": {"name": "kube-dns"}, "data": stubs}),
        ),
        ("/api/v1/namespaces/default/services", json!({"metadata": web, "spec": {"ports": [{"port": 80}]}})),
        ("/api/v1/namespaces/default/endpoints", json!({"metadata": web, "subsets": subsets})),
        (
            "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
            json!({"metadata": web, "spec": {"defaultBackend": backend}}),
        ),
    ] {
        connection
            .send(&Call::with_body(
                http::Method::POST,
                path,
                "application/json",
                serde_json::to_vec(&object)?,
            ))
            .await?;
    }
    Ok(())
}

/// Enters the host and asks for the address of a name. It answers the first forwarded query itself, and no other.
fn resolve(host: &str, pids: &[u32], name: &str, count: u32) -> Result<(Reading, u32)> {
    setns(File::open(host)?, CloneFlags::CLONE_NEWNET)?;
    // The resolver recognizes loopback as quickly as the address of a pod.
    let (client, stub, mut packet) = (UdpSocket::bind("127.0.0.1:0")?, UdpSocket::bind(STUB)?, [0; 512]);
    client.connect("172.30.0.1:10053")?;
    [&client, &stub].iter().try_for_each(|socket| socket.set_read_timeout(Some(Duration::from_secs(1))))?;
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(label.len().try_into()?);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    client.send(&query)?;
    if let Ok((length, from)) = stub.recv_from(&mut packet) {
        // A reply with one record, which is valid for a minute.
        (packet[2], packet[7]) = (0x81, 1);
        stub.send_to(
            &[&packet[..length], &[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 1]].concat(),
            from,
        )?;
    }
    client.recv(&mut packet)?;
    let meter = Meter::start(pids)?;
    for sent in 0..count + CLIENTS {
        client.send(&query)?;
        ensure!(sent < CLIENTS || client.recv(&mut packet)? > query.len(), "{name} has no address");
    }
    Ok((meter.read()?, count))
}

fn inside(network: &str, words: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={network}")).args(words.split(' '));
    command
}

/// One process; killed when dropped.
struct Nginx(Child);

impl Nginx {
    fn start(network: &str, file: &Path, servers: &str) -> Result<Self> {
        let process = format!("daemon off; master_process off; pid {}.pid; events {{}}", file.display());
        std::fs::write(
            file,
            format!("{process} http {{ access_log off; keepalive_requests 10000000; {servers} }}"),
        )?;
        Ok(Self(inside(network, "nginx -e stderr -c").arg(file).spawn()?))
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
