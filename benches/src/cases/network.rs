//! Measures the ingress proxy beside nginx and Traefik, and the DNS resolver, on a local cluster.
//!
//! The clients, `wrk` and `h2load`, and the backend, another nginx, run outside the host. All proxies run inside, keep their connections to
//! the backend, set the same headers and log nothing.

use std::fs::File;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, setns};
use serde_json::json;
use tests::meter::{CpuMeter, MeterReading};
use tests::process::Process;

use super::start::{CLUSTER, StartedCluster, unfit};
use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use crate::table::ResultTable;
use crate::{BenchArgs, kubeconfig};

pub(super) const CASES: [&str; 14] = [
    "ingress_request",
    "ingress_nginx",
    "ingress_traefik",
    "ingress_tls",
    "ingress_tls_nginx",
    "ingress_tls_traefik",
    "ingress_http2",
    "ingress_http2_nginx",
    "ingress_http2_traefik",
    "ingress_10000_hosts",
    "ingress_10000_paths",
    "ingress_nginx_again",
    "dns_cluster_name",
    "dns_cached_name",
];

const PROXY: &str = "upstream web { server 172.30.0.254:8000; keepalive 64; keepalive_requests 10000000; }
    server { listen 8080; listen 8443 ssl http2; ssl_certificate crt; ssl_certificate_key key; ssl_protocols TLSv1.3;
    location / { proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection '';
    proxy_set_header Host $host; proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-Port $server_port; } }";

const TRAEFIK_ROUTES: &str = "
http:
  routers:
    plain: {entryPoints: [plain], rule: 'Host(`shared.example`) && PathPrefix(`/p1`)', service: web}
    secure: {entryPoints: [secure], rule: 'Host(`shared.example`) && PathPrefix(`/p1`)', service: web, tls: {}}
  services:
    web: {loadBalancer: {servers: [{url: 'http://172.30.0.254:8000'}]}}
tls:
  stores:
    default: {defaultCertificate: {certFile: crt, keyFile: key}}
";

/// Connections of the HTTP client, and queries that the DNS client has open.
const CLIENTS: u32 = 32;
/// Each Ingress has a path of this host, and a host of its own.
const SHARED_HOST: &str = "shared.example";
const STUB: &str = "127.0.0.1:5353";

pub(super) async fn run(options: &BenchArgs, table: &mut ResultTable) -> Result<()> {
    let is_missing = ["nginx", "wrk", "h2load", "openssl"]
        .iter()
        .any(|program| Command::new(program).arg("-v").output().is_err());

    if let Some(why) =
        unfit().or(is_missing.then_some("install the packages nginx-light, wrk, nghttp2-client and openssl"))
    {
        table.skipped(CASES[0], why);
        return Ok(());
    }

    let (cluster, _) = StartedCluster::create(&options.kontiki, &[])?;
    let folder = cluster.data.path().join("kontiki").join(CLUSTER);
    let [outside, host] = ["", "-server-0"].map(|host| format!("/run/netns/kontiki-{CLUSTER}{host}"));

    let _backend = start_nginx(
        &outside,
        &folder.join("backend"),
        &format!("server {{ listen 8000; return 200 {}; }}", "x".repeat(1024)),
    )?;

    let mut api = LoadTarget::new(&kubeconfig::read(&folder.join("kubeconfig"))?)?
        .connect()
        .await?;

    create_objects(&mut api, &folder).await?;
    let nginx = start_nginx(&host, &folder.join("proxy"), PROXY)?;
    let traefik = start_traefik(&host, &folder)?;

    let own = [std::fs::read_to_string(folder.join("server-0/kontiki.pid"))?
        .trim()
        .parse()?];

    let of_nginx = [nginx.pid()];
    let of_traefik = [traefik.pid()];
    let turns = if options.quick { 1 } else { 5 };
    create_ingresses(&mut api, 0..10).await?;

    let protocols = [
        ("wrk", "http", [80, 8080, 8081]),
        ("wrk", "https", [443, 8443, 8444]),
        ("h2load", "https", [443, 8443, 8444]),
    ];

    for (cases, (client, scheme, ports)) in CASES.chunks(3).zip(protocols) {
        let urls = ports.map(|port| format!("{scheme}://172.30.0.1:{port}/p1"));

        let sides = [
            (cases[0], &own, &*urls[0], SHARED_HOST),
            (cases[1], &of_nginx, &*urls[1], SHARED_HOST),
            (cases[2], &of_traefik, &*urls[2], SHARED_HOST),
        ];

        compare(table, (&outside, client), &sides, turns)?;
    }

    let mut api = LoadTarget::new(&kubeconfig::read(&folder.join("kubeconfig"))?)?
        .connect()
        .await?;

    create_ingresses(&mut api, 10..if options.quick { 100 } else { 10_000 }).await?;
    until_quiet(&own).await?;

    let sides = [
        (CASES[9], &own, "http://172.30.0.1/p1", "h1.example"),
        (CASES[10], &own, "http://172.30.0.1/p1", SHARED_HOST),
        (CASES[11], &of_nginx, "http://172.30.0.1:8080/p1", SHARED_HOST),
    ];

    compare(table, (&outside, "wrk"), &sides, turns)?;

    for (case, name) in [
        (CASES[12], "web.default.svc.cluster.local"),
        (CASES[13], "www.corp.example"),
    ] {
        let asked =
            std::thread::scope(|scope| scope.spawn(|| resolve(&host, &own, name, turns * 40_000)).join());

        show(table, case, asked.expect("no panic")?);
    }

    Ok(())
}

