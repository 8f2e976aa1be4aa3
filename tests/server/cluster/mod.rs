//! Three servers form one cluster: each shows all acknowledged writes, and any one of them may fail.
//!
//! The servers are real processes on separate hosts whose cables can be disconnected. The clients record the answers to
//! their writes. A write without an answer may or may not have taken effect; both results are correct.

mod load;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::ApiConnection;
use tests::cluster::kontiki;
use tests::hosts::Hosts;
use tests::ledger::CONFIGMAPS;
use tests::server::{Cluster, ServerProcess};
use tests::wait::until;

use self::load::Load;

const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints/kubernetes";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_are_one_cluster() {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("three servers are one cluster ({reason})");
        return;
    }

    story().await.unwrap_or_else(|error| panic!("{error:?}"));
}

async fn story() -> Result<()> {
    let mut cluster = Cluster::make(4)?;
    start(&mut cluster, 0)?;
    cluster[0].ready().await?;

    for host in [1, 2] {
        let began = Instant::now();
        start(&mut cluster, host)?;
        cluster[host].ready().await?;
        eprintln!("server {host} joined after {:?}", began.elapsed());
        let settings = |host| std::fs::read_to_string(cluster[host].data.join("server/cluster.json"));

        anyhow::ensure!(
            settings(host)? == settings(0)?,
            "server {host} has the settings of the cluster"
        );

        anyhow::ensure!(
            settings(host)?.contains("10.100.0.0/16"),
            "which those of the first server are"
        );
    }

    everything_is_everywhere(&cluster).await?;
    endpoints_name(&cluster, 2, &[0, 1, 2]).await?;
    let load = Load::begin(&cluster).await?;
    leader_is_killed(&mut cluster, &load).await?;
    leader_is_cut_off(&cluster, &load).await?;
    leader_stops(&mut cluster, &load).await?;

    for _ in 0..10 {
        custom_resources_are_everywhere(&cluster).await?;
    }

    load.end(&cluster).await?;
    stopping_server_leaves_the_endpoints_first(&mut cluster).await?;
    strangers_stay_out(&cluster)?;
    lost_server_is_replaced(&mut cluster).await?;
    leader_is_removed(&mut cluster).await
}

/// A write to any server can be read from any other server immediately.
async fn everything_is_everywhere(cluster: &Cluster) -> Result<()> {
    for round in 0..30 {
        let writer = round % 3;
        let reader = (round + 1 + round / 3 % 2) % 3;
        let name = format!("everywhere-{round}");
        create(&mut cluster[writer].api().await?, &name).await?;
        let path = format!("{CONFIGMAPS}/{name}");

        let (status, answer) = cluster[reader]
            .api()
            .await?
            .send(Method::GET, &path, None)
            .await?;

        if status != StatusCode::OK {
            bail!("{name} was written to server {writer} and read from {reader}: {status} {answer}");
        }
    }

    Ok(())
}

/// Reads the Endpoints and the EndpointSlice of the `kubernetes` Service from one server until both contain the
/// expected addresses.
async fn endpoints_name(cluster: &Cluster, asked: usize, hosts: &[usize]) -> Result<()> {
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let expected: Vec<String> = hosts.iter().map(|host| Hosts::address(*host)).collect();

    until(&format!("the kubernetes endpoints name {hosts:?}"), async || {
        let mut api = cluster[asked].api().await?;
        let (_, slice) = api.send(Method::GET, slices, None).await?;
        let (_, endpoints) = api.send(Method::GET, ENDPOINTS, None).await?;

        let addresses = endpoints["subsets"][0]["addresses"]
            .as_array()
            .context("addresses")?;

        let addresses: Vec<&str> = addresses
            .iter()
            .filter_map(|address| address["ip"].as_str())
            .collect();

        let first = slice["endpoints"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|one| &one["addresses"][0]);

        Ok(json!(first.into_iter().collect::<Vec<_>>()) == json!(expected) && addresses == expected)
    })
    .await
}

