//! A server on a host whose address, name or clock has changed, and one that was installed again.

use anyhow::{Result, ensure};
use http::Method;
use serde_json::json;
use tests::cluster::faketime;
use tests::wait::until;

use super::site::{ExitOutput, Site, call};

const NAMESPACES: &str = "/api/v1/namespaces";

/// Waits until a server has exactly these hosts as members and as endpoints of the `kubernetes` Service.
async fn has_hosts(site: &Site, name: &str, hosts: &[u8]) -> Result<()> {
    let admin = site.admin(name)?;
    let addresses: Vec<_> = hosts.iter().map(|host| format!("10.0.0.{host}")).collect();
    let slice = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";

    let is_listed = async || {
        let slice = call(&admin, Method::GET, slice, None).await?;

        let first = slice["endpoints"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|one| &one["addresses"][0]);

        Ok(json!(first.into_iter().collect::<Vec<_>>()) == json!(addresses))
    };

    until("the Service leads to the servers", is_listed).await?;

    let members = site.shell(&format!(
        "$0 member list --data-dir {name} --server https://{}",
        admin.address()
    ))?;

    ensure!(members.matches("10.0.0.").count() == hosts.len(), "{members}");

    ensure!(
        addresses.iter().all(|address| members.contains(address)),
        "{members}"
    );

    Ok(())
}

#[tokio::test]
async fn the_only_server_follows_its_host_to_another_address() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    site.start("a", 11, &[])?.stop()?;
    let _server = site.start("a", 21, &[])?;
    has_hosts(&site, "a", &[21]).await?;
    let admin = site.admin("a")?;
    let info = "/api/v1/namespaces/kube-public/configmaps/cluster-info";

    let is_corrected = async || {
        Ok(call(&admin, Method::GET, info, None)
            .await?
            .to_string()
            .contains("https://10.0.0.21:6443"))
    };

    until("cluster-info has the address", is_corrected).await
}

#[tokio::test]
async fn three_servers_follow_their_hosts_to_other_addresses() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    let [a, b, c] = site.three()?;
    drop(c);
    let c = site.start("c", 23, &[])?;
    has_hosts(&site, "c", &[11, 12, 23]).await?;
    c.stop()?;
    let c = site.start("c", 23, &["--peer-port", "7444"])?;

    // Without the third server, there would be no quorum.
    b.stop()?;
    let admin = site.admin("c")?;
    let namespace = json!({"metadata": {"generateName": "moved-"}});

    until("a write succeeds", async || {
        call(&admin, Method::POST, NAMESPACES, Some(&namespace))
            .await
            .map(|_| true)
    })
    .await?;

    drop((a, c));
    let mut a = site.spawn("a", site.server("a", 31, &[])?)?;
    a.runs_until(|log| log.contains("no other server answers") && log.contains("10.0.0.11:6444"))?;

    let join = [
        "--join",
        "https://10.0.0.31:6443",
        "--token-file",
        "a/server/join-token",
    ];

    let _others = [
        site.spawn("b", site.server("b", 32, &join)?)?,
        site.start("c", 33, &join)?,
    ];

    has_hosts(&site, "c", &[31, 32, 33]).await
}

#[tokio::test]
async fn a_reinstalled_server_is_told_how_to_join_at_its_old_address() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    let [_a, _b, c] = site.three()?;
    drop(c);
    let member = site.shell("cat c/server/member; rm -r c; : >empty")?;
    let join = |token| ["--join", "https://10.0.0.11:6443", "--token-file", token];

    for token in ["empty", "absent"] {
        ExitOutput::of(site.attempt("c", site.server("c", 13, &join(token))?)?)?.fix_for(token)?;
    }

    let join = join("a/server/join-token");
    let refusal = ExitOutput::of(site.attempt("c", site.server("c", 13, &join)?)?)?;
    let removal = format!("member remove {}", member.trim());

    ensure!(
        refusal.fix_for("10.0.0.13:6444")?.contains(&removal),
        "{refusal:?}"
    );

    site.shell(&format!(
        "$0 {removal} --data-dir a --server https://10.0.0.11:6443"
    ))?;

    let _c = site.start("c", 13, &join)?;
    has_hosts(&site, "c", &[11, 12, 13]).await
}

#[tokio::test]
async fn a_node_keeps_its_name_unless_it_is_given_another() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };

    let flags = [
        "--runtime-endpoint",
        "/nonexistent",
        "--cni",
        "none",
        "--name",
        "chosen",
    ];

    let has_name = |file: &str, name: &str| {
        site.shell(&format!(
            "sed 1d a/server/pki/{file} | base64 -di 2>/dev/null | grep -qa {name}"
        ))
    };

    nix::unistd::sethostname("first")?;
    site.start("a", 11, &flags[..4])?.stop()?;

    nix::unistd::sethostname("second")?;
    let server = site.start("a", 11, &flags[..4])?;

    ensure!(
        server.log().contains("confirm it with --name first"),
        "{}",
        server.log()
    );

    has_name("kubelet.crt", "system:node:first").and(has_name("apiserver.crt", "second"))?;
    server.stop()?;

    let server = site.start("a", 11, &flags)?;

    ensure!(
        server.log().contains("kubectl delete node first"),
        "{}",
        server.log()
    );

    has_name("kubelet.crt", "system:node:chosen")
        .and(has_name("apiserver.crt", "chosen"))
        .map(drop)
}

#[tokio::test]
async fn a_server_answers_after_its_clock_was_corrected() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };

    let Some(library) = faketime().map(|library| library.with_file_name("libfaketimeMT.so.1")) else {
        skipped::report!("a server with a wrong clock (libfaketime is missing)");
        return Ok(());
    };

    let with_clock = |offset: &str| {
        let mut command = site.server("a", 11, &[])?;
        command.env("LD_PRELOAD", &library).env("FAKETIME", offset);

        command
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("NO_FAKE_STAT", "1");

        site.attempt("a", command)
    };

    let in_1970 = format!("-{}", std::time::UNIX_EPOCH.elapsed()?.as_secs() - 3600);
    ExitOutput::of(with_clock(&in_1970)?)?.fix_for("the clock of this host shows 1970")?;
    ensure!(site.shell("ls a/server")?.is_empty());

    // At the first start the authority is not valid yet either, and at the second one only the other certificates.
    for _ in 0..2 {
        with_clock("+365d")?
            .map_err(|refusal| anyhow::anyhow!("{refusal:?}"))?
            .stop()?;

        let server = site.start("a", 11, &[])?;
        call(&site.admin("a")?, Method::GET, NAMESPACES, None).await?;
        server.stop()?;
    }

    Ok(())
}
