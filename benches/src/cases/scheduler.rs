//! Measures scheduling: pods are created as fast as the server accepts them, until a watch has shown all of them on a node.
//! The CPU time therefore includes their creation, their bindings and their events. Each row has a new control plane.

mod workloads;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use http_body_util::BodyExt as _;
use tests::meter::CpuMeter;
use tests::upstream::UpstreamControlPlane;

use self::workloads::SchedulerWorkload;
use super::{ServerUnderTest, case};
use crate::client::{EncodedRequest, LoadTarget};
use crate::load::closed_loop;
use crate::process::KontikiProcess;
use crate::table::ResultTable;
use crate::{BenchArgs, kubeconfig, objects};

const CLIENTS: usize = 16;
/// Time without a binding after which a case fails.
const STALL_MAX: Duration = Duration::from_secs(120);
/// The nodes never report, and each needs a range of addresses.
const FLAGS: [&str; 2] = ["--node-monitor-grace-period=24h", "--cluster-cidr=10.128.0.0/10"];

/// Runs the selected workloads on kontiki, or on upstream's programs in a folder.
pub(super) async fn run(options: &BenchArgs, upstream: Option<&Path>, table: &mut ResultTable) {
    for workload in workloads::all() {
        let name = workload.name();
        let workload = if options.quick { workload.tenth() } else { workload };

        case(table, options, &[&name], async |table| {
            let (theirs, ours);

            let (pids, path) = if let Some(binaries) = upstream {
                theirs = UpstreamControlPlane::for_scheduling(binaries)?;
                (theirs.processes(), &theirs.kubeconfig)
            } else {
                ours = KontikiProcess::server(&options.kontiki, &FLAGS)?;
                (vec![ours.pid()], &ours.kubeconfig)
            };

            let subject = ServerUnderTest {
                turn: options.turn.clone(),
                target: LoadTarget::new(&kubeconfig::read(path)?)?,
                pids,
                quick: options.quick,
                _process: None,
            };

            measure(&subject, &workload, &name, table).await
        })
        .await;
    }
}

async fn measure(
    subject: &ServerUnderTest,
    workload: &SchedulerWorkload,
    name: &str,
    table: &mut ResultTable,
) -> Result<()> {
    subject.prepare().await?;

    for calls in workload.cluster() {
        closed_loop(&subject.target, &subject.pids, CLIENTS, calls).await?;
    }

    subject.settle().await?;
    let pods = objects::collection(objects::NAMESPACE, "pods");
    let count = workload.awaited();

    let watch = EncodedRequest::get(format!(
        "{pods}?watch=true&resourceVersion=0&labelSelector=measured&fieldSelector=spec.nodeName!%3D"
    ));

    let bound = async {
        // Upstream ends a watch that falls behind. A new one begins with the pods that are bound already.
        let mut seen = 0;
        let mut progressed = Instant::now();

        while seen < count {
            let now_seen = added(subject, &watch, count).await?;

            if now_seen > seen {
                seen = now_seen;
                progressed = Instant::now();
            }

            ensure!(
                progressed.elapsed() < STALL_MAX,
                "only {seen} of {count} pods were bound"
            );
        }

        anyhow::Ok(())
    };

    let calls = workload.pods();
    let meter = CpuMeter::start(&subject.pids)?;

    let (mut outcome, ()) =
        tokio::try_join!(closed_loop(&subject.target, &subject.pids, CLIENTS, calls), bound)?;

    outcome.reading = meter.read()?;
    table.load(name, CLIENTS, &outcome, count);
    Ok(())
}

/// Counts the objects that a watch adds, until there are `count`, or the watch ends or stalls.
async fn added(subject: &ServerUnderTest, watch: &EncodedRequest, count: usize) -> Result<usize> {
    let mut connection = subject.target.connect().await?;
    let answer = connection.open(watch).await?;

    ensure!(
        answer.status().is_success(),
        "the watch of pods was answered with {}",
        answer.status()
    );

    let mut body = answer.into_body();
    let mut text = String::new();
    let mut added = 0;

    while added < count
        && let Ok(Some(frame)) = tokio::time::timeout(STALL_MAX, body.frame()).await
    {
        text.push_str(std::str::from_utf8(&frame?.into_data().unwrap_or_default())?);
        let lines = text.drain(..text.rfind('\n').map_or(0, |end| end + 1));

        added += lines
            .as_str()
            .lines()
            .filter(|line| line.starts_with(r#"{"type":"ADDED""#))
            .count();
    }

    Ok(added)
}
