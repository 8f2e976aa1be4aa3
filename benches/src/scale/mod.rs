//! The scale test: a whole cluster with simulated nodes and their pods. It deploys all pods, replaces them in a rollout,
//! kills the leader, and deletes the namespaces.

mod cluster;
mod node;
mod tally;
mod watch;
mod workload;

use std::io::Write as _;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde_json::json;
use tests::hosts::Hosts;
use tests::meter::{CpuMeter, mapped_mb, rss_mb};
use tests::upstream::UpstreamControlPlane;

use self::cluster::{ScaleLoad, SimulatedCluster, get, retry};
use crate::client::{EncodedRequest, LoadTarget};
use crate::servers::ServerProcesses;
use crate::{kubeconfig, objects};

/// What the nodes cost without any pod, mostly by renewing their Leases. It is part of each other measurement.
const IDLE: &str = "idle nodes: CPU-ms per second";
/// Two renewals of each Lease.
const IDLE_TIME: Duration = Duration::from_secs(20);
const STORE: &str = "/kontiki/v1/store";
const CONTROLLER_METRICS: &str = "/metrics?component=kube-controller-manager";

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Options of the case `scale`")]
pub(crate) struct ClusterSize {
    /// Numbers of nodes. Each gets a new cluster, and upstream runs with the first.
    #[arg(long, value_delimiter = ',', default_value = "500", value_parser = clap::value_parser!(u16).range(1..=16_000))]
    nodes: Vec<u16>,
    /// Number of pods for each node.
    #[arg(long, default_value = "30", value_parser = clap::value_parser!(u8).range(1..=50))]
    pods: u8,
    /// Number of servers. With three, a fourth joins during the rollout.
    #[arg(long, default_value = "1", value_parser = ["1", "3"])]
    servers: String,
    /// Replace and delete the pods of only so many namespaces, which have 3,000 pods each. It shortens the test of a large cluster.
    #[arg(long)]
    namespaces: Option<NonZeroUsize>,
}

/// The results of one cluster, in the order of their measurement.
#[derive(Default)]
struct ScaleResults(Vec<(String, f64)>);

impl ScaleResults {
    fn add(&mut self, name: &str, value: f64) {
        eprintln!("{value:>10.1}  {name}");
        self.0.push((name.to_owned(), value));
    }

    fn get(&self, name: &str) -> Option<f64> {
        self.0
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| *value)
    }
}

/// Prints a table with a column for each size, and one for upstream.
pub(crate) fn run(size: &ClusterSize, program: &Path, upstream: Option<&Path>) -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        bail!("cannot run the scale test: {reason}");
    }

    if size
        .nodes
        .iter()
        .any(|nodes| workload::applications(usize::from(*nodes) * usize::from(size.pods)).is_empty())
    {
        bail!("the smallest Deployment of the scale test has 5 pods: raise --nodes or --pods");
    }

    let files = nix::sys::resource::Resource::RLIMIT_NOFILE;
    let (_, files_max) = nix::sys::resource::getrlimit(files)?;
    nix::sys::resource::setrlimit(files, files_max, files_max)?;
    let mut columns = Vec::new();

    let load = |nodes: &u16| ScaleLoad {
        nodes: usize::from(*nodes),
        pods: usize::from(size.pods),
        namespaces: size.namespaces,
    };

    for nodes in &size.nodes {
        columns.push((
            format!("{nodes} nodes"),
            of_kontiki(program, size.servers.parse()?, load(nodes))?,
        ));
    }

    if let (Some(binaries), Some(nodes)) = (upstream, size.nodes.first()) {
        columns.push((
            format!("Upstream, {nodes} nodes"),
            of_upstream(binaries, load(nodes))?,
        ));
    }

    let (titles, figures): (Vec<String>, Vec<ScaleResults>) = columns.into_iter().unzip();
    let mut out = std::io::stdout();

    writeln!(
        out,
        "| | {} |\n|---|{}",
        titles.join(" | "),
        "--:|".repeat(titles.len())
    )?;

    for (name, _) in &figures[0].0 {
        let cell = |column: &ScaleResults| {
            column
                .get(name)
                .map(|value| format!("{value:.1}"))
                .unwrap_or_default()
        };

        writeln!(
            out,
            "| {name} | {} |",
            figures.iter().map(cell).collect::<Vec<_>>().join(" | ")
        )?;
    }

    Ok(())
}

