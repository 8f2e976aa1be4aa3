//! A server with 1 GiB of memory serves a tenant, a lease and an administrator, while other parties do their worst: `writers`, a
//! `viewer`, an `editor` with 1,000 accounts, `strangers` without credentials, and clients of the `ingress`.
//!
//! The load lasts ten seconds, or a minute and is larger with `KONTIKI_OVERLOAD=full`. `KONTIKI_OVERLOAD_ROLES=viewer,editor`
//! selects some of the parties. All traffic stays on the loopback interface.

mod bystanders;
mod clients;
mod cluster;
mod editor;
mod ingress;
mod strangers;
mod viewer;
mod writers;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bystanders::Bystanders;
use clients::Load;
use cluster::{MEMORY_KIB_MAX, OverloadedCluster, ServerSetup};
use tests::local::LocalCluster;

#[test]
fn others_are_served_while_some_parties_overload_a_server() -> Result<()> {
    let is_full = std::env::var("KONTIKI_OVERLOAD").is_ok_and(|form| form == "full");
    let lack = LocalCluster::unfit().inspect(|why| skipped::report!("the clients of the ingress: {why}"));

    let server = if lack.is_none() && plays("ingress") {
        ServerSetup::with_node()?
    } else {
        ServerSetup::alone()?
    };

    server.run(async |cluster| overload(cluster, is_full).await)
}

async fn overload(cluster: &OverloadedCluster, is_full: bool) -> Result<()> {
    // The lease is that of an elected leader, or that of a node where other tests share the machine.
    let [during, lease_duration] = if is_full { [60, 15] } else { [10, 40] }.map(Duration::from_secs);
    let began = Instant::now();

    let (bystanders, mut loads) = tokio::try_join!(
        Bystanders::prepare(cluster, lease_duration),
        prepare(cluster, is_full)
    )?;

    eprintln!(
        "prepared in {:.1?}, with a peak of {} MiB",
        began.elapsed(),
        cluster.peak_kib()? >> 10
    );

    let mut clients = tokio::task::JoinSet::new();

    let served = bystanders
        .run(during, || {
            clients.extend(loads.iter_mut().flat_map(Load::take_clients))
        })
        .await;

    clients.shutdown().await;
    loads.iter().for_each(|load| eprintln!("{load}"));
    let peak_kib = cluster.peak_kib()?;
    eprintln!("peak of {} MiB", peak_kib >> 10);
    served?;
    ensure!(peak_kib < MEMORY_KIB_MAX);
    loads.iter().try_for_each(|load| load.check(is_full))
}

async fn prepare(cluster: &OverloadedCluster, is_full: bool) -> Result<Vec<Load>> {
    let has_others = ["viewer", "editor", "strangers", "ingress"]
        .into_iter()
        .any(plays);

    let loads = tokio::try_join!(
        if_played("writers", writers::prepare(cluster, is_full && has_others)),
        if_played("viewer", viewer::prepare(cluster, is_full)),
        if_played("editor", editor::prepare(cluster, is_full)),
        if_played("strangers", async { Ok(strangers::prepare(cluster)) }),
    )?;

    let mut loads: Vec<Load> = <[_; 4]>::from(loads).into_iter().flatten().collect();

    if cluster.has_node {
        loads.push(ingress::prepare(cluster, is_full).await?);
    }

    Ok(loads)
}

async fn if_played(role: &str, preparing: impl Future<Output = Result<Load>>) -> Result<Option<Load>> {
    if !plays(role) {
        return Ok(None);
    }

    let began = Instant::now();
    let load = preparing.await?;
    eprintln!("{role}: prepared in {:.1?}", began.elapsed());
    Ok(Some(load))
}

fn plays(role: &str) -> bool {
    std::env::var("KONTIKI_OVERLOAD_ROLES")
        .ok()
        .is_none_or(|roles| roles.split(',').any(|named| named == role))
}
