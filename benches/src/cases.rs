//! The cases in the order in which they run. Later cases use the objects of earlier ones.

mod commands;
mod custom;
mod deployments;
mod idle;
mod idle_disk;
mod instructions;
mod kinds;
mod lists;
mod network;
mod replicated;
mod reset;
mod scheduler;
mod slices;
mod start;
mod volumes;
mod watch;
mod writes;

use std::path::Path;

use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use crate::process::KontikiProcess;
use crate::table::ResultTable;
use crate::turn::BuildTurn;
use crate::{BenchArgs, kubeconfig, objects};

/// The server under load, which may be any API server, and the amount of load.
pub struct ServerUnderTest {
    target: LoadTarget,
    pids: Vec<u32>,
    quick: bool,
    turn: BuildTurn,
    /// Stops the server when the subject is dropped. `None` for a server that was already running.
    _process: Option<KontikiProcess>,
}

/// Runs all cases that the options select. A failed case prints a row and does not stop the others.
pub async fn run(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    if options.kubeconfig.is_none() {
        case(table, options, &["dev_ready"], async |table| {
            start::dev_ready(options, table).await
        })
        .await;

        case(table, options, &reset::RESETS, async |table| {
            reset::resets(options, table).await
        })
        .await;

        case(table, options, &reset::NODES, async |table| {
            reset::nodes(options, table).await
        })
        .await;

        case(table, options, &["node_ready"], async |table| {
            start::node_ready(options, table).await
        })
        .await;

        let cluster = ["cluster_ready", "cluster_server_rss", "cluster_agent_rss"];

        case(table, options, &cluster, async |table| {
            start::cluster(options, table).await
        })
        .await;

        case(table, options, &["witness_rss"], async |table| {
            start::witness(options, table).await
        })
        .await;

        case(table, options, &["idle_rss", "idle_cpu"], async |table| {
            idle::idle(&ServerUnderTest::start(options)?, table).await
        })
        .await;

        case(table, options, &[instructions::CASE], async |table| {
            instructions::run(options, table).await
        })
        .await;

        case(table, options, &idle_disk::ROWS, async |table| {
            idle_disk::run(options, table).await
        })
        .await;

        case(table, options, &network::CASES, async |table| {
            network::run(options, table).await
        })
        .await;

        case(table, options, &replicated::CASES, async |table| {
            replicated::of_kontiki(options, table).await
        })
        .await;

        case(table, options, &[commands::CASE], async |table| {
            commands::run(options, table).await
        })
        .await;

        scheduler::run(options, None, table).await;

        for volume in volumes::VOLUMES {
            case(table, options, &[volume.0], async |table| {
                volumes::backups(options, table, volume).await
            })
            .await;
        }
    }

    if !LOADS.iter().any(|name| options.wants(name)) {
        return Ok(());
    }

    options.turn.next_case().await;
    loads(&ServerUnderTest::start(options)?, options, table).await
}

/// Applies the same load to upstream's servers, and stops them afterwards so that they use no resources during our
/// cases.
pub async fn run_upstream(options: &BenchArgs, binaries: &Path) -> anyhow::Result<ResultTable> {
    let mut table = ResultTable::silent();

    case(&mut table, options, &replicated::CASES, async |table| {
        replicated::of_upstream(binaries, options, table).await
    })
    .await;

    scheduler::run(options, Some(binaries), &mut table).await;
    let upstream = tests::upstream::UpstreamControlPlane::start(binaries)?;
    table.value("dev_ready", upstream.ready_after.as_secs_f64(), "s");

    let target = LoadTarget::new(&kubeconfig::read(&upstream.kubeconfig)?)?;
    let subject = ServerUnderTest::running(target, upstream.serving(), options);

    case(&mut table, options, &["idle_rss", "idle_cpu"], async |table| {
        idle::idle(&subject, table).await
    })
    .await;

    if LOADS.iter().any(|name| options.wants(name)) {
        loads(&subject, options, &mut table).await?;
    }

    Ok(table)
}

/// Runs the cases that share one server, up to the last selected one: each case uses the objects of those before it.
async fn loads(
    subject: &ServerUnderTest,
    options: &BenchArgs,
    table: &mut ResultTable,
) -> anyhow::Result<()> {
    subject.prepare().await?;

    case(table, options, &LOADS[0..3], async |table| {
        writes::config_maps(subject, table).await
    })
    .await;

    let pods = &LOADS[3..12];

    if pods.iter().any(|name| options.wants(name)) {
        case(table, &options.all(), &LOADS[3..4], async |table| {
            writes::create_pods(subject, table).await
        })
        .await;
    }

    case(table, options, &LOADS[4..11], async |table| {
        lists::pods(subject, table).await
    })
    .await;

    case(table, options, &LOADS[11..12], async |table| {
        writes::pod_status(subject, table).await
    })
    .await;

    case(table, options, &LOADS[12..13], async |table| {
        watch::fan_out(subject, table).await
    })
    .await;

    case(table, options, &LOADS[13..14], async |table| {
        table.memory("loaded_rss", &subject.pids)
    })
    .await;

    let deployments = async |table: &mut ResultTable| deployments::deployments(subject, table).await;
    case(table, options, &LOADS[14..18], deployments).await;

    case(table, options, &LOADS[18..19], async |table| {
        kinds::kinds(subject, options, table).await
    })
    .await;

    case(table, options, &LOADS[19..22], async |table| {
        custom::objects(subject, table).await
    })
    .await;

    case(table, options, &LOADS[22..], async |table| {
        custom::definitions(subject, table).await
    })
    .await;

    Ok(())
}