/// Pods would otherwise connect to it until it has been silent for 15 seconds, and again after each change of the leader.
async fn stopping_server_leaves_the_endpoints_first(cluster: &mut Cluster) -> Result<()> {
    // Without a node, a server has no reason to wait.
    let node = json!({"metadata": {"name": "worker"}});
    cluster[0]
        .must(Method::POST, "/api/v1/nodes", Some(&node))
        .await?;

    let leader = leader_of(cluster, &[0, 1, 2]).await?;
    let kept = others(leader);
    endpoints_name(cluster, leader, &[0, 1, 2]).await?;
    cluster[leader].stop()?;

    let endpoints = cluster[kept[0]].must(Method::GET, ENDPOINTS, None).await?;
    let expected: Vec<Value> = kept
        .iter()
        .map(|host| json!({"ip": Hosts::address(*host)}))
        .collect();
    anyhow::ensure!(
        endpoints["subsets"][0]["addresses"] == json!(expected),
        "{endpoints}"
    );

    cluster[kept[0]]
        .must(Method::DELETE, "/api/v1/nodes/worker", None)
        .await?;
    start(cluster, leader)?;
    cluster[leader].ready().await?;
    endpoints_name(cluster, leader, &[0, 1, 2]).await
}

/// A failed server disappears from the endpoints automatically, and leaves the cluster when it is replaced.
async fn lost_server_is_replaced(cluster: &mut Cluster) -> Result<()> {
    let leader = leader_of(cluster, &[0, 1, 2]).await?;

    // Not the first server, because new servers join through it.
    let lost = if leader == 2 { 1 } else { 2 };
    let kept: Vec<usize> = others(lost);
    cluster[lost].kill();
    endpoints_name(cluster, kept[0], &kept).await?;

    // Any server knows this, also without a quorum.
    for asked in &kept {
        anyhow::ensure!(
            unreachable(&cluster[*asked])? == [Hosts::address(lost)],
            "asked {asked}"
        );
    }

    cluster.hosts.cut(kept[1])?;
    let mut gone = [lost, kept[1]].map(Hosts::address);
    gone.sort();
    anyhow::ensure!(unreachable(&cluster[kept[0]])? == gone, "the majority is lost");
    cluster.hosts.mend(kept[1])?;
    cluster[kept[0]].ready().await?;
    let (said, code) = member(&cluster[kept[0]], &["remove", &Hosts::address(kept[1])])?;

    anyhow::ensure!(
        code == Some(7) && said.contains("no quorum"),
        "removing a needed server: {code:?} and {said}"
    );

    new_server_leaves_the_endpoints_to_the_leader(cluster, lost).await?;

    let (said, code) = member(
        &cluster[kept[0]],
        &["replace", &Hosts::address(lost), "--with", &Hosts::address(3)],
    )?;

    anyhow::ensure!(
        code == Some(0) && said.contains("3 voting servers remain"),
        "replacing: {code:?} and {said}"
    );

    cluster[3].ready().await?;
    removed_server_ends(&mut cluster[lost])?;
    create(&mut cluster[3].api().await?, "through-the-new-server").await?;
    endpoints_name(cluster, 3, &[kept[0], kept[1], 3]).await
}

/// Starts the fourth server. It does not know that `lost` is silent, so its own list of the servers is wrong.
async fn new_server_leaves_the_endpoints_to_the_leader(cluster: &mut Cluster, lost: usize) -> Result<()> {
    let kept = others(lost);
    let leader = leader_of(cluster, &kept).await?;
    endpoints_name(cluster, leader, &kept).await?;

    start(cluster, 3)?;
    cluster[3].ready().await?;

    let mut api = cluster[3].api().await?;
    let (_, endpoints) = api.send(Method::GET, ENDPOINTS, None).await?;
    let has_lost = endpoints
        .to_string()
        .contains(&format!("\"{}\"", Hosts::address(lost)));

    // A new leader lists every server for a while.
    let has_new_leader = leader_of(cluster, &[kept[0], kept[1], 3]).await? != leader;

    anyhow::ensure!(
        !has_lost || has_new_leader,
        "the lost server is back in {endpoints}"
    );
    Ok(())
}