fn of_upstream(binaries: &Path, load: ScaleLoad) -> Result<ScaleResults> {
    let upstream = UpstreamControlPlane::for_scale(binaries, &node::token_file(load.nodes))?;
    let access = kubeconfig::read(&upstream.kubeconfig)?;
    let admin = LoadTarget::new(&access)?;
    let anonymous = LoadTarget::anonymous(access)?;

    runtime()?.block_on(async {
        let cluster = SimulatedCluster::start(admin, [anonymous].into(), load).await?;
        let mut figures = ScaleResults::default();

        measure(
            &cluster,
            &upstream.processes(),
            "deployment",
            cluster.deploy(),
            &mut figures,
        )
        .await?;

        measure(
            &cluster,
            &upstream.processes(),
            "rollout",
            cluster.roll_out(),
            &mut figures,
        )
        .await?;

        add_tally(&cluster, &mut figures);
        Ok(figures)
    })
}

fn of_kontiki(program: &Path, count: usize, load: ScaleLoad) -> Result<ScaleResults> {
    let mut servers = ServerProcesses::new(program, count + 1, &node::token_file(load.nodes))?;

    runtime()?
        .block_on(play(&mut servers, count, load))
        .with_context(|| {
            let logs = servers.logs();
            let lines: Vec<&str> = logs.lines().collect();

            format!(
                "the log ends with:\n{}",
                lines[lines.len().saturating_sub(20)..].join("\n")
            )
        })
}

async fn play(servers: &mut ServerProcesses, count: usize, load: ScaleLoad) -> Result<ScaleResults> {
    let mut anonymous = Vec::new();
    let mut figures = ScaleResults::default();

    for host in 0..count {
        servers.start_ready(host).await?;
        anonymous.push(servers.targets(host)?.1);
    }

    let has_many_nodes = load.nodes >= 100;
    let mut cluster = SimulatedCluster::start(servers.targets(0)?.0, anonymous.into(), load).await?;
    let pids = servers.pids();
    let stored = stored_kb(&cluster).await?;

    if has_many_nodes {
        let meter = CpuMeter::start(&pids)?;
        tokio::time::sleep(IDLE_TIME).await;
        let used = meter.read()?;
        figures.add(IDLE, used.cpu_ms / used.wall.as_secs_f64());
    }

    measure(&cluster, &pids, "deployment", cluster.deploy(), &mut figures).await?;

    figures.add(
        "deployment: stored kB per pod",
        (stored_kb(&cluster).await? - stored) / real(cluster.pods()),
    );

    let joining = async {
        let began = Instant::now();

        if count > 1 {
            servers.start_ready(count).await.map(|()| Some(began.elapsed()))
        } else {
            Ok(None)
        }
    };

    let rollout = measure(&cluster, &pids, "rollout", cluster.roll_out(), &mut figures);

    if let ((), Some(took)) = tokio::try_join!(rollout, joining)? {
        figures.add("rollout: seconds until a new server is ready", took.as_secs_f64());
    }

    figures.add("disk of a server, MB", servers.disk_mb()?);
    let leader = leader(servers).await?;
    cluster.admin = servers.targets(leader)?.0;
    add_one_pod(&cluster, &mut figures).await?;
    cluster.admin = servers.targets((leader + 1) % count)?.0;
    kill(servers, leader, &cluster, &mut figures).await?;
    let pids = servers.pids();
    let began = Instant::now();
    figures.add("kill -9: memory, MB", rss_mb(&pids)?);
    cluster.delete().await?;
    figures.add("deletion: seconds", began.elapsed().as_secs_f64());
    cluster.settle().await?;
    figures.add("deletion: memory, MB", rss_mb(&pids)?);
    add_tally(&cluster, &mut figures);
    figures.add("lines in the logs", real(servers.logs().lines().count()));
    Ok(figures)
}

async fn measure(
    cluster: &SimulatedCluster,
    pids: &[u32],
    name: &str,
    step: impl Future<Output = Result<usize>>,
    figures: &mut ScaleResults,
) -> Result<()> {
    let revision = cluster.revision().await?;
    let meter = CpuMeter::start(pids)?;
    let pods = real(step.await?);
    figures.add(&format!("{name}: seconds"), meter.read()?.wall.as_secs_f64());
    cluster.settle().await?;
    cluster.verify().await?;
    figures.add(&format!("{name}: CPU-ms per pod"), meter.read()?.cpu_ms / pods);

    figures.add(
        &format!("{name}: writes per pod"),
        (cluster.revision().await? - revision) / pods,
    );

    figures.add(&format!("{name}: memory, MB"), rss_mb(pids)?);
    figures.add(&format!("{name}: of that mapped, MB"), mapped_mb(pids)?);
    Ok(())
}

