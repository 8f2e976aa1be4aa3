//! Servers without worker nodes: they reach the pods of other hosts, and clients reach them at an address that moves to
//! another server when its holder fails.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use http::{Method, StatusCode};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::kontiki;
use tests::hosts::Hosts;
use tests::server::{Cluster, ServerProcess, succeed};
use tests::wait::{Wait, until};

/// The addresses that move between the servers, and the host of the client.
const VIPS: [&str; 2] = ["172.31.7.100", "fd00:7::100"];
const CLIENT: usize = 3;
/// For the events whose times the test prints.
const PROMPTLY: Wait = Wait::MINUTE.every_ms(20);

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
        moving(vip)
            .await
            .unwrap_or_else(|error| panic!("{vip}: {error:?}"));
    }
}

/// The API server proxies a request to a pod on another host. The node and the pod are objects with the addresses of a
/// program on that host.
async fn proxied() -> Result<()> {
    let mut cluster = Cluster::make(2)?;
    cluster[0].start(None)?;
    cluster[0].ready().await?;
    let mut api = cluster[0].api().await?;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker"}});
    create(&mut api, "/api/v1/nodes", &node).await?;
    let address = json!([{"type": "InternalIP", "address": Hosts::address(1)}]);
    set_status(&mut api, "/api/v1/nodes/worker", "addresses", address).await?;
    let mut range = String::new();

    until("the node has a range for its pods", async || {
        let (_, node) = cluster[0]
            .api()
            .await?
            .send(Method::GET, "/api/v1/nodes/worker", None)
            .await?;

        range = node["spec"]["podCIDR"].as_str().context("a range")?.to_owned();
        Ok(true)
    })
    .await?;

    let pod_ip = range.replace(".0/24", ".5");

    ip(
        &cluster[1],
        &["addr", "add", &format!("{pod_ip}/32"), "dev", "lo"],
    )?;

    serve(&cluster.hosts, 1)?;
    let pods = "/api/v1/namespaces/default/pods";

    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
        "spec": {"nodeName": "worker", "containers": [{"name": "web", "image": "web"}]}});

    until("pods can be created", async || {
        create(&mut cluster[0].api().await?, pods, &pod).await?;
        Ok(true)
    })
    .await?;

    set_status(
        &mut api,
        &format!("{pods}/web"),
        "podIPs",
        json!([{"ip": pod_ip}]),
    )
    .await?;

    until("the server reaches the pod", async || {
        let path = format!("{pods}/web:8080/proxy/");
        let (status, text) = cluster[0].api().await?.fetch(Method::GET, &path, None).await?;
        Ok(status == StatusCode::OK && text == "hello from a pod")
    })
    .await?;

    ip(&cluster[0], &["route", "get", &pod_ip]).map(|route| assert!(route.contains(&Hosts::address(1))))
}

async fn moving(vip: &'static str) -> Result<()> {
    let mut cluster = Cluster::make(4)?;

    if vip.contains(':') {
        for host in 0..4 {
            ip(
                &cluster[host],
                &[
                    "addr",
                    "add",
                    &format!("fd00:7::{}/64", host + 1),
                    "dev",
                    "eth0",
                    "nodad",
                ],
            )?;
        }
    }

    for host in 0..3 {
        start(&mut cluster, host, vip).await?;
    }

    let holder = only_holder(&cluster, vip, &[0, 1, 2]).await?;
    answers(&cluster, vip).await?;
    cluster[holder].kill();
    let second = moved(&cluster, vip, "killed", holder).await?;
    start(&mut cluster, holder, vip).await?;
    cluster.hosts.cut(second)?;
    let third = moved(&cluster, vip, "cut off", second).await?;
    cluster.hosts.mend(second)?;
    cluster[second].ready().await?;
    cluster[third].process()?.signal(Signal::SIGSTOP)?;
    let last = moved(&cluster, vip, "paused", third).await?;
    cluster[third].process()?.signal(Signal::SIGCONT)?;
    cluster[third].ready().await?;

    assert_eq!(
        only_holder(&cluster, vip, &[0, 1, 2]).await?,
        last,
        "the previous holder does not take it back"
    );

    cluster[last].process()?.signal(Signal::SIGTERM)?;
    moved(&cluster, vip, "ended", last).await.map(drop)
}