/// After changes of the leader, a definition gets its names, and every server serves its objects at once.
async fn custom_resources_are_everywhere(cluster: &Cluster) -> Result<()> {
    const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    const BOATS: &str = "/apis/example.com/v1/boats";

    let definition = json!({"metadata": {"name": "boats.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "boats", "kind": "Boat"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});

    let (status, answer) = cluster[0]
        .api()
        .await?
        .send(Method::POST, DEFINITIONS, Some(&definition))
        .await?;

    anyhow::ensure!(
        status == StatusCode::CREATED,
        "creating a definition: {status} {answer}"
    );

    until("the definition is established", async || {
        let path = format!("{DEFINITIONS}/boats.example.com");
        let (_, found) = cluster[1].api().await?.send(Method::GET, &path, None).await?;
        Ok(found["status"]["conditions"].to_string().contains("Established"))
    })
    .await?;

    for host in [0, 1, 2] {
        let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": format!("boat-{host}")}});

        let (status, answer) = cluster[host]
            .api()
            .await?
            .send(Method::POST, BOATS, Some(&boat))
            .await?;

        anyhow::ensure!(
            status == StatusCode::CREATED,
            "creating a boat on server {host}: {status} {answer}"
        );
    }

    let path = format!("{DEFINITIONS}/boats.example.com");
    cluster[2].api().await?.send(Method::DELETE, &path, None).await?;

    until("the definition is deleted with its objects", async || {
        let (status, _) = cluster[1].api().await?.send(Method::GET, &path, None).await?;
        Ok(status == StatusCode::NOT_FOUND)
    })
    .await
}

/// Any server accepts the request, even if it concerns the leader.
async fn leader_is_removed(cluster: &mut Cluster) -> Result<()> {
    let members: Vec<usize> = [0, 1, 2, 3]
        .into_iter()
        .filter(|host| cluster[*host].is_started())
        .collect();

    let leader = leader_of(cluster, &members).await?;
    let left: Vec<usize> = members.into_iter().filter(|host| *host != leader).collect();
    let (said, code) = member(&cluster[left[0]], &["remove", &Hosts::address(leader)])?;
    anyhow::ensure!(code == Some(0), "removing the leader: {code:?} and {said}");
    let new = leader_of(cluster, &left).await?;
    create(&mut cluster[new].api().await?, "without-the-old-leader").await?;
    endpoints_name(cluster, new, &left).await?;
    was_removed(&mut cluster[leader])?;
    removed_server_ends(&mut cluster[leader])
}

/// After `kill -9`, the other servers continue. The killed one starts again and has all acknowledged writes.
async fn leader_is_killed(cluster: &mut Cluster, load: &Load) -> Result<()> {
    let leader = leader_of(cluster, &[0, 1, 2]).await?;
    load.clear_gap();
    cluster[leader].kill();
    let new = leader_of(cluster, &others(leader)).await?;
    load.has_progress().await?;

    eprintln!(
        "leader {leader} killed: {new} leads, no write succeeded for {:?}",
        load.gap()
    );

    let written = load.written();
    start(cluster, leader)?;
    cluster[leader].ready().await?;

    let (status, list) = cluster[leader]
        .api()
        .await?
        .send(Method::GET, CONFIGMAPS, None)
        .await?;

    let seen = names(&list);
    let missing: Vec<&String> = written.difference(&seen).collect();

    if status != StatusCode::OK || !missing.is_empty() {
        bail!("server {leader} lacks {missing:?} after its restart ({status})");
    }

    Ok(())
}

/// Without a connection, the old leader accepts no writes and returns no data that may be outdated. The others elect a
/// new leader.
async fn leader_is_cut_off(cluster: &Cluster, load: &Load) -> Result<()> {
    let leader = leader_of(cluster, &[0, 1, 2]).await?;
    load.clear_gap();
    cluster.hosts.cut(leader)?;
    let new = leader_of(cluster, &others(leader)).await?;
    load.has_progress().await?;

    eprintln!(
        "leader {leader} cut off: {new} leads, no write succeeded for {:?}",
        load.gap()
    );

    create(&mut cluster[new].api().await?, "after-the-cut").await?;

    // The old leader still believes that it leads, and its own state lacks the object.
    let path = format!("{CONFIGMAPS}/after-the-cut");
    let (status, answer) = cluster[leader]
        .api()
        .await?
        .send(Method::DELETE, &path, None)
        .await?;

    if status != StatusCode::SERVICE_UNAVAILABLE {
        bail!("a deletion that the old leader decides alone: {status} {answer}");
    }

    until("the server without a cable is not ready", async || {
        let ready = cluster[leader]
            .api()
            .await?
            .fetch(Method::GET, "/readyz", None)
            .await?;

        Ok(ready.0 != StatusCode::OK)
    })
    .await?;

    let mut alone = cluster[leader].api().await?;
    let path = format!("{CONFIGMAPS}/everywhere-0");
    let (status, answer) = alone.send(Method::GET, &path, None).await?;

    if status != StatusCode::SERVICE_UNAVAILABLE || answer["details"]["retryAfterSeconds"] != 1 {
        bail!("a read without a leader: {status} {answer}");
    }

    let (status, answer) = alone
        .send(Method::GET, &format!("{path}?resourceVersion=0"), None)
        .await?;

    if status != StatusCode::OK {
        bail!("a read with resourceVersion=0: {status} {answer}");
    }

    let (status, answer) = alone
        .send(Method::POST, CONFIGMAPS, Some(&object("alone")))
        .await?;

    if !status.is_server_error() {
        bail!("a write without a leader: {status} {answer}");
    }

    cluster.hosts.mend(leader)?;
    cluster[leader].ready().await?;
    let path = format!("{CONFIGMAPS}/after-the-cut");

    let (status, answer) = cluster[leader]
        .api()
        .await?
        .send(Method::GET, &path, None)
        .await?;

    if status != StatusCode::OK {
        bail!("reading a write from the time of the cut: {status} {answer}");
    }

    Ok(())
}

/// On SIGTERM, the leader hands over its leadership first, so that writes hardly stop.
async fn leader_stops(cluster: &mut Cluster, load: &Load) -> Result<()> {
    let leader = leader_of(cluster, &[0, 1, 2]).await?;
    load.clear_gap();
    let began = Instant::now();
    cluster[leader].stop()?;
    let took = began.elapsed();
    leader_of(cluster, &others(leader)).await?;
    load.has_progress().await?;

    eprintln!(
        "leader {leader} stopped in {took:?}, no write succeeded for {:?}",
        load.gap()
    );

    start(cluster, leader)?;
    cluster[leader].ready().await
}

/// A server with a wrong token cannot join. It gets an error and changes nothing.
fn strangers_stay_out(cluster: &Cluster) -> Result<()> {
    let token = std::fs::read_to_string(cluster[0].data.join("server/join-token"))?;
    let (head, secret) = token.trim().rsplit_once('.').context("a token has three parts")?;
    let digit = if secret.starts_with('0') { "1" } else { "0" };
    let wrong_secret = format!("{head}.{digit}{}", &secret[1..]);
    let (prefix, pin) = head.rsplit_once('.').context("a token has three parts")?;
    let digit = if pin.starts_with('0') { "1" } else { "0" };
    let wrong_pin = format!("{prefix}.{digit}{}.{secret}", &pin[1..]);

    for (token, code, what) in [
        (&*wrong_secret, 8, "does not accept this token"),
        (&*wrong_pin, 8, "the join token is not for the cluster"),
        ("KT1.short", 2, "the token is not complete"),
    ] {
        let output = stranger(cluster, token)?.output()?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();

        if output.status.code() != Some(code) || !said.contains(what) {
            bail!("joining with {token}: {} and {said}", output.status);
        }
    }

    Ok(())
}

fn others(host: usize) -> Vec<usize> {
    (0..3).filter(|other| *other != host).collect()
}

fn object(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"c": name}})
}