async fn stored_kb(cluster: &SimulatedCluster) -> Result<f64> {
    Ok(get(&cluster.admin, STORE).await?["bytes"]
        .as_f64()
        .context("the size of the store")?
        / 1e3)
}

async fn leader(servers: &ServerProcesses) -> Result<usize> {
    for host in 0..servers.pids().len() {
        if get(&servers.targets(host)?.0, STORE).await?["isLeader"] == true {
            return Ok(host);
        }
    }

    bail!("no server is the leader")
}

/// Measures a single change in the full cluster.
async fn add_one_pod(cluster: &SimulatedCluster, figures: &mut ScaleResults) -> Result<()> {
    let visited = async || {
        let page = retry(&cluster.admin, &EncodedRequest::get(CONTROLLER_METRICS)).await?;

        let sample = |line: &str| {
            line.strip_prefix("kontiki_cache_visited_objects_total ")?
                .parse::<f64>()
                .ok()
        };

        anyhow::Ok(std::str::from_utf8(&page)?.lines().find_map(sample))
    };

    // The metrics of the address ranges visit each node, so reading the counter increases it.
    let earlier = visited().await?;
    let before = visited().await?;
    let began = Instant::now();
    cluster.add_pod("single").await?;

    figures.add(
        "one more pod: ms until it runs",
        began.elapsed().as_secs_f64() * 1e3,
    );

    cluster.settle().await?;

    // Earlier releases lack the metric.
    if let (Some(earlier), Some(before), Some(after)) = (earlier, before, visited().await?) {
        figures.add(
            "one more pod: objects visited",
            (after - before) - (before - earlier),
        );
    }

    Ok(())
}

/// Kills the leader. A single server is started again at once.
async fn kill(
    servers: &mut ServerProcesses,
    leader: usize,
    cluster: &SimulatedCluster,
    figures: &mut ScaleResults,
) -> Result<()> {
    let refused = || real(cluster.tally.refused_renewals.load(Relaxed));
    let before = refused();
    let began = Instant::now();
    servers.kill(leader)?;

    if servers.pids().is_empty() {
        servers.start(leader)?;
    }

    let object = json!({ "metadata": { "generateName": "first-" } });

    retry(
        &cluster.admin,
        &workload::post(objects::collection("default", "configmaps"), &object),
    )
    .await?;

    figures.add("kill -9: seconds until a write", began.elapsed().as_secs_f64());
    cluster.add_pod("after-kill").await?;

    figures.add(
        "kill -9: seconds until a new pod runs",
        began.elapsed().as_secs_f64(),
    );

    cluster.watches_open().await?;

    // A watch that cannot resume learns it just after it has opened.
    cluster.settle().await?;
    figures.add("kill -9: lease renewals refused with 429", refused() - before);
    Ok(())
}

fn add_tally(cluster: &SimulatedCluster, figures: &mut ScaleResults) {
    figures.add(
        "watches that listed again",
        real(cluster.tally.relists.load(Relaxed)),
    );

    figures.add(
        "lease renewals refused with 429",
        real(cluster.tally.refused_renewals.load(Relaxed)),
    );

    figures.add("nodes marked as lost", real(cluster.tally.lost.load(Relaxed)));
}

/// One thread, so that the other cores belong to the servers.
fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?)
}

fn real(count: usize) -> f64 {
    u32::try_from(count).map_or(f64::INFINITY, f64::from)
}

/// The bounds on writes also hold if the machine is so slow that no two changes are combined.
#[test]
fn the_work_for_a_small_cluster_is_bounded() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let figures = of_kontiki(
        &tests::cluster::kontiki()?,
        1,
        ScaleLoad {
            nodes: 3,
            pods: 30,
            namespaces: None,
        },
    )?;

    let bounds = [
        ("deployment: writes per pod", 14.0),
        // More than in a large cluster, because all Deployments have only five pods.
        ("deployment: stored kB per pod", 12.5),
        ("rollout: writes per pod", 32.0),
        // Fewer than the 90 pods of the namespace, even with the three nodes that the metrics visit.
        ("one more pod: objects visited", 86.0),
        ("watches that listed again", 0.0),
        ("lease renewals refused with 429", 0.0),
        ("nodes marked as lost", 0.0),
    ];

    for (name, bound) in bounds {
        let value = figures.get(name).context(name)?;
        assert!(value <= bound, "{name}: {value}, at most {bound} are expected");
    }

    Ok(())
}
