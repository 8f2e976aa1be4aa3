//! Measures what tests use of `kontiki dev`: the return to a saved state, and simulated nodes.

use std::time::{Duration, Instant};

use http::Method;
use tests::meter::{CpuMeter, rss_mb};

use super::idle;
use super::writes::JSON;
use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use crate::process::KontikiProcess;
use crate::table::{ResultTable, median};
use crate::{BenchArgs, kubeconfig, objects};

pub(super) const RESETS: [&str; 2] = ["dev_reset", "dev_reset_of_10000"];
pub(super) const NODES: [&str; 3] = ["dev_1000_nodes_ready", "dev_1000_nodes_rss", "dev_1000_nodes_cpu"];
/// Number of resets. The median is reported.
const RUNS: usize = 21;
/// Number of ConfigMaps that a test creates before each reset.
const DIFFERENCE: usize = 100;
/// One period of the renewal of Leases.
const WATCHED: Duration = Duration::from_secs(20);

/// The time of the request for a reset, with three nodes: in a new cluster, and in one with 10,000 further ConfigMaps.
pub(super) async fn resets(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    let kontiki = KontikiProcess::dev(&options.kontiki, &["--nodes", "3"])?;

    let mut connection = LoadTarget::new(&kubeconfig::read(&kontiki.kubeconfig)?)?
        .connect()
        .await?;

    let post = |path: &str, body: Vec<u8>| EncodedRequest::with_body(Method::POST, path, JSON, body);

    connection
        .send(&post(
            "/api/v1/namespaces",
            objects::namespace(objects::NAMESPACE),
        ))
        .await?;

    super::account(&mut connection, objects::NAMESPACE).await?;

    for (case, size) in RESETS
        .into_iter()
        .zip([0, if options.quick { 1000 } else { 10_000 }])
    {
        create(&mut connection, "saved", size).await?;
        connection.send(&post("/kontiki/v1/dev/save", Vec::new())).await?;
        let mut times = Vec::new();

        for _ in 0..if options.quick { 3 } else { RUNS } {
            options.turn.pass().await;
            create(&mut connection, "abandoned", DIFFERENCE).await?;
            let began = Instant::now();

            connection
                .send(&post("/kontiki/v1/dev/reset", Vec::new()))
                .await?;

            times.push(began.elapsed().as_secs_f64() * 1e3);
        }

        table.value(case, median(times), "ms");
    }

    Ok(())
}

/// The start of a cluster with 1,000 nodes, and what it uses when it is idle.
pub(super) async fn nodes(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    let kontiki = KontikiProcess::dev(
        &options.kontiki,
        &["--nodes", if options.quick { "100" } else { "1000" }],
    )?;

    table.value(NODES[0], kontiki.began.elapsed().as_secs_f64(), "s");
    options.turn.leave();
    tokio::time::sleep(if options.quick { idle::QUICK } else { idle::SETTLE }).await;
    let pids = [kontiki.pid()];
    table.value(NODES[1], rss_mb(&pids)?, "MB");
    let meter = CpuMeter::start(&pids)?;
    tokio::time::sleep(if options.quick { idle::QUICK } else { WATCHED }).await;
    let reading = meter.read()?;
    table.value(NODES[2], reading.cpu_ms / reading.wall.as_secs_f64() / 10.0, "%");
    Ok(())
}

async fn create(connection: &mut LoadConnection, prefix: &str, count: usize) -> anyhow::Result<()> {
    let path = objects::collection(objects::NAMESPACE, "configmaps");

    for number in 0..count {
        let body = objects::config_map(&format!("{prefix}-{number}"), 0);

        connection
            .send(&EncodedRequest::with_body(Method::POST, &path, JSON, body))
            .await?;
    }

    Ok(())
}