async fn start(cluster: &mut Cluster, host: usize, vip: &str) -> Result<()> {
    let mut command = cluster.member(host, &kontiki()?);

    // The wildcard address of IPv6 includes IPv4.
    command.args(["--vip", vip, "--bind", "::"]);
    cluster[host].spawn(command)?;
    cluster[host].ready().await
}

fn ip(server: &ServerProcess, arguments: &[&str]) -> Result<String> {
    succeed(server.command("ip".as_ref()).args(arguments))
}

/// Waits until one host alone has the address.
async fn only_holder(cluster: &Cluster, vip: &str, among: &[usize]) -> Result<usize> {
    let mut holder = None;

    until("one server holds the address", async || {
        let holders = holders(cluster, vip, among)?;
        holder = holders.first().copied();
        Ok(holders.len() == 1)
    })
    .await?;

    holder.context("found above")
}

fn holders(cluster: &Cluster, vip: &str, among: &[usize]) -> Result<Vec<usize>> {
    let mut holders = Vec::new();

    for host in among {
        if ip(&cluster[*host], &["-o", "addr", "show", "to", vip])?.contains(vip) {
            holders.push(*host);
        }
    }

    Ok(holders)
}

/// Connects from another host to the moving address and sends a request, with the administrator's kubeconfig. Returns how
/// long the connection alone took.
async fn answers(cluster: &Cluster, vip: &str) -> Result<Duration> {
    let vip = if vip.contains(':') {
        format!("[{vip}]")
    } else {
        vip.to_owned()
    };

    let text = std::fs::read_to_string(&cluster[0].endpoint.kubeconfig)?;

    let own = ApiAccess::read(&cluster[0].endpoint.kubeconfig)?
        .address()
        .to_owned();

    let copy = cluster.folder.path().join("kubeconfig-vip");
    std::fs::write(&copy, text.replace(&own, &format!("{vip}:6443")))?;
    let access = ApiAccess::read(&copy)?;
    let began = Instant::now();
    let mut connected = None;

    PROMPTLY
        .until("a server answers at the address", async || {
            let connecting = cluster.hosts.connect(CLIENT, access.address());
            let tcp = tokio::time::timeout(Duration::from_millis(100), connecting).await??;
            connected.get_or_insert_with(|| began.elapsed());

            let asking = async {
                access
                    .over(tcp)
                    .await?
                    .fetch(Method::GET, "/api/v1/namespaces", None)
                    .await
            };

            let (status, _) = tokio::time::timeout(Duration::from_secs(2), asking).await??;
            Ok(status == StatusCode::OK)
        })
        .await?;

    connected.context("connected above")
}

/// Waits until another server answers at the address, and the failed one no longer has it.
async fn moved(cluster: &Cluster, vip: &str, fault: &str, from: usize) -> Result<usize> {
    let began = Instant::now();
    let others: Vec<usize> = (0..3).filter(|host| *host != from).collect();
    let mut both = Duration::ZERO;
    let mut last = began;
    let mut next = None;

    PROMPTLY
        .until("another server holds the address", async || {
            let old = holders(cluster, vip, &[from])?;
            let new = holders(cluster, vip, &others)?;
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
    let connected = held + answers(cluster, vip).await?;

    eprintln!(
        "holder {fault}: another server holds the address after {held:.1?}, accepts connections after {connected:.1?} and \
         has answered after {:.1?}; both had it for {both:.1?}",
        began.elapsed()
    );

    next.context("found above")
}

async fn create(api: &mut ApiConnection, path: &str, object: &Value) -> Result<()> {
    let (status, answer) = api.send(Method::POST, path, Some(object)).await?;

    anyhow::ensure!(
        status == StatusCode::CREATED,
        "creating {object}: {status} {answer}"
    );

    Ok(())
}

/// Replaces a field of a status. The controllers may change the object at the same time.
async fn set_status(api: &mut ApiConnection, path: &str, field: &str, value: Value) -> Result<()> {
    until(&format!("{path} has {field}"), async || {
        let (_, mut object) = api.send(Method::GET, path, None).await?;
        object["status"][field] = value.clone();

        if field == "podIPs" {
            object["status"]["podIP"] = value[0]["ip"].clone();
        }

        let (status, answer) = api
            .send(Method::PUT, &format!("{path}/status"), Some(&object))
            .await?;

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

    let listener = binding
        .join()
        .map_err(|_| anyhow::anyhow!("the thread panicked"))??;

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