async fn create(api: &mut ApiConnection, name: &str) -> Result<u64> {
    let (status, answer) = api.send(Method::POST, CONFIGMAPS, Some(&object(name))).await?;

    if status != StatusCode::CREATED {
        bail!("{name}: {status} {answer}");
    }

    Ok(answer["metadata"]["resourceVersion"]
        .as_str()
        .context("a resourceVersion")?
        .parse()?)
}

fn names(list: &Value) -> BTreeSet<String> {
    let items = list["items"].as_array().map(Vec::as_slice).unwrap_or_default();

    items
        .iter()
        .filter_map(|item| item["metadata"]["name"].as_str())
        .map(str::to_owned)
        .collect()
}

fn start(cluster: &mut Cluster, host: usize) -> Result<()> {
    let mut command = cluster.member(host, &kontiki()?);

    if host == 0 {
        let configuration = cluster.folder.path().join("config.yaml");
        std::fs::write(&configuration, "cluster: {service-cidr: 10.100.0.0/16}")?;
        command.env("KONTIKI_CONFIG", &configuration);
    }

    cluster[host].spawn(command)
}

/// Runs `kontiki member` on the host of a server. Returns its output and exit code.
fn member(server: &ServerProcess, arguments: &[&str]) -> Result<(String, Option<i32>)> {
    let mut command = server.command(&kontiki()?);

    command
        .arg("member")
        .args(arguments)
        .arg("--data-dir")
        .arg(&server.data);

    let output = command.arg("--server").arg(server.url()).output()?;
    let said = [output.stdout, output.stderr].concat();
    Ok((String::from_utf8_lossy(&said).into_owned(), output.status.code()))
}

