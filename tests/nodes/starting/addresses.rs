//! Servers and worker nodes with addresses that their host does not have. As in a cloud, 203.0.113.N leads to 10.0.0.N.

use std::process::Command;

use anyhow::{Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::cluster::kontiki;
use tests::process::Process;
use tests::wait::until;

use super::agent::CONTAINERD;
use super::site::{ExitOutput, Site, call};

const CLOUD: &str =
    "ip route add 203.0.113.0/24 dev lo src 10.0.0.1 && ip route add 10.96.0.0/16 dev lo src 10.0.0.1
    for host in 11 12; do ip addr add 10.0.0.$host/32 dev lo; done
    nft 'table ip cloud { chain output { type nat hook output priority -50
        dnat to ip daddr map { 203.0.113.11 : 10.0.0.11, 203.0.113.12 : 10.0.0.12 }; }; }'";

/// A runtime with a configuration of the network lets its node become Ready.
const NETWORK: &str = r#"{"cniVersion": "0.3.1", "name": "none", "plugins": [{"type": "loopback"}]}"#;

pub(super) const RUNTIME: [&str; 4] = [
    "--runtime-endpoint",
    "/run/containerd/containerd.sock",
    "--cni",
    "none",
];

/// Enters a site with a container runtime.
pub(super) fn cloud() -> Result<Option<(Site, Process)>> {
    let Some(site) = Site::enter()? else {
        return Ok(None);
    };

    if site.shell("containerd --version && nft --version").is_err() {
        skipped::report!("hosts in a cloud (containerd or nft is missing)");
        return Ok(None);
    }

    site.shell(&format!("{CLOUD}\nmkdir cni"))?;
    std::fs::write(site.path("cni/none.conflist"), NETWORK)?;

    let folder = format!(
        "[plugins.\"io.containerd.grpc.v1.cri\".cni]\nconf_dir = {:?}\n",
        site.path("cni")
    );

    std::fs::write(site.path("containerd.toml"), format!("{CONTAINERD}{folder}"))?;
    let mut containerd = Command::new("containerd");
    containerd.args(["--config", "containerd.toml"]);
    let runtime = site.spawn("containerd", containerd)?;
    Ok(Some((site, runtime)))
}

/// Waits until a part of an object of the server `a` has a value.
pub(super) async fn shows(site: &Site, path: &str, pointer: &str, wanted: Value) -> Result<()> {
    let admin = site.admin("a")?;

    until(&format!("{path} has {wanted} at {pointer}"), async || {
        let object = call(&admin, Method::GET, path, None).await?;
        let found = object.pointer(pointer).unwrap_or(&Value::Null);
        ensure!(*found == wanted, "it has {found}");
        Ok(true)
    })
    .await
}

/// Waits until a server reaches the agent of a node.
pub(super) async fn reaches(site: &Site, server: &str, node: &str) -> Result<()> {
    let admin = site.admin(server)?;
    let path = format!("/api/v1/nodes/{node}/proxy/pods");

    until(&path, async || {
        Ok(call(&admin, Method::GET, &path, None).await?["kind"] == "PodList")
    })
    .await
}

/// Checks that a certificate is valid for addresses.
fn is_for(site: &Site, file: &str, addresses: &[[u8; 4]]) -> Result<()> {
    let der = format!("sed -n '2,/^-/p' {file} | grep -v ^- | base64 -d | od -An -v -tu1 | tr -s ' \\n' ' '");
    let bytes = site.shell(&der)?;

    for [a, b, c, d] in addresses {
        // An address among the alternative names has the tag 135 and the length 4.
        ensure!(
            bytes.contains(&format!(" 135 4 {a} {b} {c} {d} ")),
            "{file} lacks {a}.{b}.{c}.{d}"
        );
    }

    Ok(())
}

/// The ingress proxy listens at all addresses, and gets the connections of its Service at 10.0.0.11.
async fn ingress_answers_only_at_the_other_address(site: &Site) -> Result<()> {
    let admin = site.admin("a")?;
    let backend = json!({"service": {"name": "web", "port": {"number": 81}}});
    let ingress = json!({"metadata": {"name": "web"}, "spec": {"defaultBackend": backend}});
    let path = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    call(&admin, Method::POST, path, Some(&ingress)).await?;

    let status = |to: &str| {
        site.shell(&format!(
            "curl -s --noproxy '*' -m 5 -o /dev/null -w '%{{http_code}}' {to} || true"
        ))
    };

    until("the ingress proxy answers within the range only", async || {
        let services = call(
            &admin,
            Method::GET,
            "/api/v1/namespaces/kontiki-ingress/services",
            None,
        )
        .await?;

        let port = &services["items"][0]["spec"]["ports"][0]["nodePort"];

        let to = [
            "10.0.0.12:80",
            &format!("10.0.0.12:{port}"),
            "10.0.0.11:80",
            &format!("10.0.0.11:{port}"),
        ]
        .map(str::to_owned);

        let answers = to.iter().map(|to| status(to)).collect::<Result<Vec<_>>>()?;

        ensure!(
            answers == ["503", "503", "000", "000"],
            "{to:?} answer {answers:?}"
        );

        Ok(true)
    })
    .await
}