/// Measures cases, each with its process, URL and host. They take turns, because the speed of a shared machine changes.
fn compare(
    table: &mut ResultTable,
    (network, client): (&str, &str),
    sides: &[(&str, &[u32; 1], &str, &str)],
    turns: u32,
) -> Result<()> {
    let mut sums = vec![
        (
            MeterReading {
                cpu_ms: 0.0,
                wall: Duration::ZERO
            },
            0
        );
        sides.len()
    ];

    for _ in 0..turns {
        for ((_, pids, url, host), (sum, total)) in sides.iter().zip(&mut sums) {
            let (reading, count) = load(network, *pids, client, (url, host))?;

            *sum = MeterReading {
                cpu_ms: sum.cpu_ms + reading.cpu_ms,
                wall: sum.wall + reading.wall,
            };

            *total += count;
        }
    }

    sides
        .iter()
        .zip(sums)
        .for_each(|(side, sum)| show(table, side.0, sum));

    Ok(())
}

/// Sends requests for two seconds. `h2load` has as many at a time as `wrk`, on fewer connections.
fn load(network: &str, pids: &[u32], client: &str, (url, host): (&str, &str)) -> Result<(MeterReading, u32)> {
    let header = format!("Host: {host}");

    let mut ready = inside(
        network,
        "curl --noproxy * -ksf --retry 30 --retry-delay 1 --retry-all-errors -H",
    );

    ensure!(
        ready.args([&header, url]).output()?.stdout.len() == 1024,
        "{url} does not answer"
    );

    let (words, header, counted) = match client {
        "wrk" => (format!("wrk -t1 -c{CLIENTS} -d2 -H"), header, " requests in"),
        _ => (
            format!("h2load -c4 -m{} -D2 -H", CLIENTS / 4),
            format!(":authority: {host}"),
            " 2xx, 0 3xx, 0 4xx, 0 5xx",
        ),
    };

    let meter = CpuMeter::start(pids)?;
    let report = String::from_utf8(inside(network, &words).args([&header, url]).output()?.stdout)?;

    let is_clean = match client {
        "wrk" => !report.contains("Non-2xx") && !report.contains("errors"),
        _ => report.contains("protocol: h2") && report.contains(" 0 failed"),
    };

    let count = report
        .split_once(counted)
        .and_then(|(before, _)| before.rsplit(' ').next())
        .filter(|_| is_clean);

    Ok((
        meter.read()?,
        count
            .with_context(|| format!("requests failed: {report}"))?
            .parse()?,
    ))
}

/// The controller runs in the measured process, and must have compiled all Ingresses.
async fn until_quiet(pids: &[u32]) -> Result<()> {
    for _ in 0..200 {
        let meter = CpuMeter::start(pids)?;
        tokio::time::sleep(Duration::from_secs(3)).await;

        if meter.read()?.cpu_ms < 100.0 {
            return Ok(());
        }
    }

    anyhow::bail!("the server is still busy after ten minutes")
}

fn show(table: &mut ResultTable, case: &str, (reading, count): (MeterReading, u32)) {
    table.value(case, reading.cpu_ms * 1e3 / f64::from(count), "µs");

    table.note(&format!(
        "{:.0} a second",
        f64::from(count) / reading.wall.as_secs_f64()
    ));
}