/// The cases that share one server.
const LOADS: [&str; 25] = [
    "create_configmap_1k",
    "update_configmap_put",
    "get_configmap",
    "create_pod",
    "list_pods",
    "list_pods_gzip",
    "list_pods_table_first",
    "list_pods_table",
    "list_pods_protobuf_first",
    "list_pods_protobuf",
    "list_pods_pages_of_500",
    "patch_pod_status",
    "watch_event_500",
    "loaded_rss",
    "create_deployment",
    "get_deployment",
    "update_deployment_put",
    "patch_deployment_status",
    "kinds",
    "create_custom",
    "get_custom",
    "list_custom",
    "definition_served",
    "definition_rss",
    "create_custom_of_2000",
];

async fn case(
    table: &mut ResultTable,
    options: &BenchArgs,
    names: &[&str],
    run: impl AsyncFnOnce(&mut ResultTable) -> anyhow::Result<()>,
) {
    if !names.iter().any(|name| options.wants(name)) {
        return;
    }

    options.turn.next_case().await;

    if let Err(error) = run(table).await {
        table.failed(names.first().copied().unwrap_or_default(), &error);
    }
}

impl ServerUnderTest {
    fn start(options: &BenchArgs) -> anyhow::Result<Self> {
        let Some(path) = &options.kubeconfig else {
            return Self::of(KontikiProcess::server(&options.kontiki, &[])?, options);
        };

        let target = LoadTarget::new(&kubeconfig::read(path)?)?;
        Ok(Self::running(target, options.pids.clone(), options))
    }

    /// A server whose processes the caller owns.
    fn running(target: LoadTarget, pids: Vec<u32>, options: &BenchArgs) -> Self {
        Self {
            target,
            pids,
            quick: options.quick,
            turn: options.turn.clone(),
            _process: None,
        }
    }

    fn of(process: KontikiProcess, options: &BenchArgs) -> anyhow::Result<Self> {
        let target = LoadTarget::new(&kubeconfig::read(&process.kubeconfig)?)?;
        let pids = vec![process.pid()];

        Ok(Self {
            target,
            pids,
            quick: options.quick,
            turn: options.turn.clone(),
            _process: Some(process),
        })
    }

    /// Returns `full`, or a tenth of it with `--quick`.
    fn scaled(&self, full: usize) -> usize {
        if self.quick { full / 10 } else { full }
    }

    /// Waits until the controllers have handled all writes, so that a measured read contains no other work.
    ///
    /// With many objects, upstream is never idle. Such a server counts as settled when its CPU usage no longer falls.
    async fn settle(&self) -> anyhow::Result<()> {
        /// Seconds after which the wait fails.
        const WAIT_MAX: f64 = 30.0;
        const LOOK: std::time::Duration = std::time::Duration::from_millis(200);
        /// Number of measurements in a round. A round is compared with the one before it.
        const ROUND: usize = 25;
        /// Share of a core below which a server counts as idle.
        const IDLE: f64 = 0.1;
        /// A round that used at least this share of the CPU time of the round before shows that the usage no longer
        /// falls.
        const AS_MUCH: f64 = 0.9;
        let mut used: Vec<f64> = Vec::new();

        while (used.len() as f64) * LOOK.as_secs_f64() < WAIT_MAX {
            let meter = tests::meter::CpuMeter::start(&self.pids)?;
            tokio::time::sleep(LOOK).await;
            let reading = meter.read()?;
            used.push(reading.cpu_ms / reading.wall.as_secs_f64() / 1e3);

            let rounds: Vec<f64> = used
                .rchunks_exact(ROUND)
                .map(|round| round.iter().sum())
                .collect();

            let is_steady = matches!(rounds[..], [last, before, ..] if last >= AS_MUCH * before);

            if is_steady || used.last().is_some_and(|used| *used < IDLE) {
                return Ok(());
            }
        }

        anyhow::bail!("the server is still busy after {WAIT_MAX} s")
    }

    /// Creates the namespaces of the load and waits for the service accounts that pods in them need.
    async fn prepare(&self) -> anyhow::Result<()> {
        let mut connection = self.target.connect().await?;

        for name in [objects::NAMESPACE, objects::WATCHED_NAMESPACE] {
            let body = objects::namespace(name);

            let call =
                EncodedRequest::with_body(http::Method::POST, "/api/v1/namespaces", "application/json", body);

            connection.send(&call).await?;
            account(&mut connection, name).await?;
        }

        Ok(())
    }
}

/// Waits for the service account that admission assigns to pods.
async fn account(connection: &mut LoadConnection, namespace: &str) -> anyhow::Result<()> {
    /// Number of attempts, 0.1 s apart.
    const TRIES_MAX: u32 = 200;

    let call = EncodedRequest::get(format!(
        "{}/default",
        objects::collection(namespace, "serviceaccounts")
    ));

    for _ in 0..TRIES_MAX {
        if connection.send(&call).await.is_ok() {
            return Ok(());
        }

        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }

    anyhow::bail!("no service account in namespace {namespace} after {TRIES_MAX} attempts")
}
