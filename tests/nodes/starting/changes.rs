//! A worker node whose host is like a virtual machine of Vagrant, and changes while the agent runs.

use std::process::Command;

use anyhow::{Result, ensure};
use http::Method;
use serde_json::json;
use tests::cluster::kontiki;
use tests::process::Process;
use tests::wait::until;

use super::addresses::{RUNTIME, cloud, reaches, shows};
use super::site::{Site, call};

/// The default route of the worker leads to an interface with the address that the server advertises. It reaches the server
/// through another one, and has no nameserver.
const HOST: &str = "ip netns add worker
    ip link add lan up type veth peer eth1 netns worker
    ip addr add 192.168.56.1/24 dev lan
    for command in 'link set lo up' 'link set eth1 up' 'link add eth0 up type veth peer nat' 'link set nat up' \
        'addr add 10.0.2.15/24 dev eth0' 'route add default via 10.0.2.2'; do ip -n worker $command; done
    : >resolv.conf
    [ ! -e /etc/resolv.conf ] || mount --bind resolv.conf /etc/resolv.conf
    echo 'max-pods: 50' >worker.yaml";

const NODE: &str = "/api/v1/nodes/worker";
const ADDRESS: &str = "/status/addresses/0/address";

/// Gives the worker the address 192.168.56.`host` in place of its earlier one.
fn lease(site: &Site, host: u8) -> Result<()> {
    site.shell(&format!(
        "ip -n worker -4 addr flush dev eth1
        ip -n worker addr add 192.168.56.{host}/24 dev eth1
        ip -n worker route add 10.0.0.0/24 via 192.168.56.1"
    ))?;

    Ok(())
}

fn agent(site: &Site, flags: &[&str]) -> Result<Process> {
    let mut command = Command::new("nsenter");

    command
        .arg("--net=/run/netns/worker")
        .arg(kontiki()?)
        .args(["agent", "--name", "worker", "--data-dir", "worker"])
        .args(["--config", "worker.yaml"])
        .args(RUNTIME)
        .args(flags);

    site.spawn("worker", command)
}

/// Waits until the report of the worker contains the texts, and then until the status has the findings.
async fn reports(site: &Site, texts: &[&str], findings: &[&str]) -> Result<()> {
    let admin = site.admin("a")?;

    until("the worker reports its problems", async || {
        let node = call(&admin, Method::GET, NODE, None).await?;
        let report = node["metadata"]["annotations"]["kontiki.local/host-report"].to_string();
        ensure!(texts.iter().all(|text| report.contains(text)), "{report}");
        Ok(true)
    })
    .await?;

    until("the status has them", async || {
        let status = site.shell("$0 status --kubeconfig a.kubeconfig -o json || true")?;
        ensure!(findings.iter().all(|name| status.contains(name)), "{status}");
        Ok(true)
    })
    .await
}

#[tokio::test]
async fn a_worker_follows_its_address_and_reports_other_changes() -> Result<()> {
    let Some((site, _runtime)) = cloud()? else {
        return Ok(());
    };

    site.shell(HOST)?;
    lease(&site, 21)?;
    let _server = site.start("a", 11, &["--advertise-address", "10.0.2.15"])?;

    let join = [
        "--join",
        "https://10.0.0.11:6443",
        "--token-file",
        "a/server/agent-token",
    ];
    let worker = agent(&site, &join)?;
    shows(&site, NODE, ADDRESS, json!("192.168.56.21")).await?;
    std::fs::write(site.path("worker.yaml"), "max-pods: 60\n")?;

    reports(
        &site,
        &["worker.yaml", "10.0.2.15:6443", "/etc/resolv.conf"],
        &["HostChanged", "NodeAddressShared", "NodeNameserversMissing"],
    )
    .await?;

    lease(&site, 22)?;
    shows(&site, NODE, ADDRESS, json!("192.168.56.22")).await?;
    reaches(&site, "a", "worker").await?;
    worker.stop()?;

    let mut worker = agent(&site, &["--node-ip", "192.168.56.22"])?;
    worker.runs_until(|log| log.contains("node is Ready"))?;
    lease(&site, 23)?;
    reports(&site, &["AddressLost"], &["HostAddressLost"]).await?;
    shows(&site, NODE, ADDRESS, json!("192.168.56.22")).await
}