async fn create_objects(api: &mut LoadConnection, folder: &Path) -> Result<()> {
    let words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out crt -subj /CN=web";

    ensure!(
        Command::new("openssl")
            .args(words.split(' '))
            .current_dir(folder)
            .output()?
            .status
            .success(),
        "openssl failed"
    );

    let [chain, key] = ["crt", "key"].map(|name| std::fs::read_to_string(folder.join(name)));
    let web = json!({"name": "web"});
    let pair = json!({"tls.crt": chain?, "tls.key": key?});
    let subsets = json!([{"addresses": [{"ip": "172.30.0.254"}], "ports": [{"port": 8000}]}]);
    let stubs = json!({"stubDomains": json!({"corp.example": [STUB]}).to_string()});

    for (path, object) in [
        (
            "/api/v1/namespaces/kube-system/configmaps",
            json!({"metadata": {"name": "kube-dns"}, "data": stubs}),
        ),
        (
            "/api/v1/namespaces/default/services",
            json!({"metadata": web, "spec": {"ports": [{"port": 80}]}}),
        ),
        (
            "/api/v1/namespaces/default/endpoints",
            json!({"metadata": web, "subsets": subsets}),
        ),
        (
            "/api/v1/namespaces/default/secrets",
            json!({"metadata": web, "type": "kubernetes.io/tls", "stringData": pair}),
        ),
    ] {
        create(api, path, &object).await?;
    }

    Ok(())
}

/// The first one has the certificate for all names.
async fn create_ingresses(api: &mut LoadConnection, numbers: std::ops::Range<u32>) -> Result<()> {
    for number in numbers {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});

        let http =
            json!({"paths": [{"path": format!("/p{number}"), "pathType": "Prefix", "backend": backend}]});

        let rules =
            [SHARED_HOST, &format!("h{number}.example")].map(|host| json!({"host": host, "http": http}));

        let tls: Vec<_> = (number == 0)
            .then(|| json!({"secretName": "web"}))
            .into_iter()
            .collect();

        let ingress =
            json!({"metadata": {"name": format!("i{number}")}, "spec": {"rules": rules, "tls": tls}});

        create(
            api,
            "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
            &ingress,
        )
        .await?;
    }

    Ok(())
}

async fn create(api: &mut LoadConnection, path: &str, object: &serde_json::Value) -> Result<()> {
    api.send(&EncodedRequest::with_body(
        http::Method::POST,
        path,
        "application/json",
        serde_json::to_vec(object)?,
    ))
    .await?;

    Ok(())
}

/// Enters the host and asks for the address of a name. It answers the first forwarded query itself, and no other.
fn resolve(host: &str, pids: &[u32], name: &str, count: u32) -> Result<(MeterReading, u32)> {
    setns(File::open(host)?, CloneFlags::CLONE_NEWNET)?;

    // The resolver recognizes loopback as quickly as the address of a pod.
    let client = UdpSocket::bind("127.0.0.1:0")?;
    let stub = UdpSocket::bind(STUB)?;
    let mut packet = [0; 512];
    client.connect("172.30.0.1:10053")?;

    [&client, &stub]
        .iter()
        .try_for_each(|socket| socket.set_read_timeout(Some(Duration::from_secs(1))))?;

    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];

    for label in name.split('.') {
        query.push(label.len().try_into()?);
        query.extend(label.bytes());
    }

    query.extend([0, 0, 1, 0, 1]);
    client.send(&query)?;

    if let Ok((length, from)) = stub.recv_from(&mut packet) {
        // A reply with one record, which is valid for a minute.
        packet[2] = 0x81;
        packet[7] = 1;

        stub.send_to(
            &[
                &packet[..length],
                &[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 1],
            ]
            .concat(),
            from,
        )?;
    }

    client.recv(&mut packet)?;
    let meter = CpuMeter::start(pids)?;

    for sent in 0..count + CLIENTS {
        client.send(&query)?;

        ensure!(
            sent < CLIENTS || client.recv(&mut packet)? > query.len(),
            "{name} has no address"
        );
    }

    Ok((meter.read()?, count))
}

fn inside(network: &str, words: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={network}")).args(words.split(' '));
    command
}

fn start_nginx(network: &str, file: &Path, servers: &str) -> Result<Process> {
    let process = format!(
        "daemon off; master_process off; pid {}.pid; events {{}}",
        file.display()
    );

    // The default folders exist only if the package is installed.
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {}.{name};", file.display()))
        .concat();

    std::fs::write(
        file,
        format!("{process} http {{ {folders} access_log off; keepalive_requests 10000000; {servers} }}"),
    )?;

    Process::spawn(
        inside(network, "nginx -e stderr -c").arg(file),
        &file.with_extension("log"),
    )
}

fn start_traefik(network: &str, folder: &Path) -> Result<Process> {
    std::fs::write(folder.join("traefik-routes.yaml"), TRAEFIK_ROUTES)?;
    let program = tests::cluster::cache()?.join("traefik/bin/traefik");
    let mut command = tests::hosts::inside(Path::new(network), &program);

    command.current_dir(folder).args([
        "--global.checkNewVersion=false",
        "--entryPoints.plain.address=:8081",
        "--entryPoints.secure.address=:8444",
        "--providers.file.filename=traefik-routes.yaml",
    ]);

    Process::spawn(&mut command, &folder.join("traefik.log"))
}