/// The addresses of the servers that a server lists as unreachable, without ports.
fn unreachable(asked: &ServerProcess) -> Result<Vec<String>> {
    let (listed, code) = member(asked, &["list", "-o", "json"])?;
    let listed: Value = serde_json::from_str(&listed).with_context(|| format!("{code:?}: {listed}"))?;
    let members = listed["members"].as_array().context("members")?;

    for member in members {
        let is_reachable = member["reachable"] == true;

        anyhow::ensure!(
            is_reachable == member["behind"].is_u64(),
            "the position of {member}"
        );

        anyhow::ensure!(
            is_reachable || member["silentSeconds"].is_u64(),
            "the silence of {member}"
        );
    }

    let gone = members.iter().filter(|member| member["reachable"] == false);
    let address = |member: &Value| Some(member["address"].as_str()?.strip_suffix(":6444")?.to_owned());
    let mut gone: Vec<String> = gone.filter_map(address).collect();
    gone.sort();
    Ok(gone)
}

/// A server that was removed ends when it is started again, with this reason.
fn removed_server_ends(server: &mut ServerProcess) -> Result<()> {
    server.start(None)?;
    was_removed(server)
}

/// Waits until a server exits, and checks the reason.
fn was_removed(server: &mut ServerProcess) -> Result<()> {
    let status = server.process()?.exited()?;
    let log = server.process()?.log();
    server.kill();

    anyhow::ensure!(
        status.code() == Some(7) && log.contains("was removed from the cluster"),
        "the removed server ended with {status}: {log}"
    );

    Ok(())
}

/// A command that joins a further server on the second host to the cluster of the first one.
fn stranger(cluster: &Cluster, token: &str) -> Result<Command> {
    let mut command = cluster[1].member(&kontiki()?, None);
    command.args(["--data-dir", "stranger", "--kubeconfig", "stranger.kubeconfig"]);

    command.args([
        "--join",
        &cluster[0].url(),
        "--port",
        "7443",
        "--peer-port",
        "7444",
    ]);

    command.env("KONTIKI_TOKEN", token);
    Ok(command)
}

async fn leader_of(cluster: &Cluster, among: &[usize]) -> Result<usize> {
    let mut found = None;

    until("there is a leader", async || {
        for host in among {
            let (_, text) = cluster[*host]
                .api()
                .await?
                .fetch(Method::GET, "/metrics", None)
                .await?;

            if String::from_utf8_lossy(&text)
                .lines()
                .any(|line| line == "kontiki_raft_is_leader 1")
            {
                found = Some(*host);
            }
        }

        Ok(found.is_some())
    })
    .await?;

    found.context("waited for above")
}