#[tokio::test]
async fn servers_are_reached_at_public_addresses() -> Result<()> {
    let Some((site, _runtime)) = cloud()? else {
        return Ok(());
    };

    let refusal = ExitOutput::of(site.attempt("a", site.server("a", 11, &["--node-ip", "203.0.113.11"])?)?)?;

    ensure!(
        refusal.fix_for("203.0.113.11")?.contains("--node-external-ip"),
        "{refusal:?}"
    );

    let own = [
        "--name",
        "a",
        "--node-ip",
        "10.0.0.11",
        "--node-external-ip",
        "203.0.113.11",
    ];

    let ranges = ["--nodeport-addresses", "10.0.0.12/32"];
    let server = site.start("a", 11, &[&RUNTIME[..], &own, &ranges].concat())?;

    let addresses = json!([{"type": "InternalIP", "address": "10.0.0.11"},
        {"type": "ExternalIP", "address": "203.0.113.11"}, {"type": "Hostname", "address": "a"}]);

    shows(&site, "/api/v1/nodes/a", "/status/addresses", addresses).await?;
    let services = "/api/v1/namespaces/default/services";
    let ports = json!([{"port": 81}]);
    let service = json!({"metadata": {"name": "web"}, "spec": {"type": "LoadBalancer", "ports": ports}});
    call(&site.admin("a")?, Method::POST, services, Some(&service)).await?;
    let web = format!("{services}/web");
    let ingress = "/status/loadBalancer/ingress/0/ip";
    shows(&site, &web, ingress, json!("203.0.113.11")).await?;
    ingress_answers_only_at_the_other_address(&site).await?;
    let create = "$0 token create --data-dir a 2>&1";
    let commands = site.shell(create)?;

    let urls = [
        "--join https://10.0.0.11:6443",
        "--join https://203.0.113.11:6443",
    ];

    ensure!(urls.iter().all(|url| commands.contains(url)), "{commands}");

    for file in ["apiserver.crt", "kubelet.crt"] {
        is_for(
            &site,
            &format!("a/server/pki/{file}"),
            &[[10, 0, 0, 11], [203, 0, 113, 11]],
        )?;
    }

    server.stop()?;

    // To advertise the public address is a change of address. The node keeps the private one.
    let own = ["--name", "a", "--advertise-address", "203.0.113.11"];
    let _a = site.start("a", 11, &[&RUNTIME[..], &own].concat())?;

    let join = [
        "--join",
        "https://203.0.113.11:6443",
        "--token-file",
        "a/server/join-token",
    ];

    let _b = site.start(
        "b",
        12,
        &[&join[..], &["--advertise-address", "203.0.113.12"]].concat(),
    )?;

    let public = json!([{"ip": "203.0.113.11"}, {"ip": "203.0.113.12"}]);

    shows(
        &site,
        "/api/v1/namespaces/default/endpoints/kubernetes",
        "/subsets/0/addresses",
        public,
    )
    .await?;

    shows(&site, &web, ingress, json!("10.0.0.11")).await?;
    reaches(&site, "b", "a").await?;
    let shown = site.shell(&format!("$0 member list --data-dir a && {create}"))?;

    ensure!(
        shown.contains("203.0.113.12:6444") && !shown.contains("10.0.0."),
        "{shown}"
    );

    until(
        "the pods of the server reach it without the NAT device",
        async || {
            let rules = site.shell("nft list table ip kontiki; cat /proc/thread-self/net/ip_vs || true")?;

            // IPVS prints addresses in hexadecimal.
            let has = |address: &str, hex: &str| {
                rules.contains(&format!("{address} . 6443")) || rules.contains(&format!("{hex}:192B"))
            };

            ensure!(
                has("10.0.0.11", "0A00000B")
                    && has("203.0.113.12", "CB00710C")
                    && !has("203.0.113.11", "CB00710B"),
                "{rules}"
            );

            Ok(true)
        },
    )
    .await
}

#[tokio::test]
async fn a_node_with_a_tunnel_needs_no_address_of_its_own_and_keeps_the_one_that_it_joined_at() -> Result<()>
{
    let Some((site, _runtime)) = cloud()? else {
        return Ok(());
    };

    let _server = site.start("a", 11, &[])?;

    let agent = |flags: &[&str]| {
        let mut command = Command::new(kontiki()?);

        command
            .args(["agent", "--name", "worker", "--data-dir", "worker"])
            .args(RUNTIME)
            .args(flags);

        site.spawn("worker", command)
    };

    let node = "/api/v1/nodes/worker";
    let annotation = "/metadata/annotations/kontiki.local~1tunnel";

    // In another private network, the node may have the address of a server.
    let join = [
        "--join",
        "https://203.0.113.11:6443",
        "--token-file",
        "a/server/agent-token",
    ];

    let mut worker = agent(&[&join[..], &["--node-ip", "10.0.0.11", "--tunnel", "always"]].concat())?;
    shows(&site, node, annotation, json!("true")).await?;
    reaches(&site, "a", "worker").await?;
    let kept = || std::fs::read_to_string(site.path("worker/agent/servers")).unwrap_or_default();
    worker.runs_until(|_| kept() == "203.0.113.11:6443\n10.0.0.11:6443\n")?;
    worker.stop()?;

    // The server sees the address that the node sends from.
    let mut worker = agent(&["--node-ip", "10.0.0.12", "--node-external-ip", "203.0.113.12"])?;
    shows(&site, node, annotation, Value::Null).await?;
    reaches(&site, "a", "worker").await?;
    worker.runs_until(|_| is_for(&site, "worker/agent/serving.pem", &[[10, 0, 0, 12]]).is_ok())?;
    is_for(&site, "worker/agent/serving.pem", &[[203, 0, 113, 12]])
}
