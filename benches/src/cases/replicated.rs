//! Measures a write on three servers: their CPU time together, and the bytes on all their disks.
//!
//! The clients talk to the first server, which leads. Upstream is one API server with three members of etcd.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use http::Method;
use tests::hosts::Hosts;
use tests::upstream::UpstreamControlPlane;

use super::ServerUnderTest;
use super::writes::{JSON, row};
use crate::client::{EncodedRequest, LoadTarget};
use crate::servers::ServerProcesses;
use crate::table::ResultTable;
use crate::{BenchArgs, kubeconfig, objects};

pub(super) const CASES: [&str; 2] = ["replicated_create", "replicated_rewrite"];
const SERVERS: usize = 3;
/// Numbers of clients, each with the number of ConfigMaps that they create together.
const CREATES: [(usize, usize); 2] = [(1, 3000), (64, 30_000)];
/// The size of a large object, such as the status of an application in Argo CD.
const LARGE_BYTES: usize = 180_000;
const REWRITES: usize = 1200;
/// The history and etcd's database are written some time after the answer.
const WRITE_BEHIND: Duration = Duration::from_secs(3);

pub(super) async fn of_kontiki(options: &BenchArgs, table: &mut ResultTable) -> Result<()> {
    if let Some(why) = Hosts::unfit() {
        table.skipped(CASES[0], &why);
        return Ok(());
    }

    let mut servers = ServerProcesses::new(&options.kontiki, SERVERS, "")?;

    for host in 0..SERVERS {
        servers.start_ready(host).await?;
    }

    let subject = ServerUnderTest::running(servers.targets(0)?.0, servers.pids(), options);
    measure(&subject, options, table).await
}

pub(super) async fn of_upstream(binaries: &Path, options: &BenchArgs, table: &mut ResultTable) -> Result<()> {
    let upstream = UpstreamControlPlane::serve_replicated(binaries)?;
    let target = LoadTarget::new(&kubeconfig::read(&upstream.kubeconfig)?)?;
    measure(
        &ServerUnderTest::running(target, upstream.serving(), options),
        options,
        table,
    )
    .await
}

async fn measure(subject: &ServerUnderTest, options: &BenchArgs, table: &mut ResultTable) -> Result<()> {
    let maps = objects::collection("default", "configmaps");
    let create = |body| EncodedRequest::with_body(Method::POST, &maps, JSON, body);
    let text = objects::varied_text(LARGE_BYTES);
    subject.settle().await?;

    if options.wants(CASES[0]) {
        for (clients, count) in CREATES {
            let calls = (0..subject.scaled(count)).map(|index| {
                let start = index * 97 % (LARGE_BYTES - objects::CONFIG_MAP_BYTES);
                let data = &text[start..start + objects::CONFIG_MAP_BYTES];
                create(objects::config_map_of(&format!("cm-{clients}-{index:05}"), data))
            });

            rows(subject, table, CASES[0], clients, calls.collect()).await?;
        }
    }

    if options.wants(CASES[1]) {
        let version = |round: usize| objects::config_map_of("large", &format!("{round:08}{text}"));
        subject.target.connect().await?.send(&create(version(0))).await?;

        let calls = (1..=subject.scaled(REWRITES)).map(|round| {
            EncodedRequest::with_body(Method::PUT, format!("{maps}/large"), JSON, version(round))
        });

        rows(subject, table, CASES[1], 1, calls.collect()).await?;
    }

    Ok(())
}

/// Adds the row of the CPU time for each call, and that of its bytes on the disks.
async fn rows(
    subject: &ServerUnderTest,
    table: &mut ResultTable,
    case: &str,
    clients: usize,
    calls: Vec<EncodedRequest>,
) -> Result<()> {
    let written = || -> Result<u64> {
        subject
            .pids
            .iter()
            .copied()
            .map(tests::meter::written_bytes)
            .sum()
    };
    let count = calls.len();
    let before = written()?;
    row(subject, table, case, clients, calls).await?;
    tokio::time::sleep(WRITE_BEHIND).await;

    let kilobytes = (written()? - before) as f64 / 1e3 / count as f64;
    table.value(&format!("{case}_{clients}_disk"), kilobytes, "kB");
    Ok(())
}
